#!/bin/sh
# Print the result line, with its hash, of the first seeds of each scenario. The status is 1 if a seed fails.
#
#   tests/sim/hashes.sh PROGRAM [PLAIN [OTHER]]
#
# PROGRAM is sim_cluster. PLAIN seeds run without options (default: 200), and OTHER seeds in each other scenario
# (default: 20).
set -u
program=${1:?usage: hashes.sh PROGRAM [PLAIN [OTHER]]}
status=0

# run NAME ARGUMENT...
run()
{
    name=$1
    shift
    lines=$("$program" "$@") || status=1
    printf '%s\n' "$lines" | sed "s/^/$name /"
}

run plain --seeds "1-${2:-200}"
for scenario in files zones racks controllers deletions classic members gray restore tombstones recover backups mixed transactions \
    validator reassign moves consumer-protocol full-disks queues lasting repair gateway; do
    run "$scenario" "--$scenario" --seeds "1-${3:-20}"
done
exit $status
