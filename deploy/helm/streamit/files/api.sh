#!/bin/bash
# Calls to the API server of Kubernetes. The templates put this file in front of the scripts that need it.
set -euo pipefail

# api PATH [OPTION OF CURL]...
api() {
    local host=$KUBERNETES_SERVICE_HOST
    if [[ $host == *:* ]]; then
        host="[$host]"
    fi

    curl --silent --show-error --fail --max-time 30 --retry 3 --retry-connrefused --cacert /mnt/api/ca.crt \
        --header @- "${@:2}" "https://$host:$KUBERNETES_SERVICE_PORT$1" \
        < <(echo "Authorization: Bearer $(< /mnt/api/token)")
}
