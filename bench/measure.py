"""What every benchmark here needs of the machine: processes that end, their CPU and memory, the noise of others."""

import collections
import contextlib
import dataclasses
import glob
import json
import os
import platform
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time

HERE = os.path.dirname(os.path.abspath(__file__))
ROOT = os.path.dirname(HERE)
sys.path.insert(0, os.path.join(ROOT, "tests", "lib"))
import harness  # needs the path above, and STREAMIT_BUILD
import table

MIB = 1 << 20
TICKS = os.sysconf("SC_CLK_TCK")
CORES = os.cpu_count()
PRIORITY = -15
PF_KTHREAD = 0x200000  # in the flags of /proc/PID/stat
RUN_S = 90  # of any one process
RESULTS_HEAD = """# Results of the benchmarks

docs/PERFORMANCE.md is the short version, and bench/README.md describes the columns. 1 KB is 1,024 bytes; 1 MB/s is a
million bytes per second. StreamIt has its defaults, so it syncs a record before it acknowledges it.
"""


class Failure(Exception):
    """The benchmark cannot go on; the text says why."""


class Skipped(Exception):
    """Something optional is not there; the text says what, and why that is."""


# ---- processes


@dataclasses.dataclass(frozen=True)
class Workplace:
    folder: str
    mounts: contextlib.ExitStack
    slow_disks: dict[int, str | None]  # the mounted cloud disks, by their number of nodes; None: it has failed


workplaces: list[Workplace] = []  # that of the current run


@contextlib.contextmanager
def workplace(parent=None):
    """Gives the folder of a run, whose programs may open many files. However the run ends, they end too, and the folder
    is removed."""
    for stop in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda which, _: sys.exit(128 + which))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

    with tempfile.TemporaryDirectory(prefix="streamit-bench-", dir=parent) as folder:
        try:
            with contextlib.ExitStack() as mounts:
                workplaces.append(Workplace(folder, mounts, {}))
                yield folder
        finally:
            workplaces.pop()
            harness._kill_all()


def finish(process, args, limit_s=RUN_S):
    """Wait for a program's end. Returns its standard output; its failure is ours."""
    try:
        out, err = process.communicate(timeout=limit_s)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()
        raise Failure(f"no end within {limit_s} s: {' '.join(map(str, args))[:300]}") from None
    finally:
        harness._running.pop(process.pid, None)
    if process.returncode != 0:
        raise Failure(
            f"{' '.join(map(str, args))[:300]}: exit {process.returncode}: {err.decode(errors='replace').strip()}"
        )
    return out


def run(args, limit_s=RUN_S):
    """Run a program to its end. Returns its standard output."""
    process = harness.spawn(args, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    return finish(process, args, limit_s)


def run_json(args, limit_s=RUN_S):
    """The last line of a program's output, as an object."""
    return json.loads(run(args, limit_s).splitlines()[-1])


def summary(result):
    """The summary of a client, if none of its records failed."""
    if result.get("errors"):
        raise Failure(f"{result['errors']} records failed")
    return result


@contextlib.contextmanager
def background(commands):
    """Run clients during the block, then wait for their end. Gives a list that holds their summaries after that."""
    processes, results = [
        harness.spawn(args, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        for args in commands
    ], []
    try:
        yield results
        results += [
            summary(json.loads(finish(process, args).splitlines()[-1])) for process, args in zip(processes, commands)
        ]
    finally:
        for process in processes:
            end(process)


@contextlib.contextmanager
def conversation(args, env=None):
    """Gives the process of a program for `ask`. After the block, its input ends, and it must end without an error."""
    process = harness.spawn(args, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    try:
        yield process
        finish(process, args)
    finally:
        end(process)
        for pipe in process.stdin, process.stdout, process.stderr:
            pipe.close()


def next_line(process):
    """The next line of a program's output, as an object."""
    line = process.stdout.readline()
    if not line:
        raise Failure(f"the client ended: {process.stderr.read().decode().strip()}")
    return json.loads(line)


def ask(process, command=""):
    """Send a line to a program, and return its answer."""
    os.write(process.stdin.fileno(), f"{command}\n".encode())
    return next_line(process)


def program(name):
    return os.path.join(harness.BUILD, "bench", name)


def raw(name, *args):
    """One of the limit programs."""
    return run_json([program(name), *args])


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def wait_port(port, process, limit_s=10):
    """Seconds until something accepts on the port."""
    begin = time.monotonic()
    while time.monotonic() < begin + limit_s:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return time.monotonic() - begin
        if process.poll() is not None:
            raise Skipped(f"it ended with {process.returncode}")
        time.sleep(0.0005)
    raise Skipped(f"it does not listen within {limit_s} s")


def end(process):
    """Stop a program of ours, and wait for it."""
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
    harness._running.pop(process.pid, None)


# ---- CPU, memory, disk


def cpu_s(pid):
    """CPU seconds of a process so far, all threads, in nanosecond steps where the kernel has them."""
    total = 0
    try:
        for task in os.listdir(f"/proc/{pid}/task"):
            with open(f"/proc/{pid}/task/{task}/schedstat", encoding="ascii") as file:
                total += int(file.read().split()[0])
        return total / 1e9
    except OSError:
        with open(f"/proc/{pid}/stat", encoding="ascii") as file:
            fields = file.read().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / TICKS


def memory_mb(pid, key):
    """A line of /proc/PID/status."""
    return int(field(f"/proc/{pid}/status", key + ":").split()[0]) * 1024 / 1e6


def anonymous_mb(pid):
    """RssAnon: memory that no file stands behind."""
    return memory_mb(pid, "RssAnon")


def idle_cpu_pct(pid, seconds):
    """Percent of one core that a process uses over a time."""
    begin, before = time.monotonic(), cpu_s(pid)
    time.sleep(seconds)
    return (cpu_s(pid) - before) / (time.monotonic() - begin) * 100


def allocated(folder):
    """Bytes that the files of a folder take on the disk, whatever their length is."""
    total = 0
    for where, _, files in os.walk(folder):
        total += sum(os.lstat(os.path.join(where, name)).st_blocks * 512 for name in files)
    return total


def need_disk(folder, wanted):
    """Refuse before anything is written, rather than fill the disk."""
    free = shutil.disk_usage(folder).free
    if free < wanted:
        raise Failure(
            f"{folder} has {free / 1e9:.1f} GB free, and this needs {wanted / 1e9:.1f} GB: choose rows, or a folder "
            "with --dir"
        )


def busy_s():
    """CPU seconds that the whole machine has worked, and those that the hypervisor took."""
    with open("/proc/stat", encoding="ascii") as file:
        fields = [int(n) for n in file.readline().split()[1:9]]
    return (fields[0] + fields[1] + fields[2] + fields[5] + fields[6]) / TICKS, fields[7] / TICKS


def other_programs_s():
    """CPU seconds so far of all visible processes, except this one and its descendants.

    A process that has ended counts in its parent. Kernel threads do not count, because they write the servers' files.
    """
    ticks, children = {}, collections.defaultdict(list)
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):  # the process has ended
            fields = harness.read(f"/proc/{pid}/stat").rpartition(b")")[2].split()
            if not int(fields[6]) & PF_KTHREAD:
                ticks[pid] = sum(map(int, fields[11:15]))
                children[int(fields[1])].append(pid)

    def tree_ticks(pid):
        return ticks[pid] + sum(map(tree_ticks, children[pid]))

    return (sum(ticks.values()) - tree_ticks(os.getpid())) / TICKS


def disk_mb():
    """MB that all disks have read and written so far. Loop devices and the like have no `device`."""
    stats = [
        harness.read(os.path.join(os.path.dirname(device), "stat")).split()
        for device in glob.glob("/sys/block/*/device")
    ]
    return [sum(int(fields[i]) for fields in stats) * 512 / 1e6 for i in (2, 6)]


@contextlib.contextmanager
def watch():
    """Gives a dict that holds, after the block, what the machine did meanwhile: see table.MACHINE."""
    sleeper, seen = (
        harness.spawn([program("raw_sleep")], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE),
        {},
    )
    others = other_programs_s()
    stolen, (read, written), begin = busy_s()[1], disk_mb(), time.monotonic()
    try:
        yield seen
    finally:
        late = json.loads(finish(sleeper, ["raw_sleep"]))
    seen.update(
        steal_pct=(busy_s()[1] - stolen) / (time.monotonic() - begin) / CORES * 100,
        other_cores=max(0, other_programs_s() - others) / (time.monotonic() - begin),
        late_pct=late["late_pct"],
        late_max_ms=late["late_max_ms"],
        read_mb=disk_mb()[0] - read,
        written_mb=disk_mb()[1] - written,
    )


def cache(files):
    """Bring files into the page cache. Returns the percentage that mincore finds there."""
    for _ in range(3):
        if (cached := raw("raw_disk", "cached", *files)["cached_pct"]) >= 99.9:
            break
        subprocess.run(["cat", *files], stdout=subprocess.DEVNULL, check=True)
    return cached


def own_s():
    """CPU seconds of this program and all that it has waited for."""
    return sum(os.times()[:4])


def others_share(before, spent_s, elapsed_s):
    """How much of the machine others used meanwhile, and how much the hypervisor took, in percent."""
    busy, stolen = (after - first for after, first in zip(busy_s(), before))
    whole = elapsed_s * CORES / 100
    return max(0.0, busy - spent_s) / whole, stolen / whole


def go_first():
    """Take precedence over whatever else runs here. The scheduler weighs sessions first, then processes, hence both."""
    try:
        os.setpriority(os.PRIO_PROCESS, 0, PRIORITY)
        if os.path.exists("/proc/self/autogroup"):
            with open("/proc/self/autogroup", "w", encoding="ascii") as file:
                file.write(str(PRIORITY))
    except PermissionError:
        sys.exit("bench: --priority is for root")


# ---- what was measured, and where


def commit():
    """The commit from which the daemon was built, which may be older than that of these scripts."""

    def git(*args):
        return (
            subprocess.run(["git", "-C", ROOT, *args], capture_output=True, text=True, check=False).stdout.strip()
            if shutil.which("git")
            else ""
        )

    changed = git(
        "status", "--porcelain", "-uno", "--", ":!*.md", ":!docs", ":!bench/results.json"
    )  # not by a run before this one
    built = re.search(r"commit (\w+)", run([harness.DAEMON, "--version"]).decode())
    return (built[1] if built else "unknown") + (", with local changes" if changed else "")


def field(path, key):
    with open(path, encoding="utf-8", errors="replace") as file:
        for line in file:
            if line.startswith(key):
                return line.partition(":")[2].strip()
    return "unknown"


def file_system(folder):
    out = subprocess.run(["stat", "-f", "-c", "%T", folder], capture_output=True, text=True, check=False).stdout.strip()
    return out or "unknown"


def machine(folder):
    memory_gb = int(field("/proc/meminfo", "MemTotal").split()[0]) * 1024 / 1e9
    virtual = "hypervisor" in field("/proc/cpuinfo", "flags").split()
    return [
        (
            "machine",
            f"{CORES} cores, {field('/proc/cpuinfo', 'model name')}, {memory_gb:.0f} GB, "
            f"{'virtual' if virtual else 'bare metal'}",
        ),
        ("kernel", f"{platform.system()} {platform.release()}"),
        ("file system", file_system(folder)),
        ("slow disk", "cloud" if any(any(each.slow_disks.values()) for each in workplaces) else "library"),
        ("commit", commit()),
        ("when", time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())),
    ]


def write_section(new):
    """Into RESULTS.md of the build folder, between its marks."""
    path = os.path.join(harness.BUILD, "RESULTS.md")
    text = harness.read(path).decode() if os.path.exists(path) else RESULTS_HEAD
    with open(path, "w", encoding="utf-8") as file:
        file.write(table.put(text, new))


# ---- histograms as `streamit bench --histogram` keeps them


def percentile_ms(histogram, q):
    """What the fraction q of all values does not pass, at most 1/64 too high."""
    seen = 0
    for _, high, count in histogram["buckets"]:
        seen += count
        if seen >= q * histogram["count"]:
            return min(high, histogram["max"]) / 1000
    return 0.0
