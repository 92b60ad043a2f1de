#!/usr/bin/env python3
"""Sensors send to a site over MQTT, and the site forwards to its centre. The link is cut, and the site is killed. When
the link is back, the centre gets every reading. Takes about half a minute.

    tools/demo_site.py [--cut-seconds N]      STREAMIT_BUILD: the build folder; default: build

Uses a folder and ports of its own, and needs no privileges; removes everything at the end. Exit status 0 with
"demo: PASSED", or 1 with "demo: FAILED: why".
"""

import argparse
import contextlib
import json
import os
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "tests", "lib"))

import harness
import sites
from uplink import Uplink

SENSORS = 100
LINK_BYTES_PER_S, LINK_DELAY_S = 8000, 0.05


class Demo:
    def __init__(self, folder, link):
        self.started = time.monotonic()
        self.link = link
        self.centre = sites.centre(folder, [link])
        self.site = sites.site(folder, "shop-17", link)
        self.sent = 0

    def say(self, text):
        print(f"{time.monotonic() - self.started:6.1f} s  {text}", flush=True)

    def readings(self):
        """The keys and numbers that the centre has, without duplicates, and how many of those there were."""
        lines = sites.command(self.centre, "consume", sites.TOPIC, "--from", "beginning", "--until-end", "-f", "json")
        records = [json.loads(line) for line in lines.splitlines()]
        firsts = {json.dumps(record["headers"]): (record["key"], int(record["value"])) for record in records}
        return list(firsts.values()), len(records) - len(firsts)

    def tick(self):
        """Each sensor sends a reading, and a second passes. Returns how many the centre lacks."""
        with contextlib.closing(sites.device(self.site)) as device:
            sites.publish(device, [(f"sensors/{i}", b"%d" % (self.sent + i)) for i in range(SENSORS)])
        self.sent += SENSORS
        time.sleep(1)

        arrived = len(self.readings()[0])
        self.say(f"  acknowledged {self.sent:5}   at the centre {arrived:5}   waiting {self.sent - arrived:5}")
        return self.sent - arrived

    def catch_up(self):
        harness.until("the centre has caught up", lambda: self.tick() <= SENSORS)

    def away(self):
        conditions = json.loads(self.site.get("/ready")[1])["conditions"]
        return next((row["detail"] for row in conditions if row["condition"] == "forwarder_away"), None)

    def run(self, cut_seconds):
        sites.command(self.centre.start(), "topic", "create", sites.TOPIC, "--partitions", 3)
        self.site.start()
        self.say(f"{SENSORS} sensors send to a site, whose link to the centre has {LINK_BYTES_PER_S // 125} kbit/s")
        self.catch_up()
        self.tick()

        self.say("the link is cut")
        target, self.link.target = self.link.target, None
        self.link.reset()
        for _ in range(cut_seconds):
            self.tick()
        self.say("the site reports: " + harness.until("the site reports it", self.away).partition(". Last")[0])

        self.say("kill -9 the site, and start it again")
        self.site.kill()
        self.site.start()
        self.tick()

        self.say("the link is back")
        self.link.target = target
        self.catch_up()
        self.check()

    def check(self):
        harness.until("all readings arrive", lambda: len(self.readings()[0]) >= self.sent)
        readings, duplicates = self.readings()
        for sensor in range(SENSORS):
            numbers = [number for key, number in readings if key == f"sensors/{sensor}"]
            assert numbers == list(range(sensor, self.sent, SENSORS)), f"sensor {sensor} has the readings {numbers}"
        self.say(
            f"the centre has all {self.sent} readings in order; {duplicates} duplicates were dropped by their origin"
        )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cut-seconds", type=int, default=10, help="duration of the cut (default: 10)")
    args = parser.parse_args()

    with tempfile.TemporaryDirectory(prefix="streamit-demo-") as folder:
        with contextlib.closing(Uplink(LINK_BYTES_PER_S, LINK_DELAY_S)) as link:
            demo = Demo(folder, link)
            try:
                demo.run(args.cut_seconds)
                print("demo: PASSED")
                return 0
            except AssertionError as error:
                print(f"demo: FAILED: {error}\n---- log of the site\n{demo.site.log_text()[-3000:]}")
                return 1
            finally:
                for node in demo.site, demo.centre:
                    if node.process:
                        node.kill()


if __name__ == "__main__":
    sys.exit(main())
