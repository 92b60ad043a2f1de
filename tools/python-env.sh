#!/bin/sh
# The Python environment of the tests, tools and benchmarks: build-python/, with the libraries of requirements.txt.
#
#   tools/python-env.sh             create it, unless it is up to date
#   tools/python-env.sh --update    write requirements.txt, with the latest release of each library in pyproject.toml;
#                                   this needs uv
#
# tests/python runs this first. Several callers may start together: one installs, and the others wait for it.
set -eu
root=$(CDPATH='' cd -- "$(dirname -- "$0")/.." && pwd)
cd "$root"
folder=$root/build-python
lock=tools/requirements.txt

case ${1-} in
'') ;;
--update)
    exec uv pip compile --quiet --upgrade --group dev --universal --python-version "$(cat .python-version)" \
        --generate-hashes --no-annotate --custom-compile-command 'tools/python-env.sh --update' --output-file $lock
    ;;
*)
    echo "usage: tools/python-env.sh [--update]" >&2
    exit 2
    ;;
esac

# The stamp is written last, so an installation that was interrupted starts again.
is_current()
{
    [ -x "$folder/bin/python3" ] && cat .python-version $lock | cmp -s - "$folder/stamp"
}

if is_current; then
    exit 0
fi
tools/require.sh python3

# Callers may read the output of their script, and give it input.
exec >&2 < /dev/null 9< "$root/tools/python-env.sh"
flock 9
if is_current; then
    exit 0
fi

echo "python-env: installing the libraries of $lock into $folder"
unset PYTHONPATH PYTHONDONTWRITEBYTECODE
rm -rf "$folder"

# A link to the interpreter may be in a home folder, and some tests run it as another user.
python=$(python3 -c 'import os, sys; print(os.path.realpath(sys.executable))')
"$python" -m venv "$folder"
"$folder/bin/python3" -m pip install --quiet --disable-pip-version-check --no-compile --no-deps --require-hashes \
    --requirement $lock --build-constraint $lock

# Tests write no bytecode. Without it, each of them would compile its libraries again. The large tools of the lint and
# the site run seldom, so they are left out.
"$folder/bin/python3" -m compileall -qq -j 0 -x '/site-packages/(mypyc?|black|babel|pygments|setuptools)/' "$folder/lib"
cat .python-version $lock > "$folder/stamp"
