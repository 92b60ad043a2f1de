#!/bin/sh
# All checks of the source, each named, all of them run; exit 1 if one found something.
#
#   tools/lint.sh BUILD      BUILD: a configured and built folder (compile_commands.json, plugins)
#
# clang-tidy remembers under BUILD/lint which files were clean, by the content of the file, of every header and
# of .clang-tidy, so that a second run costs what has changed.
#
# The static analyzer takes most of the time, so it reads only the files that differ from the commit of its last complete run, which
# docs/TESTING.md records. It reads all files with ANALYZE=all, or if that commit is not in the history of this clone.
# ANALYZER_NODES limits the states that it explores in one function; the default is clang's.
set -u
cd "$(dirname "$0")/.." || exit 1
build=${1:-build}
jobs=${JOBS:-$(nproc)}
nodes=${ANALYZER_NODES:-225000}
failed=

check()
{
    name=$1
    shift
    printf 'lint: %s\n' "$name"
    if ! "$@"; then
        failed="$failed $name"
    fi
}

files()
{
    git ls-files -co --exclude-standard -- "$@" | while read -r path; do
        if [ -f "$path" ]; then
            echo "$path"
        fi
    done
}

format()
{
    files '*.c' '*.h' | xargs clang-format --dry-run -Werror
}

to_analyze()
{
    commit=$(sed -n 's/^Last complete run of the static analyzer: commit \([0-9a-f]*\).*/\1/p' docs/TESTING.md)
    if [ "${ANALYZE-}" != all ] && git merge-base --is-ancestor "$commit" HEAD 2> /dev/null; then
        git diff --name-only "$commit" -- '*.c'
        git ls-files -o --exclude-standard -- '*.c'
    else
        files '*.c'
    fi
}

# _FORTIFY_SOURCE turns calls of the C library into builtins, which the checks do not recognize.
tidy()
{
    mkdir -p "$build/lint"
    to_analyze | grep -vE '(^|/)tests/|^(bench|conformance)/' > "$build/lint/analyzed" # the sanitizers watch these
    echo "lint: the static analyzer reads $(wc -l < "$build/lint/analyzed") files"
    headers=$( (cat .clang-tidy; files '*.h' | xargs cat) | sha256sum | cut -c1-16)
    export build headers nodes
    # shellcheck disable=SC2016 # the inner shell expands them
    files '*.c' | grep -E '^(sdk|lib|kernel|conformance|broker|plugins|daemon|client|cli|bench|tests|tools)/' |
        while read -r path; do
            if grep -qF "/$path\"" "$build/compile_commands.json"; then
                echo "$path"
            fi
        done | xargs -P "$jobs" -I{} sh -c '
            checks=-clang-analyzer-* stamp=$build/lint/$(cat "$1" | sha256sum | cut -c1-24)-$headers
            if grep -qxF "$1" "$build/lint/analyzed"; then checks= stamp=$stamp-$nodes; fi
            for known in "$stamp" "$stamp"-*[0-9]; do if [ -e "$known" ]; then exit 0; fi; done
            clang-tidy --quiet -p "$build" --checks="$checks" --extra-arg=-U_FORTIFY_SOURCE \
                --extra-arg=-Xclang --extra-arg=-analyzer-config --extra-arg=-Xclang --extra-arg="max-nodes=$nodes" \
                "$1" 2> "$stamp.err" && : > "$stamp"
            status=$?
            if [ $status -ne 0 ]; then grep -v "warnings\? generated\|^Suppressed\|^Use -header" "$stamp.err"; fi
            rm -f "$stamp.err"
            exit $status' tidy {}
}

shell()
{
    { files '*.sh' && echo .ci/run cli/streamit-certificates; } | xargs shellcheck
}

spelling()
{
    files '*.md' '*.c' '*.h' '*.py' '*.sh' '*.proto' '*.cfg' '*.yml' Makefile '*.cmake' '*CMakeLists.txt' |
        xargs codespell -I tools/codespell-words.txt
}

# A public header compiles by itself, as C and as C++, with both compilers.
self_contained()
{
    bad=0
    for header in sdk/include/streamit/*.h; do
        for compiler in "gcc -std=gnu11 -xc" "g++ -std=c++17 -xc++" "clang -std=c11 -xc" "clang++ -std=c++17 -xc++"; do
            printf '#include "streamit/%s"\nextern int not_empty;\n' "${header##*/}" |
                $compiler -Wall -Wextra -Wshadow -Wconversion -pedantic -Werror -Isdk/include -fsyntax-only - || bad=1
        done
    done
    return $bad
}

check "clang-format" format
check "layers, self test" /usr/bin/python3 tools/check_layers.py --self-test
check "layers" /usr/bin/python3 tools/check_layers.py
check "house rules, self test" /usr/bin/python3 tools/check_tidy.py --self-test
check "house rules" /usr/bin/python3 tools/check_tidy.py "$build"
check "headers stand alone" self_contained
check "shellcheck" shell
check "codespell" spelling
check "clang-tidy" tidy

if [ -n "$failed" ]; then
    printf 'lint: FAILED:%s\n' "$failed"
    exit 1
fi
echo "lint: all checks passed"
