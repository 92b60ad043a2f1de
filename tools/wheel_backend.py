"""The build backend (PEP 517) that pyproject.toml names. It compiles StreamIt, and packs the wheel with dist.sh.

Compiling takes minutes, so each hook first checks that the system can finish the job. None installs a package.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NoReturn, Optional

import pack_wheel

ROOT = Path(__file__).resolve().parent.parent
OTHER_WAY = "Or run `make wheel` on Debian 12, and install that file: it runs on any Linux with glibc 2.34 or later."


def fail(*lines: str) -> NoReturn:
    sys.exit("\n".join(lines))


def run(*command: str) -> None:
    if subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, check=False).returncode != 0:
        fail(f"StreamIt cannot be built: `{shlex.join(command)}` has failed, with the messages above.")


def check_system() -> None:
    # pip would report the wheel's Requires-Python only after this hook, and without saying where to get it.
    if sys.version_info < (3, 15):
        fail("StreamIt needs Python 3.15 or later. Get it from https://www.python.org/downloads/")

    if shutil.which("apt-get") is None:
        fail("StreamIt's wheel is built from Debian's packages, and this system has no apt-get.", OTHER_WAY)

    tools = subprocess.run([ROOT / "tools/toolchain.sh", "check"], capture_output=True, text=True, check=False)
    if tools.returncode != 0:
        fail(tools.stderr.rstrip(), OTHER_WAY)

    query = [str(ROOT / "tools/install-deps.sh"), "--missing", "build", "dist"]
    missing = subprocess.check_output(query, text=True).split()
    if missing:
        suites = sorted({name.partition("/")[2] for name in missing if "/" in name})
        fail(
            "StreamIt cannot be built, because Debian packages are missing. Install them, and run pip again:",
            f"    sudo apt-get install --no-install-recommends {' '.join(missing)}",
            *(f"This needs the suite {suite} in apt's sources." for suite in suites),
            OTHER_WAY,
        )


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: object = None) -> str:
    check_system()
    (version,) = re.findall(r"^project\(streamit VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text(), re.M)

    folder = Path(metadata_directory, f"streamit-{version}.dist-info")
    folder.mkdir()
    for name, text in pack_wheel.description(version).items():
        (folder / name).write_text(text)
    return folder.name


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: Optional[str] = None) -> str:
    check_system()
    with tempfile.TemporaryDirectory(prefix="streamit-build-") as build:
        run("cmake", "-B", build, "-G", "Ninja", "--log-level=WARNING")
        left_out = Path(build, "left-out.txt").read_text()
        if left_out:
            fail("StreamIt's wheel needs all plugins, but:", left_out.rstrip(), OTHER_WAY)

        run("ninja", "-C", build, "-j", str(len(os.sched_getaffinity(0))), "programs")
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"  # its scripts run with this Python
        run("env", f"PATH={path}", "tools/dist.sh", "--wheel", build)
        (wheel,) = Path(build, "dist").glob("*.whl")
        shutil.copy(wheel, wheel_directory)
        return wheel.name


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    fail("StreamIt has no source distribution. Install it with `pip install git+URL`, or build only the wheel.")
