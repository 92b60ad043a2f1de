#!/bin/sh
# `make test` runs this script. It runs the daemon's checks of the plugin and the conformance suite of its interface,
# and then uses its port with curl, under `streamit dev`. Put the requests of your own API at the end.
set -eu
streamit plugin check ./myplugin.so
streamit-conform ./myplugin.so@CONFORM@

# This node takes free ports, since yours may be running.
data=$(mktemp -d)
streamit dev --kafka-port 0 --data-dir "$data/dev" --set plugins.myplugin.file="$PWD/myplugin.so" \
    --set plugins.myplugin_http.file=transport_http.so --set plugins.myplugin_http.handler=myplugin \
    --set plugins.myplugin_http.port=0 > "$data/output" 2>&1 &
dev=$!
trap 'kill $dev 2> /dev/null || true; wait $dev || true; rm -rf "$data"' EXIT
ready=
while [ -z "$ready" ]; do
    kill -0 $dev 2> /dev/null || { cat "$data/output"; exit 1; }
    sleep 0.1
    ready=$(grep -s ' kernel ready: ' "$data/dev/node1.log" || true)
done

address() { echo "$ready" | sed "s/.*\"$1\": *\"\([^\"]*\)\".*/\1/"; }
STREAMIT_SERVER=$(address transport_grpc) STREAMIT_PROFILES_FILE=/dev/null STREAMIT_PROFILE='' streamit topic create test
url=http://$(address myplugin_http)

curl --noproxy '*' -fsS -d hello "$url/topics/test"
[ "$(curl --noproxy '*' -fsS "$url/topics/test")" = hello ]
echo "myplugin: one record went through the node, over HTTP"
