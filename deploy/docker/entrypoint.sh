#!/bin/sh
# The entry point of the image: runs a command, or else chooses the configuration file and becomes streamitd. An
# argument --config wins, because it comes later.
set -eu

# As in Kafka's images, arguments that do not begin with an option are a command.
case "${1:-}" in
[!-]*) exec "$@" ;;
esac

config=dev.cfg
# The open single node must replace neither a node of a cluster, nor a configuration that the user has supplied.
if [ -d /var/lib/streamit/metadata_raft ] || ! cmp -s /etc/streamit/streamit.cfg /usr/share/streamit/streamit.cfg; then
    config=streamit.cfg
fi
case "$*" in
*node.cluster=*) config=streamit.cfg ;;
esac

for folder in /var/lib/kafka /bitnami; do
    if [ -d "$folder" ]; then
        echo "streamit: the volume in $folder is not used by default: to keep the data, mount a new volume at /var/lib/streamit"
    fi
done

exec streamitd --config "/etc/streamit/$config" "$@"
