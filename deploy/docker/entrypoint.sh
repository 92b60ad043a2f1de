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

# A volume at the place of Kafka's data is meant to keep the records. A node that has data already, or that is told where
# to put it, starts all the same.
is_placed=
case "$config $*" in
streamit.cfg* | *--config* | *node.data_dir=*) is_placed=yes ;;
esac
if [ -e /var/lib/streamit/identity ]; then
    is_placed=yes
fi

if [ -z "${KAFKA_LOG_DIRS:-}${KAFKA_LOG_DIR:-}${KAFKA_CFG_LOG_DIRS:-}${KAFKA_CFG_LOG_DIR:-}" ]; then
    for folder in /var/lib/kafka /bitnami; do
        if [ -d "$folder" ]; then
            echo "streamit: the volume in $folder is not used: remove it, and mount a new volume at /var/lib/streamit" >&2
            [ -n "$is_placed" ] || exit 2
        fi
    done
fi

exec streamitd --config "/etc/streamit/$config" "$@"
