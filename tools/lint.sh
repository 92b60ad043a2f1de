#!/bin/sh
# Checks of the source. All of them run, and the status is 1 if one found something.
#
#   tools/lint.sh BUILD              format, layers, house rules, headers, scripts, spelling and clang-tidy
#   tools/lint.sh BUILD analyze      only clang-tidy, with its static analyzer
#
# BUILD is a folder in which everything is built.
#
# clang-tidy is slow, so it reads only the C files that differ from the commit in tools/lint-baseline.txt, or include a
# header that does. It reads all files with LINT=all, if .clang-tidy differs, or if that commit is not in the history of
# this clone. It remembers under BUILD/lint which files were clean, so a second run costs only what has changed since
# the first.
set -u
cd "$(dirname "$0")/.." || exit 1
build=${1:-build}
target=${2:-lint}
jobs=${JOBS:-$(nproc)}
failed=

# An export has no repository. With an empty one, git still lists the files that .gitignore does not exclude.
if [ ! -e .git ]; then
    git init --quiet --bare "$build/lint/git" || exit 1
    GIT_DIR=$(realpath "$build/lint/git")
    export GIT_DIR GIT_WORK_TREE="$PWD"
fi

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

# A line "SOURCE FILE" for each file of the project that a source of the build reads, including itself.
dependencies()
{
    # For each object, ninja lists its source and then its headers, indented. ccache can make the paths relative.
    ninja -C "$build" -t deps | awk -v root="$(sed -n 's/^streamit_SOURCE_DIR:STATIC=//p' "$build/CMakeCache.txt")/" '
        !/^ / { source = ""; next }
        { path = substr($0, 5); sub(/^\.\.\//, root, path); ours = index(path, root) == 1; if (ours) path = substr(path, length(root) + 1) }
        source == "" { source = path }
        ours { print source, path }'
}

# The C files of the build that clang-tidy must read.
to_tidy()
{
    commit=$(sed -n "s/^$target //p" tools/lint-baseline.txt)
    if [ "${LINT-}" != all ] && git merge-base --is-ancestor "$commit" HEAD 2> /dev/null &&
        git diff --quiet "$commit" -- .clang-tidy; then
        git diff --name-only "$commit" -- '*.c' '*.h'
        git ls-files -o --exclude-standard -- '*.c' '*.h'
    else
        files '*.c'
    fi > "$build/lint/changed"
    files '*.c' > "$build/lint/sources"
    dependencies | awk 'FILENAME != "-" { changed[$0] = 1; next } $2 in changed { print $1 }' "$build/lint/changed" - |
        sort -u | grep -xFf "$build/lint/sources"
}

# tidy CHECKS EXCLUDED: CHECKS changes the list in .clang-tidy, and EXCLUDED is a pattern of paths.
# _FORTIFY_SOURCE turns calls of the C library into builtins, which the checks do not recognize.
tidy()
{
    mkdir -p "$build/lint"
    if ! dependencies | grep -q '^broker/plugin.c '; then
        echo "lint: ninja does not list the sources of $build; run make build-all"
        return 1
    fi
    to_tidy | grep -vE "$2" > "$build/lint/selected"
    echo "lint: clang-tidy reads $(wc -l < "$build/lint/selected") files"
    checks=$1
    tools/new-lines.sh > "$build/lint/new-lines" || return 1
    key=$( (echo "$checks"; cat .clang-tidy tools/lint-new-checks.txt tools/lint-baseline.txt; files '*.h' | xargs cat) | sha256sum | cut -c1-16)
    export build checks key
    # shellcheck disable=SC2016 # the inner shell expands them
    xargs -P "$jobs" -I{} sh -c '
        stamp=$build/lint/$(sha256sum < "$1" | cut -c1-24)-$key
        if [ -e "$stamp" ]; then exit 0; fi
        clang-tidy-22 --quiet -p "$build" --checks="$checks" --extra-arg=-U_FORTIFY_SOURCE "$1" > "$stamp.out" 2>&1
        awk -v status=$? -f tools/lint-findings.awk tools/lint-new-checks.txt "$build/lint/new-lines" "$stamp.out" && : > "$stamp"
        status=$?
        rm -f "$stamp.out"
        exit $status' tidy {} < "$build/lint/selected"
}

shell()
{
    { files '*.sh' && echo .ci/run tests/python programs/cli/streamit-certificates programs/cli/completions/streamit; } | xargs shellcheck
}

python_format()
{
    files '*.py' | BLACK_CACHE_DIR=$build/lint/black xargs tests/python -m black --config tools/black.toml --check --diff --quiet
}

python_names()
{
    files '*.py' | xargs tests/python -m pyflakes
}

spelling()
{
    files '*.md' '*.c' '*.cc' '*.h' '*.py' '*.sh' '*.proto' '*.cfg' '*.yml' Makefile '*.cmake' '*CMakeLists.txt' |
        xargs tests/python -m codespell_lib -I tools/codespell-words.txt
}

# A public header compiles by itself, as C and as C++, with both compilers.
self_contained()
{
    bad=0
    for header in sdk/include/streamit/*.h; do
        for compiler in "gcc -std=gnu11 -xc" "g++ -std=c++17 -xc++" "clang-22 -std=c11 -xc" "clang++-22 -std=c++17 -xc++"; do
            printf '#include "streamit/%s"\nextern int not_empty;\n' "${header##*/}" |
                $compiler -Wall -Wextra -Wshadow -Wconversion -pedantic -Werror -Isdk/include -fsyntax-only - || bad=1
        done
    done
    return $bad
}

if [ "$target" = analyze ]; then
    check "static analyzer" tidy '' '(^|/)tests/|^(bench|programs/conformance)/' # the sanitizers watch these
else
    check "clang-format" tools/format.sh --check
    check "layers, self test" env -u GIT_DIR -u GIT_WORK_TREE tests/python tools/check_layers.py --self-test
    check "layers" tests/python tools/check_layers.py
    check "house rules, self test" tests/python tools/check_tidy.py --self-test
    check "house rules" tests/python tools/check_tidy.py "$build"
    check "known bugs of the simulation" tests/python tests/sim/mutants.py --check
    check "headers stand alone" self_contained
    check "black" python_format
    check "pyflakes" python_names
    check "new Python and JavaScript, self test" tests/python tools/check_new.py --self-test
    check "new Python and JavaScript" tests/python tools/check_new.py "$build/lint/mypy"
    check "shellcheck" shell
    check "codespell" spelling
    check "clang-tidy" tidy '-clang-analyzer-*' '^$'
fi

if [ -n "$failed" ]; then
    printf 'lint: FAILED:%s\n' "$failed"
    exit 1
fi
echo "lint: all checks passed"
