#!/bin/sh
# Install the Debian packages that a purpose needs, and only those that are missing.
#
#   tools/install-deps.sh PURPOSE...        tools/packages.txt lists the purposes, such as build and test
#   tools/install-deps.sh --print PURPOSE... print the packages of a purpose, install nothing
#   tools/install-deps.sh --missing PURPOSE... print only those that are missing or too old
#
# Runs on a bare Debian or Ubuntu: needs /bin/sh, apt and dpkg only. When nothing is missing it is one dpkg-query.
# A package from another suite (PACKAGE/SUITE in the list) is installed from there by name, because apt prefers the
# older one in main. If no source of this machine has that suite, one is added, with the mirror that Debian's own
# packages come from. It installs what it can get, and names the rest. Its status is 0 if only packages of the purpose
# `build` are then missing, because CMake knows which of them the build can do without.
# For the purposes `build` and `client`, it first checks the compiler and CMake.
# STREAMIT_SKIP_DEPS=1 skips it, for systems whose packages are managed in another way.
set -eu

here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
mode=install
case ${1:-} in
--print | --missing)
    mode=${1#--}
    shift
    ;;
esac
if [ $# -eq 0 ]; then
    echo "usage: tools/install-deps.sh [--print | --missing] PURPOSE...    (see tools/packages.txt)" >&2
    exit 2
fi

release=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release 2> /dev/null || true)
wanted=
required= # those of them that are not for the build
services= # " PACKAGE=UNIT,... "
least= # " PACKAGE=VERSION ", for packages that must have at least that version
for purpose in "$@"; do
    found=
    while read -r kind package mark; do
        if [ "$kind" = "$purpose" ] || [ "$kind" = "$purpose/$release" ]; then
            case $package in
            */"$release"-*) ;;
            */*) package=${package%/*} mark= ;;
            esac
            found="$found $package"
            case $mark in
            no-service) services="$services $package=$package.service " ;;
            no-service=*) services="$services $package=${mark#*=} " ;;
            '>='*) least="$least ${package%/*}=${mark#>=} " ;;
            esac
        fi
    done < "$here/packages.txt"
    if [ -z "$found" ]; then
        echo "install-deps: no packages for purpose '$purpose' in tools/packages.txt" >&2
        exit 2
    fi
    wanted="$wanted$found"
    if [ "$purpose" != build ]; then
        required="$required$found"
    fi
done

if [ "$mode" = print ]; then
    for package in $wanted; do
        echo "$package"
    done
    exit 0
fi
if [ "${STREAMIT_SKIP_DEPS:-0}" = 1 ]; then
    exit 0
fi
case "$mode: $* " in
install:*" build "*) "$here/toolchain.sh" check ;;
install:*" client "*) "$here/toolchain.sh" check cmake cc ;;
esac
if ! command -v dpkg-query > /dev/null || ! command -v apt-get > /dev/null; then
    for program in ninja pkg-config; do # CMake then names the libraries that are missing
        if ! command -v "$program" > /dev/null; then
            echo "install-deps: install Ninja and pkg-config. On Fedora: sudo dnf install ninja-build pkgconf" >&2
            exit 1
        fi
    done
    if [ -n "$required" ]; then
        echo "install-deps: this system has no apt; install its equivalents of these Debian packages:$required" >&2
    fi
    exit 0
fi

names=
for package in $wanted; do
    names="$names ${package%/*}"
done
# shellcheck disable=SC2086 # a list of words
installed=" $(dpkg-query -W -f='${db:Status-Status}=${Package}=${Version} ' $names 2> /dev/null || true)"

# is_good PACKAGE: installed, and new enough
is_good()
{
    case $installed in
    *" installed=$1="*) ;;
    *) return 1 ;;
    esac
    case $least in
    *" $1="*) ;;
    *) return 0 ;;
    esac
    version=${installed#*" installed=$1="}
    version_min=${least#*" $1="}
    dpkg --compare-versions "${version%% *}" ge "${version_min%% *}"
}

missing=
suites=
for package in $wanted; do
    case "$missing " in
    *" $package "*) continue ;;
    esac
    if ! is_good "${package%/*}"; then
        missing="$missing $package"
        case $package in
        */*) suites="$suites ${package#*/}" ;;
        esac
    fi
done
if [ -z "$missing" ]; then
    exit 0
fi
if [ "$mode" = missing ]; then
    echo "${missing# }"
    exit 0
fi

status=0
# give_up REASON PACKAGE...: report that these packages stay missing
give_up()
{
    reason=$1
    shift
    echo "install-deps: cannot install $*: $reason" >&2
    for package in "$@"; do
        case "$required " in
        *" $package "*) status=1 ;;
        esac
    done
}

as_root=
if [ "$(id -u)" -ne 0 ]; then
    if ! command -v sudo > /dev/null || ! sudo apt-get --version > /dev/null; then
        # shellcheck disable=SC2086 # a list of words
        give_up "this user has no sudo. Run this as root: $0 $*" $missing
        exit $status
    fi
    as_root=sudo
fi

# How long another program, such as unattended-upgrades, may hold a lock of apt.
lock_wait_s=600

# update_lists: get new package lists, if that is possible. apt can wait for the lock of dpkg, but not for this one.
update_lists()
{
    waited_s=0
    while ! output=$($as_root env LC_ALL=C apt-get update 2>&1 < /dev/null) && [ "$waited_s" -lt "$lock_wait_s" ]; do
        case $output in
        *"Could not get lock"*) ;;
        *) break ;;
        esac
        if [ "$waited_s" -eq 0 ]; then
            echo "install-deps: waiting for another program that uses apt"
        fi
        sleep 2
        waited_s=$((waited_s + 2))
    done
    printf '%s\n' "$output"
}

# source_of SUITE: the address of its packages, and the place in the configuration that names it
source_of()
{
    # shellcheck disable=SC2016 # apt fills these in
    apt-get indextargets --format '$(RELEASE) $(COMPONENT) $(REPO_URI) $(SOURCESENTRY)' 'Created-By: Packages' |
        sed -n "s/^$1 main //p" | head -n 1
}

suite_file=
# add_suite SUITE: add a source for it, unless there is one; mirror and key are those of its base, bookworm for
# bookworm-backports
add_suite()
{
    if grep -rqs "^[^#]*$1" /etc/apt/sources.list /etc/apt/sources.list.d; then
        return
    fi
    base=$(source_of "${1%-*}")
    if [ -z "$base" ]; then # apt tells only sources whose lists it has
        update_lists
        base=$(source_of "${1%-*}")
    fi
    if [ -z "$base" ]; then
        return
    fi
    entry=${base##* }
    mirror=${base% *}
    case $entry in # FILE:PARAGRAPH, or FILE:LINE in the one-line format
    *.sources:*) key=$(awk -v n="${entry##*:}" 'BEGIN { RS = ""; FS = "\n" } NR == n { for (i = 1; i <= NF; i++) {
        if ($i !~ /^ /) key = tolower($i) ~ /^signed-by:/
        if (key) print $i } }' "${entry%:*}") ;;
    *) key=$(sed -n "${entry##*:}s/.*signed-by=\([^] ]*\).*/Signed-By: \1/p" "${entry%:*}") ;;
    esac
    suite_file=/etc/apt/sources.list.d/streamit-${1##*-}.sources
    echo "install-deps: adding Debian's suite $1 from $mirror ($suite_file)"
    printf 'Types: deb\nURIs: %s\nSuites: %s\nComponents: main\n%s' "$mirror" "$1" "${key:+$key
}" | $as_root tee "$suite_file" > /dev/null
}

# refresh: get new package lists, and keep only those missing packages that are in them
refresh()
{
    echo "install-deps: refreshing the package lists first"
    update_lists
    offered=
    for package in $missing; do
        if apt-cache show "$package" 2> /dev/null | grep -q '^Filename:'; then
            offered="$offered $package"
        else
            give_up "no package source of this system offers it" "$package"
        fi
    done
    missing=$offered
    for suite in $suites; do
        if [ -n "$suite_file" ] && [ -z "$(source_of "$suite")" ]; then
            $as_root rm -f "$suite_file" # each later apt-get update would fail on it
        fi
    done
}

# Services of packages that are installed now: kept from starting by Debian's own switch, and switched off afterwards.
policy=/usr/sbin/policy-rc.d
policy_made=no
new_services=
for package in $missing; do
    case $services in
    *" $package="*) new_services="$new_services $package" ;;
    esac
done
forget_policy()
{
    if [ "$policy_made" = yes ]; then
        $as_root rm -f "$policy"
    fi
}
if [ -n "$new_services" ] && [ ! -e "$policy" ]; then
    policy_made=yes
    trap forget_policy EXIT
    trap 'exit 1' HUP INT TERM
    printf '#!/bin/sh\nexit 101\n' | $as_root tee "$policy" > /dev/null
    $as_root chmod 755 "$policy"
fi

# Where no init system runs, nothing boots from these files: dpkg need not sync each of them, as in Debian's container
# images.
io=
if [ ! -d /run/systemd/system ] && [ "$(cat /proc/1/comm 2> /dev/null)" != init ]; then
    io="-o Dpkg::Options::=--force-unsafe-io"
fi

# /dev/null as input and a noninteractive front end: no package may stop to ask.
install_missing()
{
    # shellcheck disable=SC2086 # lists of words
    $as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        -o Dpkg::Use-Pty=0 -o DPkg::Lock::Timeout=$lock_wait_s $io $missing < /dev/null
}

echo "install-deps: installing ($*):$missing"
for suite in $suites; do
    add_suite "$suite"
done
if [ -n "$suite_file" ] || ! find /var/lib/apt/lists -name '*Packages*' 2> /dev/null | grep -q . || ! install_missing; then
    refresh
    install_missing
fi
for service in $new_services; do
    if command -v systemctl > /dev/null; then
        units=${services#*" $service="}
        for unit in $(echo "${units%% *}" | tr , ' '); do
            $as_root systemctl disable "$unit" > /dev/null 2>&1 || true
        done
    fi
    if command -v update-rc.d > /dev/null; then
        $as_root update-rc.d "$service" disable > /dev/null 2>&1 || true
    fi
done
[ "$status" -eq 0 ]
