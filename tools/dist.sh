#!/bin/sh
# Make the archive of what is in a build folder: BUILD/dist/streamit-VERSION-linux-ARCHITECTURE.tar.gz.
#
#   tools/dist.sh BUILD [FOLDER]            FOLDER replaces BUILD/dist
#   tools/dist.sh --wheel BUILD [FOLDER]    make the Python wheel instead, from the same files
#
# The archive has an installation, the files of etc/, and every library that these need except glibc and the C++
# runtime. It runs wherever it is unpacked, because each file finds the others relative to itself. The licences of the
# libraries and the SBOM come from their packages, so this needs dpkg.
set -eu
umask 022
export LC_ALL=C

fail()
{
    echo "dist: $*" >&2
    exit 1
}

format=archive
if [ "$1" = --wheel ]; then
    format=wheel
    shift
fi

root=$(CDPATH='' cd -- "$(dirname -- "$0")/.." && pwd)
build=$(CDPATH='' cd -- "$1" && pwd)
out=${2:-$build/dist}
command -v dpkg-query > /dev/null || fail "the archive can be made only on Debian or a system that is based on it"
test ! -s "$build/left-out.txt" || fail "the archive needs all plugins, but $(cat "$build/left-out.txt")"
version=$(sed -n 's/^CMAKE_PROJECT_VERSION:STATIC=//p' "$build/CMakeCache.txt")
name=streamit-$version-linux-$(dpkg --print-architecture)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
top=$work/$name

DESTDIR='' cmake --install "$build" --prefix "$top" --strip > /dev/null
rm -r "$top/share/streamit/etc"
install -D -m 644 -t "$top/etc" "$root"/etc/*.cfg
install -m 644 -t "$top" "$root/LICENSE" "$root/CHANGELOG.md"
# The copyright files of the packages refer to these texts.
install -D -m 644 -t "$top/licenses/common-licenses" /usr/share/common-licenses/*

# for_binaries COMMAND...: run the command with all programs, libraries and plugins of the archive
for_binaries()
{
    find "$top/bin" "$top/lib" -type f \( -name '*.so*' -o -perm -100 \) ! -name streamit-certificates -exec "$@" {} +
}

# link_expat FILE: Debian's shared library needs glibc 2.36 for one function, and a bare system has no expat of its own.
link_expat()
{
    echo '{ global: XML_*; local: *; };' > "$work/expat.map"
    gcc -O2 -s -shared -fPIC -fvisibility=hidden -o "$1" "$root/deploy/archive/expat_compat.c" \
        -Wl,--whole-archive -l:libexpat.a -Wl,--no-whole-archive,--wrap=arc4random_buf,--wrap=stderr \
        -Wl,-soname,libexpat.so.1,--version-script="$work/expat.map",-Bsymbolic,-z,defs,-z,relro,-z,now
}

for_binaries ldd > "$work/needed"
! grep 'not found' "$work/needed" || fail "these libraries are not installed"
# The C++ runtime is built for the glibc of its system, and even a bare system has it. Here it may come with the
# compiler, and not from a package.
grep -vF "$top/" "$work/needed" | awk '$2 == "=>" && $1 !~ /^lib(stdc\+\+|gcc_s)\./ { print $3 }' | sort -u > "$work/libraries"

# One query for all, because each reads the file lists of all packages. dpkg may know a file of /usr/lib by its name in
# /lib, and fails for the name that it does not know.
xargs realpath < "$work/libraries" | sed 'p; s|^/usr||' | xargs dpkg-query -S > "$work/packages" 2> /dev/null || true

while read -r library; do
    file=$(realpath "$library")
    package=$(grep -F -e ": $file" -e ": ${file#/usr}" "$work/packages" | sed -n '/^diversion /d; s/: .*//p' | head -n 1)
    case $package in
    '') fail "$library belongs to no package, so its licence is unknown" ;;
    libc6:*) continue ;;
    esac

    copy=$top/lib/${library##*/}
    case $package in
    libexpat1:*) link_expat "$copy" ;;
    *) install -m 644 "$file" "$copy" ;;
    esac

    # A RUNPATH applies only to the file that has it, so each library needs its own.
    # shellcheck disable=SC2016 # the loader expands it
    patchelf --set-rpath '$ORIGIN' "$copy"
    install -m 644 "/usr/share/doc/${package%:*}/copyright" "$top/licenses/${package%:*}.txt"
    dpkg-query -W -f="${library##*/}"'\t${Package}\t${source:Package}=${source:Version}\t${Version}\t${Architecture}\n' \
        "$package"
done < "$work/libraries" > "$top/licenses/libraries.tsv"

cut -f 2- "$top/licenses/libraries.tsv" | "$root/tools/sbom.py" "$version" /etc/os-release > "$top/sbom.cdx.json"

mkdir -p "$out"
if [ $format = wheel ]; then
    PYTHONDONTWRITEBYTECODE=1 "$root/tools/pack_wheel.py" "$top" "$version" "$out"
    exit
fi

# The loader does not search the archive's folder, so a program that is linked with its libraries must name it.
# shellcheck disable=SC2016 # pkg-config expands it
sed -i 's|^Libs: |&-Wl,-rpath,${libdir} |' "$top/lib/pkgconfig/streamit.pc" "$top/lib/pkgconfig/streamit-batch.pc"

glibc=$(for_binaries readelf --version-info | sed -n 's/.*Name: GLIBC_\([0-9.]\{3,\}\) .*/\1/p' | sort -V | tail -n 1)
system=$(sed -n 's/^PRETTY_NAME="\(.*\)"/\1/p' /etc/os-release)
sed "s|@VERSION@|$version|; s|@GLIBC@|$glibc|; s|@SYSTEM@|$system|" "$root/deploy/archive/README.md.in" > "$top/README.md"

tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -czf "$work/archive" "$name"
mv "$work/archive" "$out/$name.tar.gz"
cp "$top/sbom.cdx.json" "$out/$name.cdx.json"
echo "$out/$name.tar.gz (needs glibc $glibc or later)"
