#!/bin/sh
# ctest runs this first: build the tests if `make build`, which builds only the programs, has left them out.
#
#   tools/built-tests.sh BUILD
set -eu
build=$1
test -x "$build/tests/sim_cluster" && test -x "$build-faults/bin/streamitd" && exit 0
cd "$(dirname "$0")/.."
exec make deps-slow build-all build-faults BUILD="$build"
