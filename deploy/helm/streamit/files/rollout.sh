#!/bin/bash
# Replaces the pods that have an old template, and ends when all pods are new and ready. It evicts them, so the API
# server checks the disruption budget: no ready pod stops while another is down, even during a drain of a machine.
pods=/api/v1/namespaces/$NAMESPACE/pods
trap 'exit 143' TERM

# Sets $state to the StatefulSet, when its status describes the latest template.
read_state() {
    while true; do
        state=$(api "/apis/apps/v1/namespaces/$NAMESPACE/statefulsets/$NAME")
        if holds '.status.observedGeneration == .metadata.generation'; then
            return
        fi
        sleep 1
    done
}

holds() {
    jq -e "$1" <<< "$state" > /dev/null
}

# Prints the names of the old pods that meet the jq condition $1.
old_pods() {
    local revision
    revision=$(jq -r .status.updateRevision <<< "$state")
    api "$pods" --get --data-urlencode "labelSelector=$SELECTOR,controller-revision-hash!=$revision" |
        jq -r ".items[] | select($1) | .metadata.name"
}

# A refusal is normal: the budget is used up, or the pod is gone already.
evict() {
    local body
    body=$(jq -n --arg name "$1" '{apiVersion: "policy/v1", kind: "Eviction", metadata: {name: $name}}')
    if api "$pods/$1/eviction" --retry 0 --json "$body" > /dev/null; then
        echo "replacing $1"
    fi
}

# The new template may be the fix for pods that are down. This is done only at the start: a pod that fails later
# must not get a version that may be the cause.
read_state
down=$(old_pods 'any(.status.conditions[]?; .type == "Ready" and .status == "True") | not')
for pod in $down; do
    evict "$pod"
done

while true; do
    read_state
    if holds '[.spec.replicas, (.status | .replicas, .updatedReplicas, .readyReplicas)] | min == max'; then
        break
    fi

    if holds '.status.availableReplicas == .spec.replicas'; then
        pod=$(old_pods '.metadata.deletionTimestamp == null' | tail -n 1)
        if [[ -n $pod ]]; then
            evict "$pod"
        fi
    else
        jq -r '"waiting: \(.status.availableReplicas) of \(.spec.replicas) pods are available"' <<< "$state"
    fi
    sleep 2
done
echo "all pods are up to date and ready"
