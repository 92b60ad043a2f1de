"""docs/PERFORMANCE.md and its charts, from the measured values of run.py, applications.py and queues.py."""

import html
import os
import re
import statistics

import capacity
import durable
import measure
import kafka_java  # in the path since measure was imported
import kafka_tools
import table

PLAYERS = {
    "native": "StreamIt, libstreamit",
    "wire": "StreamIt, librdkafka",
    "native_slow": "slow disk, libstreamit",
    "wire_slow": "slow disk, librdkafka",
    "kafka": "Kafka, librdkafka",
    "java": "Kafka, Java",
    "nats": "NATS",
    "redis": "Redis",
}
WITHOUT_CLIENT = {"native": "StreamIt", "native_slow": "slow disk", "kafka": "Kafka"}
# Title, unit, group, metric, and whether the chart shows it.
LINES = (
    ("Write", "MB/s", "produce", "mb", True),
    ("Read from the page cache", "MB/s", "fetch", "mb", True),
    ("20,000 records/s: p50", "ms", "latency", "p50", True),
    ("20,000 records/s: p99", "ms", "latency", "p99", True),
    ("One record at a time: p50", "ms", "one-at-a-time", "p50", True),
    ("Three replicas: write", "MB/s", "three-produce", "mb", True),
    ("Three replicas, 20,000 records/s: p95", "ms", "three-quorum", "p95", False),
    ("Wait after kill -9 of the leader", "ms", "failover", "wait_ms", True),
    ("Start", "ms", "start", "ready_ms", False),
    ("Idle memory", "MB", "start", "resident_mb", True),
)
APPLICATIONS = "applications"  # the entry of applications.py in the results
LASTING = "lasting"  # that of applications.py --lasting
INTERFACES = "interfaces"  # that of interfaces.py
QUEUES = "queues"  # that of queues.py
# Title, row of queues.py, metric.
QUEUE_LINES = (
    ("8 workers, 500 records at a time, records/s", "rate", "per_s"),
    ("CPU time for a million of these records, s", "rate", "cpu_s"),
    ("One record and its confirmed accept: p50, ms", "single", "commit_ms"),
    ("First record of a new group, ms", "join", "first_ms"),
    ("1,000 workers, 100 ms for a record, records/s", "crowd", "all_per_s"),
    ("The same while one worker never answers, records/s", "crowd", "per_s"),
    ("Wait after kill -9 of the leader, ms", "failover", "leader_ms"),
)
# The background is transparent. These colors have a contrast of at least 3.5 on white, and on GitHub's dark background.
TEXT, OURS, THEIRS = "#737d87", "#2f81f7", "#737d87"
PANEL_WIDTH, LABEL_WIDTH, BAR_WIDTH, LINE_HEIGHT = 420, 150, 200, 21

PAGE = """<!-- bench/page.py writes this page. -->
# Performance

StreamIt beside Apache Kafka, NATS JetStream and Redis streams, with records of 1 KB. All servers and clients share one
machine. **StreamIt has its defaults, so it syncs each record to disk before it acknowledges it. The others, with their
defaults, do not.** So StreamIt is also measured with a **slow disk**, on which a library adds 2 ms to each sync.
Where the line below a table says so, it is the [cloud disk](#a-cloud-disk) instead. [Further down](#when-all-systems-sync),
the others sync too.

![Bar charts of the figures in the table below](performance.svg)

{table}

A star marks a figure whose rounds were **all** disturbed: the host stopped the CPUs, other programs ran,
Kafka was still compiling, or files had left the page cache. Do not rely on it for a comparison.

The two librdkafka columns compare **the servers**: the client and the protocol are the same. To compare **each system
with its fastest client**, take the better of its two columns. An empty cell was not measured.

libstreamit is StreamIt's C client, and librdkafka a C client for Kafka. p50, p95, p99 and p99.9 are percentiles of the
time until a write is acknowledged. The full results compare round by round, so their factors can differ from the
quotient of two cells.

{facts}

## CPU time and syncs

Each system has one node. At a fixed rate, franz-go sends records with random keys to a group of four consumers, and the
topic has 100 partitions unless the row says otherwise. CPU time is that of the server's threads, without the kernel's
write-back. At full speed, a real client is the limit on these cores, so a small program also replays encoded requests.
The bare program has no network; it syncs after each batch, or after as many as the client has in flight.

{durable}
A star means that every round was disturbed. `bench/run.py build --rows durable --write` repeats this.

## Settings

- A figure in the table above is the median of three to seven rounds, including disturbed ones. The systems take turns.
  Kafka's start and failover are measured once.
- Producers have `acks=all`. One node has one partition. Three nodes have six partitions and `min.insync.replicas=2`.
  There is no TLS and no compression.
- StreamIt runs with the files in `etc/`. Kafka {kafka} has a heap of 1 GB. `bench/peers.py` changes its defaults only
  so that it accepts batches of 2 MiB, has small internal topics, and starts groups and deletes files at once. Redis has
  its log turned on, with the default `appendfsync everysec`. NATS stores in files.
- Before each measurement, Kafka gets the load until its compilers use less than 0.05 cores for each node,
  but at most for a minute for each node. Its CPU time excludes compilation.
- Batches hold up to 1 MB. Kafka's clients have `linger.ms=5` at full speed, 1 at a fixed rate, and 0 for single
  records. At a fixed rate on three nodes, librdkafka has at most five requests in flight, like the Java client.
- Latency counts from the time at which a record was scheduled, so a stalled server cannot slow the load down.

## What is unfair

- **To Kafka:** three JVMs and a client compete for the same cores. Expect Kafka to do much better on three machines.
  Its failover is mostly a session timeout of 9 s, which you can lower. StreamIt sees the closed connections of a killed
  process at once; it needs a timeout too when a machine fails.
- **To NATS and Redis:** they get a command for each record, over one connection, from a small client of ours. The
  others get batches. On some days, the whole machine stalls for over 10 ms during the loads of Redis. That makes its
  p99 several times longer.
- **To StreamIt:** it waits for the disk. Kafka and NATS leave the writing to the kernel, and these loads end before it
  starts. For the same behaviour, set [`flush.policy=onroll`](guides/tuning.md).
- **To slow disks:** the library only makes syncs slower. The cloud disk also has less bandwidth, and the peers are not
  measured on it unless they sync.
- **To all:** a load lasts a few seconds at most, and there is no real network. On a virtual machine, the host can stop
  the CPUs for milliseconds, and tail latencies then differ several times between rounds. Trust factors, not percents.

{applications}{lasting}{tools}{capacity}{queues}{interfaces}{services}## Repeat it

    make bench BENCH_ARGS='--rows figures'

This takes about twelve minutes and rewrites the first table. It also writes `build/RESULTS.md`, with the spread of the
rounds, the disturbed rounds and bare programs; `bench/results.json` keeps every round.
[bench/README.md](../bench/README.md) lists the benchmarks of other features. To measure your own cluster, see
`streamit bench --help`.
"""
APPLICATIONS_TEXT = """## Many partitions

Applications have keys, many partitions and small batches. Here four producers send 5,000 records/s of 200 B with random
keys and `acks=all`, and a group of four consumers reads them. Latency runs from the scheduled send until a consumer has
the record.

![Latency and CPU of StreamIt and Kafka with 1 to 10,000 partitions](partitions.svg)

The client is franz-go for both systems. It shares the cores with the servers, and its own work grows with the number of
partitions. With 10,000 partitions it needs most of two cores. Those bars show mostly its latency, and the servers get
fewer, larger requests. A star means that Kafka was still compiling, so a Kafka that has run longer does better. A
latency of seconds means that the cores were too few for the load, and says nothing about larger machines. A missing bar
was not measured. `bench/applications.py build --write` repeats this.
{measured}

"""
LASTING_TEXT = """## Loads that last

These loads run long enough for the disk to take part: 40 MB/s of records of 1 KB into 12 partitions, with `acks=all`
and a group that reads them. `tls` encrypts the connections of clients and replication. In `catch-up`, another consumer
also reads the topic from its start, from the disk.

{table}

Latency runs from the scheduled send until the group has the record. All nodes and the client share the cores and one
disk, so three nodes write 120 MB/s to it. Each load is one round. Do not rely on a disturbed one:
`build/RESULTS.md` shows what disturbed it.
`bench/applications.py build --lasting --write` repeats this.
{measured}

"""
LASTING_METRICS = {
    "seconds": "seconds",
    "rate": "MB/s",
    "p50": "p50, ms",
    "p99": "p99, ms",
    "cores": "servers, cores",
    "catch_up": "catch-up, MB/s",
    "compiler_cores": "Kafka's compilers, cores",
}
TOOLS_TEXT = """## Kafka's own tools

Both systems have one node, and get records of about {size} B with `acks=all`. A figure is the median of the undisturbed
rounds. A star means that there were none.

{table}

{measured}
`bench/run.py build --rows kafka-tools --write` repeats this. To do it by hand, create the topic `{topic}` with
{partitions} partitions, and run these commands until Kafka is warm. The first writes the input files. The benchmark also
keeps the tools' JVM warm, so send more records to get the same figures.

    bench/kafka_tools.py .
{commands}

"""
CAPACITY_TEXT = """## Full speed and synced writes

At full speed, a real client is the limit on these cores. So a small program replays the same encoded requests to both
systems, with `acks=all`, over 24 connections to 96 partitions. One record at a time goes to one partition. StreamIt
always syncs. In the rows with "synced", Kafka does too: it has `flush.messages=1`.

{table}

A star means that every round was disturbed. `bench/run.py build --rows capacity --write` repeats this.
{measured}

"""
INTERFACES_TEXT = """## Each feature through each interface

Each row is the time of a whole job on one node, and its ratio to a peer, a bare program or another interface. **Below
1, StreamIt is faster.** A second ratio is that of the slow disk. A figure is the median of 3 rounds.

| input | records of 330 B of JSON, in 12 partitions | documents of 500 KB | existing topics, groups, schemas, retained messages | new topics | transactions |
| --- | --- | --- | --- | --- | --- |
| small | 100 | 1 | 10 | 1 | 1 |
| large | 200,000 | 100 | 1,000 | 50 | 100 |

{table}

- Kafka's protocol has the same client on both servers: kcat, librdkafka's admin client, or Java for the queue. The
  other interfaces stand beside those on Kafka. gRPC's records are random bytes from `streamit bench`, beside the same
  load with librdkafka. HTTP, MQTT, gRPC's admin calls and the requests of the console's page come from Python, and
  subscriptions from `mosquitto_sub`.
- The start of a program counts, and is most of a small job. Kafka's admin client is already connected.
- The bare server and Mosquitto store nothing. Kafka gets only one round to warm up. It starts a new group at once
  here, and after 3 s by default; StreamIt waits its default time.
- The command and the console also show the sizes of topics and the lag of groups, which Kafka's lists lack.

`bench/interfaces.py --write` repeats this.
{measured}

"""
QUEUES_TEXT = """## Queues

[Queue groups](guides/queues.md) beside Kafka's share groups, with records of 100 B in one partition and the same
client.

{table}

A star means that Kafka was still compiling its code. `bench/queues.py build --write` repeats this. Measured on
{when:.10}, at commit {commit}.

"""
# The entries of report.py that the page shows: title, script, and what all its loads have in common. RESULTS.md has all.
SERVICES = {
    "race": (
        "When all systems sync",
        "race.py",
        "Here each system makes the same promise: Kafka has `flush.messages=1`, NATS `sync_interval: always`, and Redis\n"
        "`appendfsync always`. Each has one node, and gets records of 1 KB. StreamIt and Kafka get replayed requests with\n"
        "batches of 16 KB over three connections with four partitions each, and with batches of 1 MB over one or eight\n"
        "connections with one partition each. NATS and Redis get a command for each record of one stream, over one or 32\n"
        "connections, each from a process on the same cores. A figure is a median of 3 rounds; the time of a single record is\n"
        "a mean within its round. The peers are Kafka 4.4, NATS 2.15 and Redis 7.0.",
    ),
    "disks": (
        "A cloud disk",
        "disks.py",
        "One node writes to a simulated volume with a latency of 1 ms, 125 MB/s and 3,000 IOPS. A load names its batch\n"
        "size, and the batches in flight for each partition. A figure is a median of 3 rounds.",
    ),
    "http": (
        "Records over HTTP",
        "http_posts.py",
        "wrk posts single records of 100 B. The bare server stores nothing. A figure is a median of 3 rounds.",
    ),
    "records": (
        "Records as JSON",
        "records.py --beside OLD",
        "The topic has one partition. The time is the CPU time of the client, whose output is discarded. OLD is 0.6.0.",
    ),
    "console": (
        "The console's search",
        "console_search.py --beside OLD",
        "One partition has orders of 200 B as Avro. The search's times are those of the clock. OLD is 0.6.0.",
    ),
    "mqtt": (
        "MQTT",
        "mqtt.py",
        "Messages have 100 B, QoS 1 and no subscriber, so only StreamIt stores them. A figure is a median of 3 rounds.",
    ),
    "mqtt_fleet": (
        "MQTT for a fleet",
        "mqtt_fleet.py",
        "Messages have 100 B and QoS 1, and devices have sessions. StreamIt syncs each message; Mosquitto stores none.",
    ),
}
SERVICE_TEXT = """## {title}

{settings}

{table}

`bench/{script} --write` repeats this.
{measured}

"""


def medians(results, group, metric):
    """{player: median}, for the players that were measured."""
    rounds = results.get(group, {}).get("rounds", [])
    return {
        player: table.median(rounds, f"{player}.{metric}")
        for player in PLAYERS
        if any(f"{player}.{metric}" in r for r in rounds)
    }


def cells(results, group, metric):
    """{player: its median as a text}. A star marks a figure that has no undisturbed round."""

    def star(player):
        rounds = [r for r in results[group]["rounds"] if f"{player}.{metric}" in r]
        return "*" if all(table.disturbed(r, player) for r in rounds) else ""

    return {player: table.number(value) + star(player) for player, value in medians(results, group, metric).items()}


def panel(title, unit, values, texts, names):
    """The elements of one bar chart. Its scale is linear and starts at zero."""
    better = "more" if unit == "MB/s" else "less"
    out = [
        f'<text y="14" font-weight="bold">{html.escape(title)}, {unit} <tspan font-weight="normal">({better} is better)</tspan></text>'
    ]
    for i, (player, value) in enumerate(values.items()):
        y, width = 26 + i * LINE_HEIGHT, max(1, value / max(values.values()) * BAR_WIDTH)
        color = OURS if names[player].startswith(("StreamIt", "slow disk")) else THEIRS
        out += [
            f'<text x="{LABEL_WIDTH - 8}" y="{y + 12}" text-anchor="end">{names[player]}</text>',
            f'<rect x="{LABEL_WIDTH}" y="{y}" width="{width:.1f}" height="15" fill="{color}"/>',
            f'<text x="{LABEL_WIDTH + width + 6:.1f}" y="{y + 12}">{texts[player]}</text>',
        ]
    return out


def svg(title, panels, note):
    """Two panels in each line."""
    out, top = [], 4
    for pair in zip(panels[::2], panels[1::2]):
        for column, one in enumerate(pair):
            out += [f'<g transform="translate({column * PANEL_WIDTH} {top})">', *panel(*one), "</g>"]
        top += 44 + LINE_HEIGHT * max(len(one[2]) for one in pair)
    out.append(f'<text y="{top}">{note}</text>')
    top += 8
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{2 * PANEL_WIDTH}" height="{top}" viewBox="0 0 {2 * PANEL_WIDTH} {top}" '
        f'font-family="sans-serif" font-size="13" fill="{TEXT}">'
    )
    return "\n".join([head, f"<title>{title}</title>", *out, "</svg>"]) + "\n"


def chart(results):
    panels = [
        (
            title,
            unit,
            medians(results, group, metric),
            cells(results, group, metric),
            {**PLAYERS, **(WITHOUT_CLIENT if group == "start" else {})},
        )
        for title, unit, group, metric, shown in LINES
        if shown
    ]
    return svg("StreamIt beside Kafka, NATS and Redis", panels, "* The machine disturbed every round of this figure.")


def applications_chart(rows):
    panels = []
    for nodes, where in ((1, "One node"), (3, "Three nodes")):
        for title, unit, metric in (("p50", "ms", "p50"), ("CPU", "cores", "cores")):
            bars = {
                f"{name}, {count:,}": rounds
                for count in (1, 100, 1000, 10000)
                for name in ("StreamIt", "Kafka")
                if (rounds := rows.get(f"{nodes}x{count}", {}).get(name.lower()))
            }
            values = {bar: table.median(rounds, metric) for bar, rounds in bars.items()}
            texts = {
                bar: table.number(values[bar])
                + ("*" if table.median(rounds, "compiler_cores") > table.DISTURBED["compiler_cores"] else "")
                for bar, rounds in bars.items()
            }
            panels.append((f"{where}: {title}", unit, values, texts, {bar: bar for bar in bars}))
    return svg(
        "StreamIt beside Kafka with many partitions",
        panels,
        "Each label has the number of partitions. * Kafka was still compiling its code.",
    )


def queues_text(rows, facts):
    def cell(row, system, metric):
        rounds = [r for r in rows.get(row, []) if f"{system}.{metric}" in r]
        star = "\\*" if any(table.disturbed(r, system) for r in rounds) else ""
        return table.number(table.median(rounds, f"{system}.{metric}")) + star if rounds else ""

    lines = [[title, cell(row, "streamit", metric), cell(row, "kafka", metric)] for title, row, metric in QUEUE_LINES]
    return QUEUES_TEXT.format(table=table.markdown(lines, ["", "StreamIt", "Kafka"]), **facts)


def measured(facts_by_row):
    """When, at which commit and where the rows of a table were measured. Rows that differ from most are named."""
    runs = {}
    for row, facts in facts_by_row.items():
        run = "on {when:.10}, at commit {commit} ({machine})".format(**facts)
        run += ". The slow disk was the cloud disk." if facts.get("slow disk") == "cloud" else "."
        runs.setdefault(run, []).append(f'"{row}"')
    if not runs:
        return "Not measured yet."

    usual = max(runs, key=lambda run: len(runs[run]))
    exceptions = [f"{', '.join(rows)}: measured {run}" for run, rows in runs.items() if run != usual]
    return "\n".join([*exceptions, f"The rest was measured {usual}" if exceptions else f"Measured {usual}"])


def lasting_table(rows, metrics):
    """The lines and the head of a table, from {load: {system: values}}."""
    lines = [
        [
            load,
            system,
            *(table.number(values[metric]) if metric in values else "" for metric in metrics),
            "yes" if table.exceeds_limits(values) else "no",
        ]
        for load, systems in sorted(rows.items())
        for system, values in systems.items()
    ]
    return lines, ["load", "system", *metrics.values(), "disturbed"]


def lasting_text(facts, rows):
    return LASTING_TEXT.format(table=table.markdown(*lasting_table(rows, LASTING_METRICS)), measured=measured(facts))


def tools_text(results):
    """Empty until both systems have been measured."""
    lines, facts = [], {}
    for group in kafka_tools.GROUPS:
        for row in group.rows:
            names = [f"{player}.{row.name.partition('.')[2]}" for player in kafka_tools.PLAYERS]
            rounds = [r for r in results.get(group.name, {}).get("rounds", []) if all(name in r for name in names)]
            if not rounds:
                continue

            quiet = [r for r in rounds if not any(table.disturbed(r, player) for player in kafka_tools.PLAYERS)]
            figures = [table.number(table.median(quiet or rounds, name)) + ("" if quiet else "\\*") for name in names]
            lines.append([f"{row.title}, {row.unit}", *figures, f"{len(rounds) - len(quiet)} of {len(rounds)}"])
            facts[row.title] = results[group.name]["facts"]

    if not lines:
        return ""
    return TOOLS_TEXT.format(
        table=table.markdown(lines, ["", "StreamIt", "slow disk", "Kafka", "disturbed rounds"]),
        measured=measured(facts),
        size=kafka_tools.RECORD_BYTES,
        topic=kafka_tools.TOPIC,
        partitions=kafka_tools.PARTITIONS,
        commands="\n".join(f"    {command.shell_line()}" for command in kafka_tools.COMMANDS),
    )


def capacity_text(results):
    """Empty until both systems have been measured."""
    lines, facts = [], {}
    for group in capacity.GROUPS:
        rates, cpu = cells(results, group.name, "rate"), cells(results, group.name, "cpu_us")
        if len(rates) == len(capacity.PLAYERS):
            texts = [each[player].replace("*", "\\*") for each in (rates, cpu) for player in capacity.PLAYERS]
            lines.append([group.rows[0].title, *texts])
            facts[group.rows[0].title] = results[group.name]["facts"]

    head = ["", "StreamIt, records/s", "Kafka", "StreamIt, CPU per record, us", "Kafka"]
    return CAPACITY_TEXT.format(table=table.markdown(lines, head), measured=measured(facts)) if lines else ""


def durable_text(results):
    """The figures of this build. Those of another build are only in results.json."""
    lines, facts = [], {}
    for group in (group for group in durable.GROUPS if group.name in results):
        rounds = results[group.name]["rounds"]
        for row in group.rows:
            measured_limits = [limit for limit in row.limits if any(limit.name in r for r in rounds)]
            for limit in (limit for limit in measured_limits if limit.text != durable.OTHER_BUILD):
                _, beside, ratio, disturbed = table.compare(row, limit, rounds, {})
                star = "\\*" if len(disturbed.split()) == len(rounds) else ""
                own = f"{table.number(table.median(rounds, row.name))} {row.unit}"
                lines.append([row.title, own, f"{limit.text}: {beside}", ratio + star])
                facts[group.name] = results[group.name]["facts"]

    text = table.markdown(lines, ["", "StreamIt", "beside", "ratio"]) + "\n\n" if lines else ""
    return text + measured(facts)


def interfaces_table(rows):
    """The lines and the head of a table, from the rows of interfaces.py."""

    def cells(figures):
        slow = f" / {table.number(figures['slow_ratio'])}" if "slow_ratio" in figures else ""
        return [table.number(figures["ours_ms"]), table.number(figures["ours_ratio"]) + slow]

    lines, features = [], list(dict.fromkeys(row["feature"] for row in rows))
    for feature in features:
        for i, row in enumerate(row for row in rows if row["feature"] == feature):
            names = ["" if i else feature, row["interface"], row["beside"]]
            lines.append([*names, *cells(row["small"]), *cells(row["large"])])
    return lines, ["feature", "interface", "beside", "small, ms", "ratio", "large, ms", "ratio"]


def interfaces_text(facts, rows):
    return INTERFACES_TEXT.format(table=table.markdown(*interfaces_table(rows)), measured=measured(facts))


def report_table(entry):
    """The lines and the head of a table, from an entry of report.py."""
    lines = [
        ["" if i else part["settings"], figure, f"{table.number(value)} {unit}".rstrip()]
        for part in entry["rows"].values()
        for i, (figure, value, unit) in enumerate(part["figures"])
    ]
    return lines, ["load", "figure", "value"]


def services_text(results):
    return "".join(
        SERVICE_TEXT.format(
            title=title,
            settings=settings,
            table=table.markdown(*report_table(results[name])),
            script=script,
            measured=measured(results[name]["facts"]),
        )
        for name, (title, script, settings) in SERVICES.items()
        if name in results
    )


def text(results):
    lines = []
    for title, unit, group, metric, _ in LINES:
        texts = cells(results, group, metric)
        lines.append([f"{title}, {unit}", *(texts.get(player, "").replace("*", "\\*") for player in PLAYERS)])

    applications = results.get(APPLICATIONS)
    page = PAGE.format(
        table=table.markdown(lines, ["", *PLAYERS.values()]),
        facts=measured({title: results[group]["facts"] for title, _, group, _, _ in LINES if group in results}),
        kafka=kafka_java.VERSION,
        durable=durable_text(results),
        applications=APPLICATIONS_TEXT.format(measured=measured(applications["facts"])) if applications else "",
        lasting=lasting_text(**results[LASTING]) if LASTING in results else "",
        tools=tools_text(results),
        capacity=capacity_text(results),
        queues=queues_text(**results[QUEUES]) if QUEUES in results else "",
        interfaces=interfaces_text(**results[INTERFACES]) if INTERFACES in results else "",
        services=services_text(results),
    )

    # The run of most tables is named once, at the end.
    runs = re.findall(r"^Measured .*\n", page, re.M)
    if not runs:
        return page
    usual = statistics.mode(runs)
    page = re.sub(r"\n{3,}", "\n\n", page.replace(usual, "")).rstrip()
    return f"{page}\n\nWhere no other run is named, the tables were m{usual[1:]}"


def write(results):
    files = {"PERFORMANCE.md": text(results), "performance.svg": chart(results)}
    if APPLICATIONS in results:
        files["partitions.svg"] = applications_chart(results[APPLICATIONS]["rows"])
    for name, content in files.items():
        with open(os.path.join(measure.ROOT, "docs", name), "w", encoding="utf-8") as file:
            file.write(content)
