#!/usr/bin/env tests/python
"""Consumer groups of three nodes: the coordinator of a group fails, and the group continues at its offsets."""

import json
import sys
import time

import grpc_client
import harness
from cluster import ClusterCase
from grpc_client import Client, pb
from group_member import SESSION_MS, Caller, Member, Once, Refused, Worker, wait_settled, wrong

ROUNDS = 100 if harness.FULL else 5
PARTITIONS = 12


def partition_of(group, partitions):
    """Where the offsets of a group are: Java's hash code of its name."""
    code = 0
    for letter in group.encode():
        code = (code * 31 + letter) % (1 << 32)
    return abs(code - (1 << 32) if code >= 1 << 31 else code) % partitions


class Owner(ClusterCase):
    def setUp(self):
        super().setUp()
        self.servers = self.cluster().start()
        self.servers.wait_formed()
        self.assertIsNotNone(
            self.servers.ask("topic", "create", "--name", "t", "--partitions", PARTITIONS, "--replication", 3)
        )
        self.servers.wait_in_sync("t")
        self.call = Caller(self.servers)
        self.addCleanup(self.call.close)
        self.members = []

    def member(self, kind=Member, session_ms=SESSION_MS):
        member = kind(self.servers, "g", ["t"], session_ms=session_ms)
        self.members.append(member)
        self.addCleanup(member.crash)
        return member

    def owner(self):
        """The node that answers for the group."""

        def find():
            for node in self.servers.running:
                with grpc_client.Client(node, grpc_client.OWN_CONNECTION) as client:
                    try:
                        client.api.DescribeGroup(pb.DescribeGroupRequest(group="g"), timeout=5)
                        return node
                    except grpc_client.grpc.RpcError:
                        pass
            return None

        return harness.until("a node owns the group", find)

    def offsets(self):
        request = pb.FetchOffsetsRequest(group="g")
        for partition in range(PARTITIONS):
            request.partitions.add(topic="t", partition=partition)
        rows = self.call("FetchOffsets", request).partitions
        self.assertEqual([row.error.message for row in rows if row.HasField("error")], [])
        return [row.offset if row.HasField("offset") else None for row in rows]

    def test_owner_killed(self):
        """No partition moves, no offset is lost, and the members go on with the next owner."""
        members = [self.member() for _ in range(4)]
        wait_settled(members, PARTITIONS)
        spans = [span for member in members for span in member.spans if span.end is None]
        for round_ in range(3):
            owner = self.owner()
            for member in members:
                self.assertEqual(set(member.commit({key: round_ * 10 + 5 for key in member.rows})), {"OK"})
            owner.kill()
            begin = time.monotonic()
            self.assertEqual(self.offsets(), [round_ * 10 + 5] * PARTITIONS)
            print(
                f"kill -9 of the owner: offsets are there after {(time.monotonic() - begin) * 1000:.0f} ms",
                file=sys.stderr,
            )
            for member in members:
                self.assertEqual(set(member.commit({key: round_ * 10 + 6 for key in member.rows})), {"OK"})
            owner.start()
            self.servers.wait_in_sync("__consumer_offsets")
            count = PARTITIONS + 4 * (round_ + 1)
            self.cli(self.servers.servers, "topic", "alter", "t", "--partitions", count)
            wait_settled(members, count)  # each member has got an assignment from the new owner
            self.assertEqual([span.key for span in spans if span.end is not None], [], "partitions moved")
            self.assertEqual([member.lost for member in members], [[]] * 4)
        self.assertEqual(wrong(self.members), [])

    def test_all_killed(self):
        """Offsets survive kill -9 of all nodes at once, and the members go on."""
        members = [self.member() for _ in range(2)]
        wait_settled(members, PARTITIONS)
        for member in members:
            self.assertEqual(set(member.commit({key: 7 for key in member.rows})), {"OK"})
        nodes = self.servers.running
        for node in nodes:
            node.kill()
        self.servers.start()
        self.assertEqual(self.offsets(), [7] * PARTITIONS)
        wait_settled(members, PARTITIONS)
        self.assertEqual([member.lost for member in members], [[], []])
        self.assertEqual(wrong(self.members), [])

    def test_owner_killed_while_members_come_and_go(self):
        """kill -9 of the owner during rebalances and commits: every record is processed, and no offset moves back."""

        def worker():  # who joins while the owner dies may be a member twice until a session has ended
            return self.member(Worker, session_ms=5000)

        workers = [worker() for _ in range(3)]
        wait_settled(workers, PARTITIONS)
        for round_ in range(ROUNDS):
            lines = b"".join(b"%d\n" % i for i in range(round_ * 300, round_ * 300 + 300))
            self.cli(self.servers.servers, "produce", "--topic", "t", data=lines)
            owner = self.owner()
            leaving, joining = workers.pop(0), worker()
            owner.kill()
            (leaving.leave if round_ % 2 else leaving.crash)()
            workers.append(joining)
            owner.start()
            wait_settled(workers, PARTITIONS)
            self.servers.wait_in_sync("__consumer_offsets")
        expected = {b"%d" % i for i in range(ROUNDS * 300)}
        harness.until("everything is processed", lambda: {v for m in self.members for *_, v in m.seen} == expected)
        self.assertEqual(wrong(self.members), [])


class OffsetsTopic(ClusterCase):
    def test_it_is_as_safe_as_other_topics(self):
        """The replicas follow the brokers, also those that are down, and the flush policy follows the cluster's
        default."""
        cluster = self.cluster()
        cluster[3].sets += ["broker.controller_only=true"]
        cluster.start().wait_formed()

        def state():
            found = cluster.ask("topic", "describe", "__consumer_offsets")
            return found and (
                found["replication"],
                *(found["config"][key]["value"] for key in ("min.insync.replicas", "flush.policy")),
            )

        away = cluster[2]
        harness.until("all nodes vote", lambda: all(node["voter"] for node in cluster.wait_formed()["nodes"]))
        away.kill()
        harness.until(
            "it is fenced",
            lambda: "fenced"
            in [node["state"] for node in (cluster.ask("cluster", "describe") or {"nodes": []})["nodes"]],
        )
        self.assertEqual(cluster.ask("topic", "create", "t")["replication"], 2)
        self.cli(cluster.servers, "group", "reset", "--group", "g", "--topic", "t", "--to", "end")
        self.assertEqual(state(), (2, "1", "commit"))
        self.cli(cluster.servers, "topic", "alter", "--defaults", "--config", "flush.policy=onroll")
        harness.until("commits are not synced", lambda: state() == (2, "1", "onroll"))
        away.start()
        cluster.add(9).start()
        harness.until("there are three replicas", lambda: state() == (3, "2", "onroll"))
        cluster.wait_in_sync("t")


class Overview(ClusterCase):
    def test_a_node_without_partitions_shows_lag_and_failover(self):
        cluster = self.cluster()
        controller = cluster.add(4, "controller1.cfg")
        cluster.start().wait_formed()
        harness.until("three nodes vote", lambda: sum(node["voter"] for node in cluster.wait_formed()["nodes"]) == 3)
        group = 'a "quoted" \\ name'
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", 3, "--replication", 3)
        self.cli(cluster.servers, "produce", "t", "--size", 1, "--count", 7)
        self.cli(cluster.servers, "group", "reset", "--group", group, "--topic", "t", "--to", "beginning")
        rows = cluster.wait_in_sync("__consumer_offsets")
        index = partition_of(group, len(rows))

        def wait_lag():
            """@return the coordinator, when its row is the only one"""

            def shown():
                node = cluster.leader("__consumer_offsets", index)
                series = (
                    f'streamit_cluster_group_lag_records{{coordinator="{node.id}",group={json.dumps(group)},topic="t"}}'
                )
                return {name: value for name, value in controller.metrics().items() if "group_lag_records" in name} == {
                    series: 7
                } and node

            return harness.until("the node has the lag", shown)

        first = wait_lag()
        self.assertGreater(controller.metric("streamit_cluster_group_lag_seconds"), 0)
        self.assertEqual(first.metric("streamit_cluster_group_lag_records", "none"), "none", "a broker asks nobody")
        cluster.wait_in_sync("t")
        first.kill()
        harness.until(
            "another node leads", lambda: controller.metric(f'streamit_cluster_leaders{{node="{first.id}"}}') == 0
        )
        self.assertNotEqual(wait_lag(), first)
        self.assertEqual(controller.metric("streamit_cluster_leaders"), 3 + len(rows))
        self.assertEqual(controller.stop(), 0)


class TooFewReplicas(ClusterCase):
    def test_commits_are_refused_and_go_on(self):
        """Offsets that wait for a replica which hangs end with an error that says why. Other groups go on, and so does
        this one."""
        cluster = self.cluster(brokers=5, patient=False).start()  # 4 and 5 are no controllers
        cluster.wait_formed()
        self.assertIsNotNone(cluster.ask("topic", "create", "--name", "t", "--replication", 3))
        call = Caller(cluster)
        self.addCleanup(call.close)

        def commit(group, offset, to=call):
            request = pb.CommitOffsetsRequest(group=group)
            request.partitions.add(topic="t", offset=offset)
            return to("CommitOffsets", request, timeout=120).partitions[0].HasField("error")

        def committed(group):
            request = pb.FetchOffsetsRequest(group=group)
            request.partitions.add(topic="t")
            return call("FetchOffsets", request).partitions[0].offset

        self.assertFalse(commit("any", 1))
        cluster.wait_in_sync("__consumer_offsets")
        rows = cluster.partitions("__consumer_offsets")
        few = next(r for r in rows if {4, 5} < set(r["replicas"]) and r["leader"] < 4)
        well = next(
            r
            for r in rows
            if not {4, 5} & set(r["replicas"]) or (len({4, 5} & set(r["replicas"])) == 1 and r["leader"] < 4)
        )
        names = [f"g{i}" for i in range(1000)]
        stuck, neighbor, *_ = (name for name in names if partition_of(name, len(rows)) == few["partition"])
        other = next(name for name in names if partition_of(name, len(rows)) == well["partition"])
        self.assertFalse(commit(stuck, 5))
        for node_id in (4, 5):
            cluster[node_id].pause()
        begin = time.monotonic()
        for offset in (6, 7):  # the first one was sent while the replicas counted as in sync
            with self.assertRaises(Refused) as caught:
                commit(stuck, offset, Once(cluster[few["leader"]]))
            self.assertEqual(caught.exception.code, "NOT_ENOUGH_REPLICAS", caught.exception)
            print(f"refused after {time.monotonic() - begin:.1f} s", file=sys.stderr)
            begin = time.monotonic()
        self.assertEqual(committed(stuck), 5)
        with self.assertRaises(Refused) as caught:
            Once(cluster[few["leader"]])("DeleteGroup", pb.DeleteGroupRequest(group=stuck), timeout=120)
        self.assertEqual(caught.exception.code, "NOT_ENOUGH_REPLICAS", caught.exception)
        self.assertFalse(commit(other, 9))
        for node_id in (4, 5):
            cluster[node_id].resume()
        cluster.wait_in_sync("__consumer_offsets")
        self.assertFalse(commit(neighbor, 1))  # written behind all that was queued for this partition
        self.assertIn(committed(stuck), (5, 6), "the group was deleted in spite of the error")
        self.assertFalse(commit(stuck, 8))
        self.assertEqual(committed(stuck), 8)
        self.assertEqual(committed(other), 9)


class Lists(ClusterCase):
    def test_a_list_without_a_quorum_says_that_it_is_incomplete(self):
        cluster = self.cluster(patient=False, sets=["broker.offsets_partitions=3"]).start()
        cluster.wait_formed()
        self.assertIsNotNone(cluster.ask("topic", "create", "--name", "t", "--replication", 3))
        call = Caller(cluster)
        self.addCleanup(call.close)

        groups = ["a", "b", "c"]  # one in each partition
        for group in groups:
            request = pb.CommitOffsetsRequest(group=group)
            request.partitions.add(topic="t", offset=0)
            call("CommitOffsets", request, timeout=120)

        self.assertEqual(self.cli(cluster.servers, "group", "list", "--quiet").out.split(), groups)
        self.assertNotIn("incomplete", cluster.ask("group", "list"))

        def with_sizes():
            with Client(cluster[3]) as client:
                topics = client.api.ListTopics(pb.ListTopicsRequest(sizes=True)).topics
            return {topic.name for topic in topics if topic.HasField("bytes")}

        def led():
            leaders = {name: cluster.ask("topic", "describe", name)["partitions"][0]["leader"] for name in "tuvw"}
            return {name for name, leader in leaders.items() if leader == 3}

        for name in "uvw":
            self.cli(cluster.servers, "topic", "create", name, "--partitions", 1, "--replication", 3)
        harness.until("node 3 gives the sizes of the topics that it leads", lambda: with_sizes() & set("tuvw") == led())

        for node_id in 1, 2:
            cluster[node_id].kill()
        cluster[3].wait_log("contact_lost")
        harness.until("node 3 knows no size", lambda: not with_sizes())

        for noun in "group", "transaction":
            result = self.cli(cluster.servers, "--json", noun, "list")
            self.assertIn("quorum", json.loads(result.out)["incomplete"])
            self.assertIn("warning: the list may be incomplete", result.err)


if __name__ == "__main__":
    harness.main()
