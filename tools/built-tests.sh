#!/bin/sh
# ctest runs this first, and it provides what `make build` and `make test` leave out.
#
#   tools/built-tests.sh BUILD [--named]
#
# It builds the tests if they are missing. It installs the packages of the slow tests and updates the daemon with fault
# points, except with --named: a developer who runs a few tests by name should not wait for that.
set -eu
build=$1
cd "$(dirname "$0")/.."
test -x "$build/tests/sim_cluster" || make build-all BUILD="$build"
test "${2-}" = --named || make deps-slow build-faults BUILD="$build"
