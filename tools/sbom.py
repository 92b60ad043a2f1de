#!/usr/bin/env python3
"""Print a software bill of materials (SBOM) as CycloneDX 1.5 JSON.

    tools/sbom.py VERSION OS_RELEASE < PACKAGES

VERSION is StreamIt's. OS_RELEASE is the file /etc/os-release of the system that the packages are from. Each input line
has four fields with tabs between them: package, SOURCE=VERSION, version, architecture.
"""

import json
import re
import sys
from urllib.parse import quote, urlencode


def component(line, system):
    name, source, version, architecture = line.split("\t")

    # Scanners look up vulnerabilities by the release and the source package.
    qualifiers = {
        "arch": architecture,
        "distro": f"{system['ID']}-{system.get('VERSION_ID', 'unstable')}",
        "upstream": source.replace("=", "@"),
    }
    purl = f"pkg:deb/{system['ID']}/{quote(name)}@{quote(version, safe=':')}?{urlencode(qualifiers, safe=':')}"
    return {"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl}


def document(version, components):
    """The text of the SBOM of StreamIt with these components."""
    streamit = {
        "type": "application",
        "bom-ref": "streamit",
        "name": "streamit",
        "version": version,
        "licenses": [{"license": {"id": "Apache-2.0"}}],
    }
    bom = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": streamit},
        "components": components,
        "dependencies": [{"ref": "streamit", "dependsOn": [entry["bom-ref"] for entry in components]}],
    }
    return json.dumps(bom, indent=2)


def main(version, os_release):
    with open(os_release, encoding="utf-8") as file:
        system = dict(re.findall(r'^(\w+)="?(.*?)"?$', file.read(), re.M))

    lines = sorted(set(sys.stdin.read().splitlines()))
    print(document(version, [component(line, system) for line in lines]))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
