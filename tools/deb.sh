#!/bin/sh
# Make the Debian packages of what is in a build folder, into BUILD/deb.
#
#   tools/deb.sh BUILD
set -eu

root=$(CDPATH='' cd -- "$(dirname -- "$0")/.." && pwd)
build=$(CDPATH='' cd -- "$1" && pwd)
version=$(sed -n 's/^CMAKE_PROJECT_VERSION:STATIC=//p' "$build/CMakeCache.txt")-1
work=$build/deb/streamit

rm -rf "$build/deb"
mkdir -p "$work/docs"
cp -R "$root/deploy/debian" "$work/debian"
cp -R "$root"/docs/*.md "$root/docs/guides" "$root/docs/reference" "$root/docs/internals" "$root/CHANGELOG.md" "$work/docs"
cp "$build/tools/CONFIGURATION.md" "$work/docs/reference"
cp -RL "$root/etc" "$root/deploy/helm" "$root/deploy/prometheus" "$root/deploy/grafana" "$work/"
cat > "$work/debian/changelog" <<END
streamit ($version) unstable; urgency=medium

  * See /usr/share/doc/streamit/changelog.gz.

 -- StreamIt maintainers <maintainers@streamit.example>  $(date -R -d "@${SOURCE_DATE_EPOCH:-$(stat -c %Y "$root/CHANGELOG.md")}")
END

cd "$work"
if ! STREAMIT_BUILD=$build dpkg-buildpackage -b -us -uc --ignore-builtin-builddeps > ../build.log 2>&1; then
    tail -n 40 ../build.log
    echo "deb: failed; the whole log is $build/deb/build.log" >&2
    exit 1
fi
rm -rf "$work"
ls "$build"/deb/*_"$version"_*.deb
