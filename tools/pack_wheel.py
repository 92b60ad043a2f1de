#!/usr/bin/env python3
"""Pack deploy/wheel/streamit and a part of the archive into a Python wheel. `tools/dist.sh --wheel` runs this.

    tools/pack_wheel.py UNPACKED_ARCHIVE VERSION FOLDER

The platform tag names the newest version of glibc that a packed file needs.
"""

import base64
import hashlib
import json
import platform
import re
import stat
import subprocess
import sys
import zipfile
from pathlib import Path

import sbom

ROOT = Path(__file__).resolve().parent.parent

# Not those that use an outside service, which a test of an application does not have. A forwarder's target can be a
# second cluster of the test, or the application.
PLUGINS = """auth_acl coordinator_range coordinator_sticky forwarder_http forwarder_kafka http_records metadata_local
    metadata_raft metrics_prom mqtt objects_folder peer_grpc replication_isr replication_none schema_registry serde
    storage_memory storage_mmap transport_grpc transport_http transport_kafka transport_tcp validator_json""".split()

HELPERS = ("lib/streamit/schema_registry_protobuf", "lib/streamit/serde_worker")
REGISTRY_CLIENT = "lib/streamit-registry.so"  # the command line loads it at run time

METADATA = """\
Metadata-Version: 2.1
Name: streamit
Version: {version}
Summary: A broker for tests of Kafka applications, with pytest fixtures
License: Apache-2.0; the bundled libraries have their own licences
Classifier: Framework :: Pytest
Classifier: Typing :: Typed
Requires-Python: >=3.15
"""

WHEEL = """\
Wheel-Version: 1.0
Generator: streamit
Root-Is-Purelib: false
Tag: {tag}
"""

ENTRY_POINTS = """\
[console_scripts]
streamit = streamit.__main__:main

[pytest11]
streamit = streamit._fixtures
"""


def description(version: str) -> dict[str, str]:
    """The files of the folder .dist-info that do not depend on the build, as {name: text}."""
    return {"METADATA": METADATA.format(version=version), "entry_points.txt": ENTRY_POINTS}


def readelf(top, option, names):
    return subprocess.check_output(["readelf", option, *names], cwd=top, text=True)


def find_binaries(top):
    """The programs, the plugins, and the libraries of the archive that they need, by the names that they use."""
    found = set()
    new = {"bin/streamit", "bin/streamitd", *HELPERS, REGISTRY_CLIENT}
    new |= {f"lib/streamit/{name}.so" for name in PLUGINS}
    while new:
        found |= new
        needed = re.findall(r"\(NEEDED\).*\[(.*)\]", readelf(top, "--dynamic", new))
        new = {f"lib/{name}" for name in needed if (top / "lib" / name).exists()} - found
    return sorted(found)


def notices(top, version, binaries):
    """The licences and the SBOM of these binaries, as {name: content}."""
    lines = (top / "licenses/libraries.tsv").read_text().splitlines(keepends=True)
    lines = [line for line in lines if f"lib/{line.split()[0]}" in binaries]
    packages = sorted({line.split()[1] for line in lines})

    texts = [top / f"licenses/{package}.txt" for package in packages] + sorted(top.glob("licenses/common-licenses/*"))
    files = {str(path.relative_to(top)): path.read_bytes() for path in texts}
    files["licenses/LICENSE"] = (top / "LICENSE").read_bytes()
    files["licenses/libraries.tsv"] = "".join(lines).encode()

    components = json.loads((top / "sbom.cdx.json").read_text())["components"]
    components = [entry for entry in components if entry["name"] in packages]
    files["sboms/streamit.cdx.json"] = sbom.document(version, components).encode()
    return files


def write_wheel(path, files, record_name):
    record = ""
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        record += f"{name},sha256={digest},{len(content)}\n"
    record += f"{record_name},,\n"

    with zipfile.ZipFile(path, "w") as wheel:
        for name, content in {**files, record_name: record}.items():
            entry = zipfile.ZipInfo(name)
            is_program = Path(name).parent.name in ("bin", "scripts") or name.endswith(HELPERS)
            mode = 0o755 if is_program else 0o644
            entry.external_attr = (stat.S_IFREG | mode) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)


def main(top, version, folder):
    binaries = find_binaries(top)
    glibc_minor = max(map(int, re.findall(r"Name: GLIBC_2\.(\d+)", readelf(top, "--version-info", binaries))))
    tag = f"py3-none-manylinux_2_{glibc_minor}_{platform.machine()}"

    source = ROOT / "deploy/wheel/streamit"
    files = {f"streamit/{path.name}": path.read_bytes() for path in [*sorted(source.glob("*.py")), source / "py.typed"]}
    files |= {f"streamit/{name}": (top / name).read_bytes() for name in binaries}
    files[f"streamit-{version}.data/scripts/streamit-certificates"] = (top / "bin/streamit-certificates").read_bytes()

    info = f"streamit-{version}.dist-info"
    files |= {f"{info}/{name}": content for name, content in notices(top, version, binaries).items()}
    files |= {f"{info}/{name}": text.encode() for name, text in description(version).items()}
    files[f"{info}/WHEEL"] = WHEEL.format(tag=tag).encode()

    # `pip install streamit-*.whl` fails if it finds two versions.
    for old in folder.glob("streamit-*.whl"):
        old.unlink()

    path = folder / f"streamit-{version}-{tag}.whl"
    write_wheel(path, files, f"{info}/RECORD")
    print(path)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), sys.argv[2], Path(sys.argv[3]))
