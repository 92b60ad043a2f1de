#!/bin/sh
# The compiler and CMake that the build needs. Debian's gcc and cmake are too old.
#
#   tools/toolchain.sh check [cmake] [cc] [c++]    fail with one message if one of these is too old; all by default.
#                                                  $CMAKE, $CC and $CXX name other programs
#   tools/toolchain.sh install FOLDER [python]     install GCC and CMake from conda-forge with micromamba, and if asked
#                                                  the Python of the tests. Then put FOLDER/bin first on the PATH
#
# The image and the workflows get their tools in this way too.
set -eu

gcc_least=16
clang_least=22
cmake_least=4.4
here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)

# compare PROGRAM NAME VERSION LEAST: add the program to $found if it is missing or too old
compare()
{
    if [ -z "$3" ]; then
        found="$found, $1 is missing"
    elif ! printf '%s\n' "$4" "$3" | sort -C -V; then
        found="$found, $1 is $2 $3"
    fi
}

compare_compiler()
{
    # It is a path, which may have spaces, or a command with arguments.
    versions=$(echo __clang_major__ __GNUC__ | { "$1" -E -P -xc - || $1 -E -P -xc -; } 2> /dev/null | grep . || true)
    case $versions in
    [0-9]*) compare "$1" clang "${versions% *}" $clang_least ;;
    *) compare "$1" GCC "${versions#* }" $gcc_least ;;
    esac
}

check()
{
    found=
    [ $# -gt 0 ] || set -- cmake cc c++
    for tool in "$@"; do
        case $tool in
        cmake) compare cmake CMake "$("${CMAKE:-cmake}" --version 2> /dev/null | sed -n '1s/.* //p')" $cmake_least ;;
        cc) compare_compiler "${CC:-cc}" ;;
        # Without a C++ compiler, the build leaves out the one part that needs it.
        c++) if [ -n "${CXX-}" ] || command -v c++ > /dev/null; then compare_compiler "${CXX:-c++}"; fi ;;
        *) usage ;;
        esac
    done

    if [ -n "$found" ]; then
        cat >&2 << END
StreamIt needs GCC $gcc_least (or clang $clang_least) and CMake $cmake_least, but${found#,}.
If your system has them under other names, set CC, CXX and PATH. Otherwise install micromamba
(https://mamba.readthedocs.io), and get them from conda-forge, in a clone of StreamIt:
    tools/toolchain.sh install ~/streamit-tools python && export PATH=~/streamit-tools/bin:\$PATH
END
        exit 1
    fi
}

# create NAME ARGUMENT...: each tool has a folder of its own, so that the compiler does not find the others' libraries
create()
{
    prefix=$folder/$1
    shift
    micromamba create --yes --quiet --root-prefix "$downloads" --prefix "$prefix" --override-channels \
        --channel conda-forge "$@" < /dev/null
}

# wrap NAME PROGRAM: conda-forge's compiler expects a C library of its own. This one uses the system's headers and
# libraries. Only programs with a sanitizer load libraries from the compiler's folder.
wrap()
{
    cat > "$folder/bin/$1" << END
#!/bin/sh
case " \$* " in
*" -fsanitize="*) set -- "\$@" '-Wl,-rpath,$folder/gcc/lib' ;;
esac
exec '$folder/gcc/bin/$machine-conda-linux-gnu-$2' --sysroot=/ \\
    -B/usr/lib/$machine-linux-gnu -idirafter /usr/include/$machine-linux-gnu "\$@"
END
    chmod 755 "$folder/bin/$1"
}

install_tools()
{
    if ! command -v micromamba > /dev/null; then
        echo "toolchain: this needs micromamba on the PATH: see https://mamba.readthedocs.io" >&2
        exit 1
    fi

    # A folder such as ~/.local has programs of the same names.
    if [ -n "$(ls -A -- "$1" 2> /dev/null)" ] && [ ! -e "$1/.streamit-tools" ]; then
        echo "toolchain: $1 has other files; name a new folder" >&2
        exit 1
    fi
    mkdir -p -- "$1/bin"
    folder=$(CDPATH='' cd -- "$1" && pwd)
    : > "$folder/.streamit-tools"
    downloads=$folder/downloads
    machine=$(uname -m)
    platform=linux-${machine#x86_}

    # The dependencies would bring another C library, zlib and zstd.
    create gcc --no-deps "gcc_impl_$platform=$gcc_least" "gxx_impl_$platform=$gcc_least" \
        "libgcc-devel_$platform=$gcc_least" "libstdcxx-devel_$platform=$gcc_least" "libgcc=$gcc_least" \
        "libstdcxx=$gcc_least" "libsanitizer=$gcc_least" "binutils_impl_$platform" "ld_impl_$platform"
    rm -f "$folder"/gcc/lib/gcc/*/*/specs # it gives each program a RUNPATH into this folder
    wrap cc gcc
    wrap gcc gcc
    wrap c++ g++
    wrap g++ g++
    ln -sf "../gcc/bin/$machine-conda-linux-gnu-gcov" "$folder/bin/gcov"

    create cmake "cmake=$cmake_least"
    ln -sf ../cmake/bin/cmake ../cmake/bin/ctest "$folder/bin"

    if [ $# -eq 2 ]; then
        create python "python=$(cat "$here/../.python-version")" pip
        ln -sf ../python/bin/python3 "$folder/bin"
    fi

    rm -rf "$downloads"
    echo "To use these tools, run: export PATH='$folder/bin':\$PATH"
}

usage()
{
    echo "usage: tools/toolchain.sh check [cmake] [cc] [c++] | install FOLDER [python]" >&2
    exit 2
}

case ${1-}:$#:${3-} in
check:*) shift && check "$@" ;;
install:2: | install:3:python) shift && install_tools "$@" ;;
*) usage ;;
esac
