#!/bin/bash
# Adds the rules of the values, and removes those that an earlier Job has added and the values lack. A ConfigMap lists
# what the Jobs have added, so the rules of `streamit acl add` stay.
record=/api/v1/namespaces/$NAMESPACE/configmaps/$NAME-rules
recorded=$(api "$record" | jq -c '.data.added // "[]" | fromjson')
wanted='[]'

# The lists can be too long for an argument.
record_rules() {
    jq -cs '{data: {added: (add | unique | tojson)}}' > /tmp/record.json
    api "$record" --request PATCH --header 'Content-Type: application/merge-patch+json' \
        --data-binary @/tmp/record.json > /dev/null
}

# add_rules OPTION OF `streamit acl add`...
add_rules() {
    local added
    added=$(streamit --json acl add "$@" | jq -c .acls)
    wanted=$(jq -cs add <<< "$wanted $added")
    record_rules <<< "$recorded $wanted"
}

# Rules that allow go first, so that a user never has more rights than before or after.
remove_other_rules() {
    local rules principal permission operation resource target
    rules=$(jq -rs '.[0] - .[1] | sort_by(.permission)[] | [.principal, .permission, .operation, .resource, .name] |
        join("\t")' <<< "$recorded $wanted")

    while IFS=$'\t' read -r principal permission operation resource target && [[ -n $principal ]]; do
        streamit acl remove --if-exists --principal "$principal" "--$permission" "$operation" \
            "--$resource${target:+=$target}"
    done <<< "$rules"
    record_rules <<< "$wanted"
}
