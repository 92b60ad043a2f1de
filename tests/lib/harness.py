"""Real daemons and the real command line for the integration tests.

    class Roundtrip(harness.TestCase):
        def test_it(self):
            node = self.node()
            node.start()
            self.cli(node, "topic", "create", "t")
            harness.until("the topic is counted", lambda: node.metric("streamit_topics") == 1)
            node.kill()

Every daemon gets a data folder and ports of its own, so tests run in parallel and beside a daemon of the user. A daemon
dies with the test, even when the test itself is killed; teardown checks that no process or file has stayed.

Environment: STREAMIT_BUILD (the build folder), STREAMIT_KEEP=1 (keep data folders and logs of every test; "failed": of
those that failed), STREAMIT_SEED (repeat the random choices of a run), STREAMIT_TEST_FULL=1 (the long versions),
STREAMIT_SANITIZED (1 or 0; default: from the CMake cache of the build).
"""

import atexit
import itertools
import json
import os
import pty
import random
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import urllib.error
import urllib.request

import cli_choice

# The developer's own profiles must not reach a test.
os.environ["STREAMIT_PROFILES_FILE"] = os.devnull
os.environ.pop("STREAMIT_PROFILE", None)

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
BUILD = os.path.abspath(os.environ.get("STREAMIT_BUILD") or os.path.join(ROOT, "build"))
DAEMON = os.path.join(BUILD, "bin", "streamitd")
CLI = os.path.join(BUILD, "bin", "streamit")
# The build with fault points: this one if it was configured so, else the folder beside it that `make build-faults`
# builds.
FAULT_BUILD = os.path.abspath(os.environ.get("STREAMIT_FAULT_BUILD") or BUILD + "-faults")
FAULT_DAEMON = os.path.join(FAULT_BUILD, "bin", "streamitd")
CONFIG = os.path.join(ROOT, "etc", "standalone.cfg")
FULL = os.environ.get("STREAMIT_TEST_FULL") == "1"
OBEY_MODES = (
    ["setpriv", "--bounding-set=-dac_override"] if os.geteuid() == 0 else []
)  # a prefix: root then cannot write everywhere
PIPE_BYTES = 16 * os.sysconf("SC_PAGESIZE")  # the capacity of a pipe; see pipe(7)
COMPLAINT = re.compile(rb"Sanitizer|runtime error:|assertion failed|STI_ASSERT")


def _sanitized():
    if "STREAMIT_SANITIZED" in os.environ:
        return os.environ["STREAMIT_SANITIZED"] == "1"
    try:
        with open(os.path.join(BUILD, "CMakeCache.txt"), encoding="utf-8") as file:
            return bool(re.search(r"^STREAMIT_(\w+SAN|COVERAGE):BOOL=(ON|TRUE|YES|1)$", file.read(), re.M | re.I))
    except FileNotFoundError:
        return False


SANITIZED = _sanitized()
WAIT_S = 240 if SANITIZED else 120  # a wait that takes this long is a hang
# A timeout that a test lets expire, and that must not expire in the steps before, even on an overloaded machine.
EXPIRY_MS = 8000 if SANITIZED else 3000

os.umask(0o022)  # tests copy and build plugins, and a node refuses those that the group may write to

_running = {}


def _kill_all():
    for process in list(_running.values()):
        if process.poll() is None:
            process.kill()
            process.wait()


atexit.register(_kill_all)


def seed():
    """The seed of this run; printed, so that a failure can be repeated."""
    value = int(os.environ.get("STREAMIT_SEED") or random.SystemRandom().randrange(1 << 32))
    print(f"STREAMIT_SEED={value}", file=sys.stderr, flush=True)
    return value


def until(what, condition, timeout=WAIT_S):
    """Poll until condition() is true, and return its value. `what` is the text for a failure, or a function that
    returns the text.

    A poll may start a program. So the pause grows up to twice the time of a poll, and a test that waits leaves the
    cores to others."""
    begin = polled = time.monotonic()
    while not (value := condition()):
        now = time.monotonic()
        if now - begin > timeout:
            raise AssertionError(f"not within {timeout} s: {what() if callable(what) else what}")
        time.sleep(max(min(0.005 + (now - begin) / 10, 0.2), min(2 * (now - polled), (now - begin) / 2, 1)))
        polled = time.monotonic()
    return value


def reserve_port():
    """A port that no other test gets while this program runs. Connections to it are refused until a server with
    SO_REUSEADDR listens."""
    both = socket.has_dualstack_ipv6()
    holder = socket.socket(socket.AF_INET6 if both else socket.AF_INET)
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("", 0))
    port = holder.getsockname()[1]
    holder.detach()  # the socket stays bound
    return port


def has_ipv6():
    """True if ::1 exists. A container may have IPv6 sockets, but no IPv6 address."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def fixed_port():
    """The setting that keeps the gRPC port of a node across restarts."""
    return f"plugins.transport_grpc.port={reserve_port()}"


def has_kafka(config):
    """Does a configuration file, or one that it includes, have a Kafka listener? An option for it would otherwise add
    one."""
    text = read(config).decode(errors="replace") if os.path.isfile(config) else ""
    return bool(re.search(r"^[^#\n]*\btransport_kafka\s*[:=]", text, re.M)) or any(
        map(has_kafka, re.findall(r'^@include "(.*)"', text, re.M))
    )


def with_store(folder, config=CONFIG, plugin=None):
    """A copy of a configuration, in `folder`. Its object store is the group `plugin`, or else the folder `store`
    there."""
    store, path = os.path.join(folder, "store"), os.path.join(folder, f"store-{os.path.basename(config)}")
    os.makedirs(store, exist_ok=True)
    plugin = plugin or f'objects_folder: {{ path = "{store}"; }};'
    with open(path, "w", encoding="utf-8") as file:
        file.write(read(config).decode().replace("plugins: {", "plugins: { " + plugin, 1))
    return path


def with_plugins(folder, instances, config=CONFIG):
    """A copy of a configuration, in `folder`, that has further instances. Another call replaces the copy."""
    path = os.path.join(folder, f"plugins-{os.path.basename(config)}")
    with open(path, "w", encoding="utf-8") as file:
        file.write(read(config).decode().replace("plugins: {", "plugins: { " + instances, 1))
    return path


def can_mount():
    """May this machine give a test mounts of its own? Root may, but not in every container or chroot."""
    probe = ["unshare", "--mount", "--propagation", "private", "mount", "-t", "tmpfs", "streamit-test", "/mnt"]
    return os.geteuid() == 0 and subprocess.run(probe, stderr=subprocess.DEVNULL, check=False).returncode == 0


def own_mounts():
    """Does this program run in a mount namespace of its own? See main()."""
    return os.environ.get("STREAMIT_TEST_MOUNTS") == "own"


def read(path):
    """The bytes of a file."""
    with open(path, "rb") as file:
        return file.read()


def skip_if_left_out(log):
    """Skip the test if the daemon's log names a missing plugin that the build has left out. The gates leave none
    out."""
    names = re.findall(r"/(\w+)\.so: No such file", log)
    for line in read(os.path.join(BUILD, "left-out.txt")).decode().splitlines() if names else []:
        if line.split()[0] in names:
            raise unittest.SkipTest(line)


def spawn(args, **kwargs):
    """A process that dies with this one. setpriv asks for that and becomes the program; a preexec_fn would make Python
    fork for real, which gRPC's threads in this process do not always survive."""
    process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *(str(a) for a in args)], **kwargs)
    _running[process.pid] = process
    return process


class LogReader(threading.Thread):
    """Copies a daemon's stderr to a file, and gives each line to a function. The thread ends with the pipe."""

    def __init__(self, pipe, path, on_line):
        super().__init__(daemon=True)
        os.set_blocking(pipe.fileno(), False)
        self._pipe = pipe
        self._copy = open(path, "ab", buffering=0)
        self._on_line = on_line
        self._partial = b""
        self._lock = threading.Lock()

    def run(self):
        readable = select.poll()
        readable.register(self._pipe, select.POLLIN)
        while readable.poll() and self.catch_up():
            pass

        with self._lock:
            self._pipe.close()
            self._copy.close()
            if self._partial:
                self._on_line(self._partial)

    def catch_up(self):
        """Take what the daemon has written so far, on any thread. Returns False at the end of the pipe.

        A test that has received a response thus sees the lines that were logged before it, however late this thread
        runs."""
        with self._lock:
            try:
                data = b"" if self._pipe.closed else os.read(self._pipe.fileno(), PIPE_BYTES)
            except BlockingIOError:
                return True
            if not data:
                return False

            self._copy.write(data)
            *lines, self._partial = (self._partial + data).split(b"\n")
            for line in lines:
                self._on_line(line + b"\n")
            return True


class Node:
    """One daemon: may be started, killed and started again over the same data folder."""

    def __init__(self, folder, name="node", sets=(), config=CONFIG, ports=True):
        self.name = name
        self.config = config
        self.data_dir = os.path.join(folder, name)
        self.log_file = os.path.join(folder, f"{name}.log")
        self.sets = list(sets)
        self.ports = ports
        self.kafka_options = {"port": 0}
        self.prefix = []  # what stands before the daemon's own command line
        self.daemon = DAEMON
        self.process = None
        self.listeners = {}
        self.ready_event = {}
        self.starts = 0
        self.first_line = 0  # where the log of the latest process begins, for `since`
        self._lines = []
        self._ready = threading.Event()
        self._reader = None

    def args(self):
        sets = [f"node.data_dir={self.data_dir}"]
        if self.ports:
            sets += ["plugins.transport_grpc.port=0", "plugins.metrics_prom.port=0"]
        if has_kafka(self.config):
            sets += [f"plugins.transport_kafka.{key}={value}" for key, value in self.kafka_options.items()]
        out = [*self.prefix, self.daemon, "--config", self.config]
        for item in sets + self.sets:
            out += ["--set", item]
        return out

    def start(self, wait=True):
        assert self.process is None, "it runs already"
        self._ready.clear()
        self.listeners = {}
        self.starts += 1
        self.first_line = len(self._lines)
        self.process = spawn(self.args(), stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        self._reader = LogReader(self.process.stderr, self.log_file, self._add_line)
        self._reader.start()
        if wait:
            self.wait_ready()
        return self

    def _add_line(self, line):
        self._lines.append(line)
        if b'"event":"ready"' in line.replace(b": ", b":"):
            self.ready_event = json.loads(line)
            self.listeners = dict(self.ready_event["listeners"])
            self._ready.set()

    def _lines_from(self, first):
        """A copy of the log, up to the last line that the daemon has written."""
        if self._reader:
            self._reader.catch_up()
        return self._lines[first:]

    def wait_started(self):
        """Wait until the daemon is ready or has ended. Returns True if it became ready."""
        until(
            lambda: f"{self.name} is ready:\n{self.log_text()}",
            lambda: self._ready.wait(0.2) or not self._reader.is_alive(),
        )
        return self._ready.is_set()

    def wait_ready(self):
        if not self.wait_started():
            skip_if_left_out(self.log_text())
            raise AssertionError(
                f"{self.name} ended with {self.process.wait(WAIT_S)} before it was ready:\n{self.log_text()}"
            )

    @property
    def server(self):
        """HOST:PORT of the gRPC listener."""
        return self._address("transport_grpc")

    @property
    def kafka(self):
        """HOST:PORT of the Kafka listener."""
        return self._address("transport_kafka")

    @property
    def http(self):
        return self._address("metrics_prom")

    def _address(self, instance):
        host, _, port = self.listeners[instance].split(",")[0].rpartition(":")
        return f"{'127.0.0.1' if host in ('', '0.0.0.0', '[::]', '*') else host}:{port}"

    def _ended(self):
        status = self.process.wait()
        self._reader.join(WAIT_S)
        _running.pop(self.process.pid, None)
        self.process = None
        return 0 if self._leak_check_died() else status

    def _leak_check_died(self):
        """Did the leak check itself crash, behind an orderly end? Its tracer may, where it meets a thread of a library
        that is just ending; that says nothing of the daemon, so its lines leave the log."""
        last = [i for i, line in enumerate(self._lines) if b'"event":"stopped"' in line][-1:]
        rest = self._lines[last[0] + 1 :] if last else []
        if not any(b"LeakSanitizer has encountered a fatal error" in line for line in rest):
            return False
        if not all(line.startswith((b"Tracer caught", b"==")) or not line.strip() for line in rest):
            return False
        del self._lines[last[0] + 1 :]
        return True

    def kill(self):
        """kill -9: what a crash of the process is."""
        self.process.kill()
        return self._ended()

    def stop(self, timeout=WAIT_S, how=signal.SIGTERM):
        """Ask it to stop. Returns the exit status."""
        self.process.send_signal(how)
        try:
            self.process.wait(timeout)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self._ended()
            raise AssertionError(f"{self.name} did not stop within {timeout} s:\n{self.log_text()}") from None
        return self._ended()

    def pause(self):
        """The process stands still, and its connections stay open."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(
            os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT
        )  # threads run on until each has got the signal

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def restart(self):
        self.stop()
        return self.start()

    def log_text(self):
        return b"".join(self._lines_from(-200)).decode(errors="replace")

    def forget_log(self):
        """Free the memory of the log lines so far. The log file keeps them."""
        self._lines.clear()
        self.first_line = 0

    def complaints(self):
        """What a sanitizer, or an assertion that failed, has written among the log lines."""
        return [line.decode(errors="replace") for line in self._lines if COMPLAINT.search(line)]

    def first_complaint(self):
        """The first complaint with the lines after it, which hold the stacks; "" if there is none. The end of a log may
        lack them."""
        lines = itertools.dropwhile(lambda line: not COMPLAINT.search(line), self._lines)
        return b"".join(itertools.islice(lines, 30)).decode(errors="replace")

    def logs(self):
        """The log as objects. A line that is no JSON object is an error of the daemon, so it fails here."""
        return [json.loads(line) for line in self._lines_from(0)]

    def events(self, event, since=0, **fields):
        """The log lines with this event and these fields, from line number `since` on."""
        lines = [json.loads(line) for line in self._lines_from(since) if event.encode() in line]
        return [line for line in lines if {"event": event, **fields}.items() <= line.items()]

    def wait_log(self, event, since=0, **fields):
        """Wait for such a log line, and return the first one."""
        return until(
            lambda: f"event {event} {fields or ''}:\n{self.log_text()}", lambda: self.events(event, since, **fields)
        )[0]

    https = None  # an ssl.SSLContext, if the HTTP port requires TLS

    def get(self, path):
        """Status and body of an HTTP request, whatever the status."""
        try:
            with urllib.request.urlopen(
                f"{'https' if self.https else 'http'}://{self.http}{path}", timeout=WAIT_S, context=self.https
            ) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def metrics(self):
        """One scrape, as {series: value}."""
        status, text = self.get("/metrics")
        assert status == 200, text
        rows = (line.rpartition(" ") for line in text.splitlines() if line and not line.startswith("#"))
        return {series: float(value) for series, _, value in rows}

    def metric(self, series, absent=None):
        """The sum of the series that match `name` or `name{label="value"}`. If none matches, returns `absent`, or fails
        without it."""
        name, _, labels = series.rstrip("}").partition("{")
        values = [
            value
            for found, value in self.metrics().items()
            if found.partition("{")[0] == name and all(label in found for label in labels.split(","))
        ]
        assert values or absent is not None, f"no metric {series}"
        return sum(values) if values else absent

    def wait_metric(self, series, value):
        until(lambda: f"{series} is {value}, not {self.metric(series, 0)}", lambda: self.metric(series, 0) == value)

    def partition_dir(self, topic, partition, storage="storage_mmap"):
        return os.path.join(self.data_dir, storage, f"{topic}-{partition}")

    def segments(self, topic, partition):
        folder = self.partition_dir(topic, partition)
        return [os.path.join(folder, n) for n in sorted(os.listdir(folder)) if n.endswith(".log")]


def failures():
    """The table of docs/reference/OPERATIONS.md: failure -> its metrics, events, /ready, and the test that it names."""
    with open(os.path.join(ROOT, "docs", "reference", "OPERATIONS.md"), encoding="utf-8") as file:
        rows = [line.strip().strip("|").split(" | ") for line in file if line.startswith("| ") and "test_" in line]
    return {cells[0].strip(): [cell.strip() for cell in cells[1:]] for cells in rows}


class Result:
    """What a run of the command line left: status, out and err as text, `json` the last line of out."""

    def __init__(self, args, status, out, err):
        self.args, self.status, self.out_bytes, self.err = args, status, out, err.decode(errors="replace")

    @property
    def out(self):
        return self.out_bytes.decode(errors="replace")

    @property
    def json(self):
        return json.loads(self.out_bytes)

    @property
    def json_lines(self):
        return [json.loads(line) for line in self.out_bytes.splitlines()]

    def summary(self):
        """The closing summary on standard error."""
        for line in reversed(self.err.replace("\r", "\n").splitlines()):
            if line.strip().startswith("{"):
                return json.loads(line)
        raise AssertionError(f"no summary in:\n{self.err}")

    def __repr__(self):
        return (
            f"{' '.join(map(str, self.args))}: exit {self.status}\nstdout: {self.out[:2000]}\nstderr: {self.err[:4000]}"
        )


def terminal():
    """A pair of descriptors, leader and follower; a machine without pseudo-terminals skips the test."""
    try:
        return pty.openpty()
    except OSError as e:
        raise unittest.SkipTest(f"no pseudo-terminal here: {e}") from None


class TestCase(unittest.TestCase):
    """A folder of its own for each test, and nothing left over after it."""

    maxDiff = 2000

    def setUp(self):
        self.folder = tempfile.mkdtemp(prefix="streamit-test-")
        self.nodes = []
        self.addCleanup(self._clean_up)

    def _clean_up(self):
        complaints = []
        for node in self.nodes:
            if node.process is not None:
                # A sanitizer reports leaks at an orderly end only; elsewhere the quick end is good enough.
                if SANITIZED:
                    status = node.stop()
                    complaints += [f"{node.name} ended with {status}"] if status != 0 else []
                else:
                    node.kill()
        complaints += [line for node in self.nodes for line in node.complaints()]
        failed = self._failed() or bool(complaints)
        for report in self._reports():  # before the logs, because a CI system may cut the output
            print(report[-3000:], file=sys.stderr)
        for node in self.nodes:
            if node.complaints():
                print(f"---- first complaint of {node.name}\n{node.first_complaint()}", file=sys.stderr)
        for node in self.nodes if failed else []:
            print(f"---- log of {node.name}\n{node.log_text()[-6000:]}", file=sys.stderr)
        if os.environ.get("STREAMIT_KEEP") in ["1", "failed" if failed else "1"]:
            print(f"kept: {self.folder}", file=sys.stderr)
        else:
            shutil.rmtree(self.folder)
            self.assertFalse(os.path.exists(self.folder))
        self.assertEqual(complaints, [], "a daemon's own complaints")
        self.assertEqual(self._left_over(), [], "processes stayed")

    def _reports(self):
        """The tracebacks of this test's failures so far."""
        result = getattr(getattr(self, "_outcome", None), "result", None)
        return [
            text
            for test, text in getattr(result, "failures", []) + getattr(result, "errors", [])
            if getattr(test, "test_case", test) is self
        ]

    def _failed(self):
        outcome = getattr(self, "_outcome", None)
        pending = [e for _, e in getattr(outcome, "errors", []) or [] if e]
        return bool(self._reports()) or bool(pending) or not getattr(outcome, "success", True)

    def _left_over(self):
        found = []
        for pid in filter(str.isdigit, os.listdir("/proc")):
            try:
                with open(f"/proc/{pid}/cmdline", "rb") as file:
                    line = file.read()
            except OSError:
                continue
            if self.folder.encode() in line and int(pid) != os.getpid():
                found.append(line.replace(b"\0", b" ").decode(errors="replace"))
        return found

    def path(self, *parts):
        return os.path.join(self.folder, *parts)

    def node(self, name="node", sets=(), **kwargs):
        """A daemon that is not started yet."""
        node = Node(self.folder, name, sets, **kwargs)
        self.nodes.append(node)
        return node

    def cli(self, server, *args, data=None, status=0, timeout=WAIT_S, options=(), env=None, prefix=()):
        """Run the command line against a node (or HOST:PORT, or None for no --server) and check its exit status."""
        address = server.server if isinstance(server, Node) else server
        program = CLI if env or prefix else cli_choice.program(CLI, args, status)
        command = [program] + (["--server", address] if address else []) + list(options) + [str(a) for a in args]
        process = spawn(
            [*prefix, *command],
            stdin=subprocess.PIPE if data is not None else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=env,
        )
        try:
            out, err = process.communicate(data, timeout=timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            out, err = process.communicate()
            self.fail(f"no end within {timeout} s: {Result(command, None, out, err)}")
        finally:
            _running.pop(process.pid, None)
        result = Result(command, process.returncode, out, err)
        if status is not None:
            self.assertEqual(process.returncode, status, repr(result))
        return result

    def visible(self, node, failure, unless=lambda: False):
        """The failure shows in metrics, log and /ready as its row of docs/reference/OPERATIONS.md says. The wait also
        ends when unless() is true."""
        metrics, events, ready, _ = failures()[failure]
        for event in re.findall(r"`(\w+)`", events):
            until(
                lambda event=event: f"event {event}:\n{node.log_text()}",
                lambda event=event: node.events(event) or unless(),
            )
        if ready == "none":
            return
        status, condition = ready.partition(", ")[::2]
        expected = set() if condition == "nothing" else {condition.strip("`")}

        def wrong():
            found = [
                f"{name} is {value}"
                for name, zero in re.findall(r"`([^`]+)`( = 0)?", metrics)
                if ((value := node.metric(name, 0)) > 0) == bool(zero)
            ]
            code, body = node.get("/ready")
            listed = {c["condition"] for c in json.loads(body)["conditions"]}
            if code != int(status) or not expected <= listed or (listed and not expected):
                found.append(f"/ready is {code}, {body}")
            return found

        until(lambda: f"{failure}: {wrong()}", lambda: not wrong() or unless())

    def error(self, result, code):
        """`error: CODE: sentence` on standard error; returns the sentence."""
        lines = [line for line in result.err.splitlines() if line.startswith("error: ")]
        self.assertTrue(lines, repr(result))
        self.assertTrue(lines[-1].startswith(f"error: {code}: "), repr(result))
        sentence = lines[-1][len(f"error: {code}: ") :]
        self.assertTrue(sentence.strip(), repr(result))
        return sentence

    def daemon(self, *args, timeout=WAIT_S):
        """Run the daemon with other arguments than a node's, to its end."""
        process = spawn([DAEMON, *args], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        try:
            out, err = process.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            out, err = process.communicate()
            self.fail(f"no end within {timeout} s: {Result([DAEMON, *args], None, out, err)}")
        finally:
            _running.pop(process.pid, None)
        return Result([DAEMON, *args], process.returncode, out, err)


def text_lines(rng, count, width=120):
    """`count` lines as a text file has them: words of any length, an empty line now and then, some UTF-8."""
    words = ["log", "offset", "partition", "é", "größe", "日本", "batch", "\t", "a=b", "x" * 40, "%d", '"quoted"', "\\"]
    out = []
    for _ in range(count):
        line = ""
        while rng.random() > 0.02 and len(line) < rng.randrange(1, width):
            line += rng.choice(words) + " "
        out.append(line.encode())
    return out


class _Outcomes(unittest.TextTestResult):
    """Records whether anything has passed. The totals cannot tell: `skipped` also lists classes and subtests."""

    any_passed = False

    def addSuccess(self, test):
        super().addSuccess(test)
        self.any_passed = True

    def addSubTest(self, test, subtest, err):
        super().addSubTest(test, subtest, err)
        self.any_passed |= err is None


class _Runner(unittest.TextTestRunner):
    resultclass = _Outcomes


def main(mounts=False):
    """Run the tests of this program; with mounts=True in a mount namespace of its own, so that no mount outlives it,
    where the machine allows that. If all cases are skipped, the exit status is 77, which ctest shows as skipped."""
    if not os.access(DAEMON, os.X_OK) or not os.access(CLI, os.X_OK):
        sys.exit(f"no programs in {BUILD}/bin: make build")
    if mounts and not own_mounts() and can_mount():
        os.environ["STREAMIT_TEST_MOUNTS"] = "own"
        os.execvp("unshare", ["unshare", "--mount", "--propagation", "private", sys.executable, *sys.argv])

    result = unittest.main(verbosity=2, testRunner=_Runner, exit=False).result
    if not result.wasSuccessful():
        sys.exit(1)
    sys.exit(0 if result.any_passed else 77)
