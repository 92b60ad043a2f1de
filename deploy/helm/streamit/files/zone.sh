#!/bin/bash
# Writes the zone of this pod's machine to the file that broker.rack refers to.
zone=$(api "/api/v1/nodes/$MACHINE" | jq -r '.metadata.labels[env.ZONE_LABEL] // ""')
if [[ -z $zone ]]; then
    echo "the Kubernetes node $MACHINE has no label $ZONE_LABEL: add it, or change zones.label" >&2
    exit 1
fi

echo "$zone" > /mnt/zone/name
