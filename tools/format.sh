#!/bin/sh
# Format the lines of C and C++ that tools/new-lines.sh names.
#
#   tools/format.sh [--check]      --check changes nothing, and fails if a line has another layout
set -eu
cd "$(dirname "$0")/.."
case ${1-} in
'') mode=-i ;;
--check) mode='--dry-run -Werror' ;;
*)
    echo "usage: tools/format.sh [--check]" >&2
    exit 2
    ;;
esac

lines=$(tools/new-lines.sh)
# shellcheck disable=SC2086 # a list of words
echo "$lines" | awk 'NF { ranges[$1] = ranges[$1] " --lines=" $2 ":" $3 } END { for (file in ranges) print file ranges[file] }' |
    xargs -r -L 1 -P "${JOBS:-$(nproc)}" clang-format-22 $mode
