#!/usr/bin/env tests/python
"""The soak test: a cluster with all features runs under load, while one event follows another. See README.md."""

import argparse
import collections
import csv
import logging
import os
import random
import shutil
import sys
import threading
import time
import traceback

import checks
import harness
import resources
from clients import Clients
from deployment import EVENTS, Deployment

EVENT_S = 30  # from the start of one event to the next, at least
SAMPLE_S = 7  # no divisor of EVENT_S, so that the samples meet all phases of events and segments
TICK_S = 0.25


class Soak:
    def __init__(self, folder, seed):
        self.folder, self.seed, self.rng = folder, seed, random.Random(seed)
        self.work = os.path.join(folder, "work")
        os.makedirs(self.work)
        log = os.path.join(self.work, "clients.log")
        logging.basicConfig(filename=log, level=logging.INFO, format="%(asctime)s %(threadName)s: %(message)s")

        self.began = time.monotonic()
        self.events, self.event = 0, "start"
        self.violations = set()
        self.interrupted = False
        self.samples, self.sampling = [], True
        self.longest = collections.defaultdict(lambda: (0, ""))  # (seconds, client), by the number of the event
        self.ending = threading.Event()
        self.watcher = threading.Thread(target=self._guard, args=(self._watch,), daemon=True)

        self.progress = checks.Progress(self.report)
        self.deployment = Deployment(self.work, self.rng)
        self.clients = Clients(self.deployment, self.progress, self.report)

    def elapsed_s(self):
        return time.monotonic() - self.began

    def say(self, text):
        """The time is UTC, as in the logs of the nodes."""
        print(f"{time.strftime('%T', time.gmtime())} {self.elapsed_s() / 60:4.1f} min  {text}\n", end="", flush=True)

    def report(self, rule, subject, details):
        """Print a violation, once for each event. The run continues."""
        if not self.interrupted and (self.events, rule, subject) not in self.violations:
            self.violations.add((self.events, rule, subject))
            self.say(f"VIOLATION ({self.event}): {rule}: {subject}: {details}")

    def _guard(self, run, *args):
        try:
            run(*args)
        except Exception:  # pylint: disable=broad-except
            self.report("cannot continue", run.__name__, traceback.format_exc())

    def _watch(self):
        with open(os.path.join(self.folder, "samples.csv"), "w", buffering=1, encoding="utf-8", newline="") as file:
            table = csv.writer(file, lineterminator="\n")
            before_s = sampled_s = self.elapsed_s()
            longest_s = 0
            while not self.ending.wait(TICK_S):
                # Clients cannot continue while this program does not run, or while no node has power.
                now_s = self.elapsed_s()
                wait_s, client = self.progress.advance(min(now_s - before_s, 2) if self.deployment.has_power else 0)
                self.longest[self.events] = max(self.longest[self.events], (wait_s, client))
                before_s, longest_s = now_s, max(longest_s, wait_s)
                if now_s < sampled_s + SAMPLE_S or not self.sampling:
                    continue

                values = {**resources.sample(self.deployment), (resources.WAIT, "cluster"): longest_s}
                if not self.samples:
                    table.writerow(["seconds", "event", *(" / ".join(series) for series in values)])
                table.writerow([round(now_s), self.event, *(f"{value:.2f}" for value in values.values())])
                self.samples.append((now_s, values))
                sampled_s, longest_s = now_s, 0

    def _play_event(self, event):
        began_s = self.elapsed_s()
        self.events, self.event = self.events + 1, event.__name__
        target = event(self.deployment)
        self.deployment.wait_healthy()
        took_s = self.elapsed_s() - began_s

        self.clients.reread()
        self.clients.gateways.check_every_node()
        self.clients.wait_groups_mirrored()
        time.sleep(max(0, began_s + EVENT_S - self.elapsed_s()))
        self.deployment.check_processes()

        wait_s, client = self.longest[self.events]
        self.say(f"{self.event}, {target}: healthy after {took_s:.0f} s; longest wait {wait_s:.1f} s ({client})")

    def _play(self, duration_s, events):
        self.deployment.start()
        self.clients.start()
        self.watcher.start()
        self.deployment.wait_healthy()

        # A power cut restarts the steady node too, which would hide a leak. So it comes first and last.
        power_cuts = [event for event in events if event is Deployment.cut_power]
        for event in power_cuts:
            self._play_event(event)

        # Each round has every event once, so that the thirds of a run are alike. The first round is always completed.
        others, pending = [event for event in events if event not in power_cuts] or power_cuts, []
        while self.events < len(events) or self.elapsed_s() < duration_s:
            pending = pending or self.rng.sample(others, len(others))
            self._play_event(pending.pop())

        self.sampling = False
        for event in power_cuts:
            self._play_event(event)

        self.event = "end"
        self.ending.set()
        self.clients.finish()
        self.deployment.check_processes()

    def _judge(self):
        results = checks.check_plateau(self.samples, self.report)
        for (resource, source), (before, after, limit) in sorted((results or {}).items()):
            print(f"{resource:22} {source:25} middle third {before:6.1f}, last third {after:6.1f}, limit {limit:6.1f}")

        summary = (
            f"Seed {self.seed}: {self.events} events, {self.clients.records():,} records, "
            f"{len(self.clients.gateways.schema_ids.ids):,} schemas, {self.clients.churned:,} short-lived topics, "
            f"{len(self.violations)} violations."
        )
        if results is None:
            summary += f" Plateau not judged: that takes {checks.PLATEAU_MIN_S // 60} minutes."
        self.say(summary)

        if self.samples:
            with open(os.path.join(self.folder, "soak.svg"), "w", encoding="utf-8") as file:
                file.write(resources.chart(self.samples, summary))

    def run(self, duration_s, events):
        """Returns the exit status."""
        self.say(f"seed {self.seed}; samples and chart: {self.folder}")
        try:
            self._guard(self._play, duration_s, events)
        except KeyboardInterrupt:
            self.interrupted = True  # Ctrl-C also ends the nodes, so later errors mean nothing

        self.ending.set()
        self.clients.close()
        self._judge()
        self.deployment.close()

        if self.violations:
            self.say(f"FAILED. Logs and data: {self.work}")
            return 1
        if self.interrupted:
            self.say(f"interrupted. Logs and data: {self.work}")
            return 130

        shutil.rmtree(self.work)
        self.say("passed")
        return 0


def main():
    events = {event.__name__: event for event in EVENTS}
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--minutes", type=float, default=45, help="duration (default: 45)")
    parser.add_argument("--seed", type=int, default=1, help="chooses the order and targets of the events (default: 1)")
    parser.add_argument("--events", nargs="+", choices=events, default=list(events), help="default: all")
    args = parser.parse_args()

    folder = os.path.join(harness.BUILD, "soak", f"seed-{args.seed}")
    shutil.rmtree(folder, ignore_errors=True)
    return Soak(folder, args.seed).run(args.minutes * 60, [events[name] for name in args.events])


if __name__ == "__main__":
    sys.exit(main())
