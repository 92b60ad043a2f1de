#!/bin/bash
# Uses the schema registry, records over HTTP, MQTT and the forwarders of a node on this machine.
# tests/lib/shipped_plugins.py configures that node.
#
#   plugins.sh REGISTRY_PORT RECORDS_PORT MQTT_PORT
#
# It needs only bash, coreutils and `streamit`, so that it also runs on a bare system.
set -eu
registry=$1 records=$2 mqtt=$3

# http PORT METHOD PATH [BODY]: print the response
http()
{
    local body=${4:-}
    {
        printf '%s %s HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s' \
            "$2" "$3" ${#body} "$body" >&3
        cat <&3
    } 3<> "/dev/tcp/127.0.0.1/$1"
}

# publish: send CONNECT and a PUBLISH with QoS 1, and print the bytes of CONNACK and PUBACK
publish()
{
    {
        printf '\x10\x0c\0\4MQTT\4\2\0\0\0\0''\x32\x14\0\x0csensors/hall\0\x0121.5' >&3
        head -c 8 <&3 | od -An -tx1
    } 3<> "/dev/tcp/127.0.0.1/$mqtt"
}

# problems: print what is wrong with the cluster, also if that makes `doctor` fail
problems()
{
    streamit --json doctor || true
}

# expect TEXT COMMAND...: repeat the command until its output has the text. A new topic may have no leader yet.
expect()
{
    local text=$1 end=$((SECONDS + 90)) output
    shift
    until output=$("$@" 2>&1) && [[ $output = *"$text"* ]]; do
        if ((SECONDS > end)); then
            echo "$*: expected $text, but got: $output" >&2
            exit 1
        fi
        sleep 0.2
    done
}

for topic in greetings sensors forwarded totals posted; do
    expect $topic streamit topic create $topic --partitions 1 --if-not-exists
done

# A node with forwarder_kafka starts at a random ID.
expect '"id":' http "$registry" POST /subjects/a/versions '{"schema": "\"int\""}'
[[ $(http "$registry" GET /subjects/a/versions/1) =~ \"id\":([0-9]+) ]]
id=${BASH_REMATCH[1]}

# Protobuf needs the parser's program, and `streamit schema` a module of its own.
expect "\"id\":$((id + 1))" http "$registry" POST /subjects/b/versions \
    '{"schemaType": "JSON", "schema": "{\"pattern\": \"a+\"}"}'
expect "\"id\":$((id + 2))" http "$registry" POST /subjects/orders/versions \
    '{"schemaType": "PROTOBUF", "schema": "syntax = \"proto3\"; message Order {}"}'
expect 'message Order' http "$registry" GET "/schemas/ids/$((id + 2))"
expect orders streamit schema list

expect '"offset":' http "$records" POST /topics/greetings '"hello"'
expect hello http "$records" GET /topics/greetings/partitions/0/records

expect '20 02 00 00 40 02 00 01' publish
expect '"key":"hall","value":"21.5"' http "$records" GET /topics/sensors/partitions/0/records

# forwarder_kafka has read that record and reached its centre through librdkafka, if it knows that this is a loop.
expect 'own cluster, so sensors-0 waits' problems

# The node needs serde.so and serde_worker to post a record with a schema as JSON.
expect "\"id\":$((id + 3))" http "$registry" POST /subjects/totals-value/versions \
    '{"schema": "{\"type\":\"record\",\"name\":\"T\",\"fields\":[{\"name\":\"total\",\"type\":\"int\"}]}"}'
streamit produce totals <<< '{"total": 495}'
expect "\"value_schema_id\":$((id + 3))" streamit consume totals --from beginning --until-end --format json
expect '{"total":495}' streamit consume posted --from beginning --until-end
echo "the plugins work"
