#!/usr/bin/env tests/python
"""A change that has succeeded holds on every node, also on one that does not vote and has a slow disk."""

import os
import time
import unittest

import faultfs
import harness
from cluster import ClusterCase
from grpc_client import Client, pb

CONFIRMATION_TIMEOUT_S = 3  # BROKER_BARRIER_TIMEOUT_US


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class Changes(ClusterCase):
    def test_a_slow_fourth_node(self):
        cluster = self.cluster().start()
        cluster.wait_voters()

        fourth = cluster.add(4)
        os.mkdir(fourth.data_dir)
        layer = faultfs.Layer(self.folder, fourth.data_dir, real_sync=False)
        self.addCleanup(layer.close)
        fourth.prefix = layer.prefix()
        fourth.start()
        cluster.wait_formed()
        layer.rule("sync", path="metadata_raft/log-*", delay_us=150000)

        with Client(cluster[1]) as writer, Client(fourth) as reader:

            def topics():
                return {topic.name: topic.partitions for topic in reader.api.ListTopics(pb.ListTopicsRequest()).topics}

            def quotas():
                return [quota.name for quota in reader.api.ListQuotas(pb.ListQuotasRequest()).quotas]

            durations = []

            def change(method, request, is_applied):
                began = time.monotonic()
                method(request)
                durations.append(time.monotonic() - began)
                if is_applied():
                    return

                # The only exception is a stalled node that was awaited in vain, and reported.
                self.assertGreaterEqual(max(durations), CONFIRMATION_TIMEOUT_S, f"node 4 lacks {request}")
                cluster[1].wait_log("change_not_confirmed", node_id=4)
                harness.until("node 4 has caught up", is_applied)

            api = writer.api
            change(api.CreateTopic, pb.CreateTopicRequest(name="t", partitions=1), lambda: topics().get("t") == 1)
            change(api.AlterTopic, pb.AlterTopicRequest(name="t", partitions=2), lambda: topics().get("t") == 2)
            change(api.DeleteTopic, pb.DeleteTopicRequest(name="t"), lambda: "t" not in topics())

            # Users and rules take the same path as quotas.
            quota = pb.Quota(name="c", of_client_id=True, producer_byte_rate=1000)
            change(api.AlterQuota, quota, lambda: quotas() == ["c"])


if __name__ == "__main__":
    harness.main()
