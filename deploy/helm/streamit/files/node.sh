#!/bin/bash
# Computes what differs between the pods, and becomes the node. The configuration refers to these variables.
number=${POD##*-}
export NODE_ID=$((number + 1))
export EXTERNAL_HOST=${EXTERNAL_HOST//'{n}'/$number}
export NODE_PORT=$((FIRST_NODE_PORT + number))

exec streamitd --config /mnt/config/streamit.cfg
