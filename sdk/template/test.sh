#!/bin/sh
# `make test` runs this script. It runs the daemon's checks of the plugin and the conformance suite of its interface,
# and then sends one record over gRPC through a node that has loaded the plugin.
set -eu
streamit plugin check ./myplugin.so
streamit-conform ./myplugin.so@CONFORM@

# This node takes free ports, since yours may be running.
data=$(mktemp -d)
sed 's/port = 7000;/port = 0;/' node.cfg > "$data/node.cfg"
streamitd --config "$data/node.cfg" --set node.data_dir="$data/node" --set plugins.transport_grpc.port=0 \
    --log-format json 2> "$data.log" &
node=$!
trap 'kill $node 2> /dev/null || true; wait $node || true; rm -rf "$data" "$data.log"' EXIT
server=
while [ -z "$server" ]; do
    kill -0 $node 2> /dev/null || { cat "$data.log"; exit 1; }
    sleep 0.1
    server=$(sed -n '/"event": *"ready"/s/.*"transport_grpc": *"\([^"]*\)".*/\1/p' "$data.log")
done
export STREAMIT_SERVER="$server" STREAMIT_PROFILES_FILE=/dev/null STREAMIT_PROFILE=@LOGIN@
streamit topic create test
echo hello | streamit produce --topic test
[ "$(streamit consume --topic test --from beginning --until-end)" = hello ]
echo "myplugin: one record went through the node, over gRPC"
