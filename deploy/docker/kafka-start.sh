#!/bin/sh
# Takes the place of the start scripts in Kafka's images, which Testcontainers calls by their paths. It starts the node,
# and prints the messages of Kafka that Testcontainers waits for when the node accepts connections.
set -eu

announce_ready()
{
    until [ -e "$STREAMIT_HEALTH_FILE" ]; do
        # $$ is the node, after the exec below.
        kill -0 $$ 2> /dev/null || return 0
        sleep 0.02
    done

    echo "streamit: ready. For Testcontainers:" \
        "Transitioning from RECOVERY to RUNNING; [KafkaServer id=1] started; Kafka Server started"
}

# An earlier node in this container may have left the file.
rm -f "$STREAMIT_HEALTH_FILE"

announce_ready &
exec sh /usr/share/streamit/entrypoint.sh "$@"
