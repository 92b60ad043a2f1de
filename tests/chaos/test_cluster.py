#!/usr/bin/env tests/python
"""Three nodes under load, and faults from a seed; afterwards the history of all clients is checked, and the replicas
are compared. Beside that load, transactions write to a tiered topic that moves between two storage instances, while the
nodes reload.

    make chaos SEEDS=20 [FIRST_SEED=1] [CLIENTS=kafka]

A seed decides which faults come, in which order, to which node and for how long. Real processes do not repeat exactly,
but a seed that fails often fails again; how to run it again is printed. STREAMIT_KEEP=failed keeps logs and data of the
seeds that failed. With STREAMIT_CLIENTS=kafka the clients are librdkafka's, and otherwise libstreamit's. The
transactional producer is always libstreamit's.
"""

import os
import random
import sys
import time
import unittest

import faults
import harness
import mixed_load
from cluster_load import Load, LoadCase
from kafka_load import KafkaLoad

SEEDS = int(os.environ.get("STREAMIT_SEEDS") or (20 if harness.FULL else 2))
FIRST = int(os.environ.get("STREAMIT_FIRST_SEED") or 1)
CLIENTS = os.environ.get("STREAMIT_CLIENTS") or "grpc"
FAULTS = 4
RATE = 1000  # records per second, beside the transactions


class Chaos(LoadCase):
    load_class = {"grpc": Load, "kafka": KafkaLoad}[CLIENTS]

    def __init__(self, method="test_seed", seed=FIRST):
        super().__init__(method)
        self.seed = seed

    def __str__(self):
        return f"seed {self.seed}"

    def test_seed(self):
        rng = random.Random(self.seed)
        policy = ["commit", None, "onroll", None, "interval", None][self.seed % 6]  # None: the default
        settings = [f"flush.policy={policy}"] if policy else []
        cluster = self.cluster(patient=False, proxied=True, sets=[*faults.SETS, *mixed_load.SETS])
        possible = faults.machines(self, cluster)
        kinds = rng.choices(possible, k=FAULTS)
        if policy is None and "lose_power" in possible:
            kinds.insert(rng.randrange(FAULTS + 1), "lose_all_power")
        mixed_load.configure(cluster)
        story = f"seed {self.seed}: {policy or 'default'}; {', '.join(kinds)}"
        print(f"\n{story}", file=sys.stderr, flush=True)
        try:
            load = self.load(cluster.start(1, 2, 3), *(f"--config={each}" for each in settings), rate=RATE)
            mixed = mixed_load.MixedLoad(load, random.Random(self.seed), *settings)
            self.addCleanup(mixed.close)
            mixed.start()
            since = time.monotonic()
            player = faults.Faults(cluster, policy, rng, ("t", *mixed_load.TOPICS))
            for kind in kinds:
                getattr(player, kind)()
                time.sleep(rng.choice([0, 0.5, 2]))
            cluster.wait_in_sync("t")
            load.wait_progress()
            gap = load.longest_gap(since)
            self.assertEqual(mixed.finish(), [])
            self.settle(cluster, load)
        except BaseException as error:
            print(
                f"{story}: FAILED. Again: make chaos FIRST_SEED={self.seed} SEEDS=1 CLIENTS={CLIENTS}\n{error!r:.2000}",
                file=sys.stderr,
                flush=True,
            )
            raise
        history = load.history
        print(
            f"{story}: {len(history.acked)} records acknowledged, 0 lost, {len(history.unknown)} with an unknown outcome, "
            f"{len(history.refused)} refused; longest time without an acknowledgement {gap:.1f} s; {mixed.summary()}",
            file=sys.stderr,
            flush=True,
        )


def load_tests(*_):
    return unittest.TestSuite(Chaos(seed=seed) for seed in range(FIRST, FIRST + SEEDS))


if __name__ == "__main__":
    harness.main(mounts=True)
