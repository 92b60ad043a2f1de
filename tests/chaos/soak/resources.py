"""Samples of memory, descriptors and disk space, and their chart. A sample is {(resource, source): value}."""

import contextlib
import math
import os
import re
import statistics

MIB = 1 << 20
STEADY, OTHERS = "node 1 (keeps running)", "other nodes (mean)"
COLORS = {STEADY: "#d9480f", OTHERS: "#1c7ed6", "standby": "#2f9e44", "mirror": "#ae3ec9", "site": "#e8a200"}
GRAY = "#808890"  # readable on light and dark pages
METADATA, INTERNAL, DATA, OTHER = "disk: metadata", "disk: internal topics", "disk: topics", "disk: other files"
WAIT = "longest wait of a client"
UNITS = {"descriptors": "", WAIT: ", s"}  # all others: MiB
PANEL_WIDTH, PANEL_HEIGHT, PLOT_WIDTH, PLOT_HEIGHT = 430, 140, 370, 85


def process_usage(process):
    """Empty if the process has ended. Pages of mapped files do not count: they belong to the page cache."""
    if process is None:
        return {}

    try:
        with open(f"/proc/{process.pid}/status", encoding="utf-8") as file:
            sizes_kib = re.findall(r"^(?:RssAnon|VmSwap):\s*(\d+)", file.read(), re.M)
        descriptors = len(os.listdir(f"/proc/{process.pid}/fd"))
    except OSError:
        return {}
    return {"memory": sum(map(int, sizes_kib)) / 1024, "descriptors": descriptors} if sizes_kib else {}


def disk_kind(folder):
    """`folder` is relative to a data folder."""
    if folder.startswith("metadata_"):
        return METADATA
    if folder.startswith("storage_mmap/__"):
        return INTERNAL
    return DATA if folder.startswith("storage_mmap/") else OTHER


def disk_usage(root):
    """Allocated blocks, so that reserved space and empty folders count, and holes do not."""
    usage = dict.fromkeys([DATA, INTERNAL, METADATA, OTHER], 0)
    for folder, _, files in os.walk(root):
        kind = disk_kind(folder[len(root) + 1 :])
        for name in ".", *files:
            with contextlib.suppress(FileNotFoundError):
                usage[kind] += os.stat(f"{folder}/{name}").st_blocks * 512 / MIB
    return usage


def sample(deployment):
    others = [node for node in deployment.cluster.running if node is not deployment.steady]
    values = {}
    for source, nodes in (STEADY, [deployment.steady]), (OTHERS, others), ("standby", [deployment.standby]):
        usages = [{**process_usage(node.process), **disk_usage(node.data_dir)} for node in nodes]
        for resource in "memory", "descriptors", DATA, INTERNAL, METADATA, OTHER:
            values[resource, source] = statistics.fmean([each[resource] for each in usages if resource in each] or [0])

    # The site keeps its records by size, so its disk grows for longer than a run.
    for source, process in ("mirror", deployment.mirror.process), ("site", deployment.site.process):
        usage = process_usage(process)
        for resource in "memory", "descriptors":
            values[resource, source] = usage.get(resource, 0)

    values["disk: object store", "cluster"] = sum(disk_usage(deployment.store).values())
    return values


def panel(resource, samples):
    """The elements of one line chart. Its scale is linear and starts at zero."""
    sources = [source for each, source in samples[0][1] if each == resource]
    end_s = samples[-1][0]
    top = max(1, math.ceil(max(values[resource, source] for _, values in samples for source in sources)))

    out = [
        f'<text y="-10" font-weight="bold">{resource}{UNITS.get(resource, ", MiB")}</text>',
        f'<path d="M0 0V{PLOT_HEIGHT}H{PLOT_WIDTH}" fill="none" stroke="{GRAY}"/>',
        f'<text x="-5" y="8" text-anchor="end">{top}</text>',
        f'<text x="-5" y="{PLOT_HEIGHT}" text-anchor="end">0</text>',
    ]
    for third in 1, 2, 3:
        x = PLOT_WIDTH * third // 3
        out.append(f'<path d="M{x} 0V{PLOT_HEIGHT}" stroke="{GRAY}" stroke-dasharray="1 4"/>')
        out.append(f'<text x="{x}" y="{PLOT_HEIGHT + 15}" text-anchor="end">{end_s * third / 180:.1f} min</text>')

    for source in reversed(sources):
        points = " ".join(
            f"{at_s / end_s * PLOT_WIDTH:.0f},{(1 - values[resource, source] / top) * PLOT_HEIGHT:.0f}"
            for at_s, values in samples
        )
        out.append(f'<polyline points="{points}" fill="none" stroke="{COLORS.get(source, GRAY)}"/>')
    return out


def chart(samples, note):
    """An SVG document with one panel for each resource. `samples` is [(seconds, sample)]."""
    resources = list(dict.fromkeys(resource for resource, _ in samples[0][1]))
    width, height = 2 * PANEL_WIDTH, math.ceil(len(resources) / 2) * PANEL_HEIGHT + 50
    out = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" '
        f'font-family="sans-serif" font-size="13" fill="{GRAY}">',
        "<title>Resources during the soak test</title>",
    ]
    for index, (source, color) in enumerate(COLORS.items()):
        out.append(f'<text x="{40 + index * width // len(COLORS)}" y="16" fill="{color}">&#9632; {source}</text>')

    for index, resource in enumerate(resources):
        x, y = 40 + index % 2 * PANEL_WIDTH, 56 + index // 2 * PANEL_HEIGHT
        out += [f'<g transform="translate({x} {y})">', *panel(resource, samples), "</g>"]

    return "\n".join([*out, f'<text x="40" y="{height - 8}">{note}</text>', "</svg>"]) + "\n"
