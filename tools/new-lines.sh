#!/bin/sh
# Print "FILE FIRST LAST" for each range of lines of C and C++ that is newer than the commit `old-code` of
# lint-baseline.txt. Older lines keep their layout, and are exempt from the checks in lint-new-checks.txt.
set -eu
cd "$(dirname "$0")/.."
commit=$(sed -n 's/^old-code //p' tools/lint-baseline.txt)

if ! git cat-file -e "$commit" 2> /dev/null; then
    echo "new-lines: this tree has no history with commit $commit, so all lines count as old" >&2
    exit 0
fi

git diff --no-color --no-ext-diff --no-prefix --find-renames --unified=0 "$commit" -- '*.c' '*.cc' '*.h' ':!sdk/abi' | awk '
    /^\+\+\+ / { file = $2 }
    /^@@ / { count = split($3, range, ",") == 1 ? 1 : range[2]; if (count > 0) print file, range[1] + 0, range[1] + count - 1 }'
git ls-files -o --exclude-standard -- '*.c' '*.cc' '*.h' | xargs -r grep -cH '' | sed '/:0$/d; s/:/ 1 /'
