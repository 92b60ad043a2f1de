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
[ -n "$lines" ] || exit 0
clang-format-22 --version > /dev/null

# Ranges need a process for each file. So one process first finds the few files that differ anywhere.
differing=$(echo "$lines" | cut -d ' ' -f 1 | uniq | xargs clang-format-22 --dry-run 2>&1 |
    sed -n 's/^\([^ :]*\):[0-9]*:[0-9]*: warning: .*/\1/p' | uniq)

status=0
for file in $differing; do
    ranges=$(echo "$lines" | awk -v file="$file" '$1 == file { print "--lines=" $2 ":" $3 }')
    # shellcheck disable=SC2086 # lists of words
    clang-format-22 $mode $ranges "$file" || status=1
done
exit $status
