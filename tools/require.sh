#!/bin/sh
# Check that the PATH has these tools, in a version that is new enough. Debian's packages of them are too old.
#
#   tools/require.sh TOOL...      python3, java, mvn, go or node
#
# For each tool that is missing or too old, one line says where to get it, and the status is 1.
set -u
status=0

# check NAME LEAST SOURCE COMMAND...: the first number that the command prints, apart from colours, is the version.
check()
{
    name=$1 least=$2 source=$3
    shift 3
    found=$("$@" 2> /dev/null | sed 's/\x1b\[[0-9;]*m//g' | grep -oE '[0-9]+(\.[0-9]+)*' | head -n 1)
    if [ -z "$found" ] || ! printf '%s\n' "$least" "$found" | sort -C -V; then
        echo "StreamIt needs $name $least or later as $1 on the PATH, and found ${found:-none}. Get it from $source" >&2
        status=1
    fi
}

for tool in "$@"; do
    case $tool in
    python3)
        check Python "$(cat "$(dirname -- "$0")/../.python-version")" \
            "https://www.python.org/downloads/, or with: tools/toolchain.sh install FOLDER python" python3 --version
        ;;
    java) check Java 25 https://adoptium.net/ java --version ;;
    mvn) check Maven 3.10 https://maven.apache.org/download.cgi mvn --batch-mode --version ;;
    go) check Go 1.27 https://go.dev/dl/ go version ;;
    node) check Node.js 26 https://nodejs.org/en/download node --version ;;
    *)
        echo "usage: tools/require.sh TOOL...    (python3, java, mvn, go or node)" >&2
        exit 2
        ;;
    esac
done
exit $status
