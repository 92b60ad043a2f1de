#!/usr/bin/env tests/python
"""The requests of share groups, and the settings of groups."""

import functools
import socket
import time

from offsets_case import OffsetsCase, harness, kafka_wire, settled

import kafka_queue
from kafka_queue import ACCEPT, GAP, GROUP, REJECT, RELEASE, RENEW, Session, Worker, locks_of, rows_of
from kafka_wire import Error

LONG_MS = 600000
LIMIT = "share.delivery.count.limit"


def counted(offsets, count):
    return dict.fromkeys(offsets, count)


class QueueCase(OffsetsCase):
    """The group "g" reads the topic "t". `key` is its partition 0."""

    def begin(self, *sets, partitions=1):
        self.start(*sets, t=partitions)
        self.assertEqual(self.set({"share.record.lock.duration.ms": LONG_MS}), Error.NONE)
        self.join()

    def set(self, settings, group="g"):
        return kafka_queue.set_settings(self.host.kafka, group, settings)

    def beat(self, **fields):
        fields = {"group_id": "g", "member_id": "m", "subscribed_topic_names": ["t"], **fields}
        return settled(lambda: self.wire.call("ShareGroupHeartbeat", 1, **fields))

    def join(self):
        answer = self.beat()
        self.assertEqual(answer["error_code"], Error.NONE, answer)
        self.key = answer["assignment"]["topic_partitions"][0]["topic_id"], 0

    def produce(self, count, value=b"v", partition=0):
        data = [{"name": "t", "partition_data": [{"index": partition, "records": kafka_wire.batch([value] * count)}]}]
        self.assertEqual(
            self.wire.call("Produce", 9, acks=-1, topic_data=data)["responses"][0]["partition_responses"][0][
                "error_code"
            ],
            Error.NONE,
        )

    def session(self, group="g", version=2, **options):
        return Session(
            self.enterContext(kafka_wire.Connection(self.host.kafka, timeout=harness.WAIT_S, **options)),
            group,
            version=version,
        )

    def take(self, session, *acks, **fields):
        """Wait for records. Returns their delivery counts."""
        row = rows_of(session.fetch({self.key: acks}, max_wait_ms=LONG_MS, **fields))[self.key]
        self.assertEqual((row["error_code"], row["acknowledge_error_code"]), (Error.NONE, Error.NONE), row)
        self.assertLessEqual(set(locks_of(row)), {record.offset for record in kafka_wire.records_of(row["records"])})
        return locks_of(row)

    def ack(self, session, *acks, **fields):
        answer = session.acknowledge({self.key: acks}, **fields)
        return answer["error_code"] or rows_of(answer)[self.key]["error_code"]

    def progress(self, group="g", **topics):
        """{(topic, partition): (offset, lag) or an error}, or the error of the group."""
        asked = {
            "group_id": group,
            "topics": [{"topic_name": name, "partitions": numbers} for name, numbers in topics.items()] or None,
        }
        answer = settled(lambda: self.wire.call("DescribeShareGroupOffsets", 1, groups=[asked])["groups"][0])
        return answer["error_code"] or {
            (topic["topic_name"], row["partition_index"]): row["error_code"] or (row["start_offset"], row["lag"])
            for topic in answer["topics"]
            for row in topic["partitions"]
        }

    def reset(self, offset, group="g", topic="t"):
        answer = self.wire.call(
            "AlterShareGroupOffsets",
            0,
            group_id=group,
            topics=[{"topic_name": topic, "partitions": [{"start_offset": offset}]}],
        )
        return answer["error_code"] or answer["responses"][0]["partitions"][0]["error_code"]

    def forget(self, group="g", topic="t"):
        answer = self.wire.call("DeleteShareGroupOffsets", 0, group_id=group, topics=[{"topic_name": topic}])
        return answer["error_code"] or answer["responses"][0]["error_code"]

    def describe(self, group="g", api="ShareGroupDescribe"):
        return self.wire.call(api, 1, group_ids=[group])["groups"][0]

    def overrides(self, group="g"):
        (result,) = self.wire.call(
            "DescribeConfigs", 4, resources=[{"resource_type": GROUP, "resource_name": group}], include_synonyms=True
        )["results"]
        return result["error_code"] or {
            row["name"]: row["value"] for row in result["configs"] if row["config_source"] == 8
        }


class Sessions(QueueCase):
    def test_each_type_of_acknowledgement_and_a_restart(self):
        self.begin()
        first, second = self.session(version=1), self.session()
        self.produce(10)
        self.produce(10)
        self.assertEqual(self.take(first, max_records=3), counted(range(10), 1))
        self.assertEqual(self.take(second, max_records=3, share_acquire_mode=1), counted(range(10, 13), 1))
        self.assertEqual(self.ack(second, (9, 12, ACCEPT)), Error.INVALID_RECORD_STATE)
        answer = second.fetch({self.key: [(10, 12, RENEW)]}, is_renew_ack=True, min_bytes=0, max_bytes=0, max_records=0)
        row = rows_of(answer)[self.key]
        self.assertEqual(
            (answer["acquisition_lock_timeout_ms"], row["acknowledge_error_code"], row["records"]),
            (LONG_MS, Error.NONE, b""),
        )
        self.assertEqual(self.take(second, (10, 12, ACCEPT)), counted(range(13, 20), 1))
        self.assertEqual(self.ack(first, (0, 4, ACCEPT, GAP, RELEASE, RELEASE, REJECT), (5, 9, ACCEPT)), Error.NONE)
        self.assertEqual(self.take(second, (13, 19, ACCEPT)), {2: 2, 3: 2})
        self.assertEqual(self.progress(), {("t", 0): (2, 2)})
        self.restart()
        self.assertEqual(self.beat(member_epoch=1)["error_code"], Error.UNKNOWN_MEMBER_ID)
        with Worker(self.host.kafka, "g", ["t"]) as worker:
            self.assertEqual(
                [(each.offset, each.count) for each in worker.acknowledge(worker.take(2))], [(2, 2), (3, 2)]
            )
        self.assertEqual(self.progress(), {("t", 0): (20, 0)})

    def test_a_new_session_waits_for_its_partitions_even_without_min_bytes(self):
        self.begin()
        self.produce(2)
        session = self.session()

        started = time.monotonic()
        rows = rows_of(session.fetch({self.key: []}, min_bytes=0, max_wait_ms=LONG_MS))
        if time.monotonic() - started < 1:  # on a busy machine, the load can outlast the wait
            self.assertEqual([locks_of(row) for row in rows.values()], [{0: 1, 1: 1}])
        self.assertEqual(session.fetch(min_bytes=0, max_wait_ms=LONG_MS)["error_code"], Error.NONE)

    def test_invalid_requests_change_nothing(self):
        self.begin()
        self.produce(5)
        session, thief = self.session(), self.session()
        self.assertEqual(
            [
                session.fetch({self.key: [(0, 0, ACCEPT)]})["error_code"],
                self.ack(session),
                self.ack(session, share_session_epoch=1),
            ],
            [Error.INVALID_REQUEST, Error.INVALID_SHARE_SESSION_EPOCH, Error.SHARE_SESSION_NOT_FOUND],
        )
        self.take(session)
        for code, fields in (
            (Error.INVALID_REQUEST, {"group_id": None}),
            (Error.INVALID_REQUEST, {"member_id": None}),
            (Error.INVALID_REQUEST, {"member_id": "m" * 37}),
            (Error.INVALID_REQUEST, {"is_renew_ack": True}),
            (Error.INVALID_REQUEST, {"share_acquire_mode": 2}),
            (Error.SHARE_SESSION_NOT_FOUND, {"member_id": "other"}),
            (Error.SHARE_SESSION_NOT_FOUND, {"group_id": "other"}),
            (Error.INVALID_SHARE_SESSION_EPOCH, {"share_session_epoch": 9}),
        ):
            self.assertEqual(session.fetch(**fields)["error_code"], code, fields)
        self.assertEqual(
            self.ack(thief, (0, 4, ACCEPT), member_id=session.member, share_session_epoch=session.epoch),
            Error.SHARE_SESSION_NOT_FOUND,
        )
        for ack in (
            (1, 1),
            (1, 3, ACCEPT, ACCEPT),
            (1, 1, 5),
            (1, 1, -1),
            (2, 1, ACCEPT),
            (0, 1, ACCEPT),
            (1, 1, RENEW),
            (-(2**63), 2**63 - 1, ACCEPT, GAP),
        ):
            self.assertEqual(self.ack(session, (0, 0, ACCEPT), ack), Error.INVALID_REQUEST, ack)
        self.assertIn(self.ack(session, (0, 2**63 - 1, ACCEPT)), (Error.INVALID_REQUEST, Error.INVALID_RECORD_STATE))
        twice = [
            {"topic_id": self.key[0], "partitions": [{"acknowledgement_batches": [{"acknowledge_types": [ACCEPT]}]}]}
        ] * 2
        self.assertEqual(self.ack(session, topics=twice), Error.INVALID_REQUEST)
        unknown = {
            (b"?" * 16, 0): Error.UNKNOWN_TOPIC_ID,
            (kafka_wire.NO_UUID, 0): Error.UNKNOWN_TOPIC_ID,
            (self.key[0], 1): Error.UNKNOWN_TOPIC_OR_PARTITION,
            (self.key[0], -1): Error.UNKNOWN_TOPIC_OR_PARTITION,
        }
        rows = rows_of(session.fetch(dict.fromkeys(unknown, [(0, 0, ACCEPT)])))
        for field in "error_code", "acknowledge_error_code":
            self.assertEqual({key: row[field] for key, row in rows.items()}, unknown)
        self.assertEqual(self.ack(session, (0, 4, RELEASE)), Error.NONE)

    def test_a_connection_is_idle_only_after_its_locks(self):
        self.begin()
        self.produce(1)
        self.assertEqual(self.set({"share.record.lock.duration.ms": 100}, "brief"), Error.NONE)
        self.host.stop()
        self.host.sets = [*self.host.sets, "plugins.transport_kafka.connection_idle_ms=300"]
        self.host.start()

        # The first request of a connection is not subject to the timeout.
        busy = self.session()
        self.assertEqual(self.take(busy), {0: 1})
        brief = self.session("brief")
        self.assertEqual(brief.fetch()["error_code"], Error.NONE)

        self.assertEqual(brief.wire.socket.recv(1), b"")
        self.assertEqual(self.ack(busy, (0, 0, ACCEPT)), Error.NONE)

    def test_locks_end_with_their_session(self):
        self.begin()
        self.produce(1)
        ends = (
            lambda session: session.acknowledge(share_session_epoch=-1),
            lambda session: session.fetch(share_session_epoch=-1),
            lambda session: session.fetch(share_session_epoch=0),
            lambda session: session.send("ShareFetch", max_wait_ms=LONG_MS) or session.wire.close(),
        )
        for count, end in enumerate(ends, 1):
            session = self.session()
            self.assertEqual(self.take(session), {0: count})
            end(session)
        session = self.session()
        self.assertEqual(self.take(session), {0: 5})
        self.assertEqual(
            [self.ack(session, (0, 0, ACCEPT), share_session_epoch=-1), self.ack(session)],
            [Error.NONE, Error.SHARE_SESSION_NOT_FOUND],
        )
        self.assertEqual(self.progress(), {("t", 0): (1, 0)})

    def test_a_session_keeps_its_partitions_until_it_forgets_them(self):
        self.begin(partitions=2)
        session, other = self.session(), (self.key[0], 1)
        session.fetch({self.key: [], other: []})
        session.send("ShareFetch", max_wait_ms=LONG_MS)
        self.produce(1, partition=1)
        self.assertEqual({key: locks_of(row) for key, row in rows_of(session.receive()).items()}, {other: {0: 1}})
        for partition in 1, 0:
            self.produce(1, partition=partition)
        rows = rows_of(
            session.fetch(
                {other: [(0, 0, ACCEPT)]},
                forgotten_topics_data=[{"topic_id": other[0], "partitions": [1]}],
                max_wait_ms=LONG_MS,
            )
        )
        self.assertEqual(
            {key: (row["acknowledge_error_code"], locks_of(row)) for key, row in rows.items()},
            {self.key: (Error.NONE, {0: 1}), other: (Error.NONE, {})},
        )
        session.send("ShareFetch", max_wait_ms=LONG_MS)
        self.cli_admin("topic", "delete", "t")
        self.assertIn(rows_of(session.receive())[self.key]["error_code"], kafka_queue.FETCH_AGAIN)

    def test_a_reload_of_the_listener_ends_waits_and_locks(self):
        self.begin()
        self.produce(2)
        session = self.session()
        self.take(session)
        session.send("ShareFetch", {self.key: [(0, 0, ACCEPT)]}, max_wait_ms=LONG_MS)
        harness.until("the accept is stored", lambda: self.progress() == {("t", 0): (1, 1)})
        text = harness.read(self.path("node.cfg")).replace(b"transport_kafka: {", b"transport_kafka: { gather_us = 1;")
        with open(self.path("node.cfg"), "wb") as file:
            file.write(text)
        self.cli_admin("reload")
        row = rows_of(session.receive())[self.key]
        self.assertEqual(
            (row["error_code"], row["acknowledge_error_code"], session.wire.is_closed()), (Error.NONE, Error.NONE, True)
        )
        session.wire.close()
        session = self.session()
        self.assertEqual(self.take(session), {1: 2})
        session.send("ShareFetch", max_wait_ms=LONG_MS)
        self.assertEqual(self.host.stop(), 0)


class Limits(QueueCase):
    def test_records_beyond_the_unread_bytes_do_not_count_as_delivered(self):
        self.begin("plugins.transport_kafka.unread_bytes_per_client_max=1M")
        self.cli_admin("topic", "alter", "t", "--config", "max.message.bytes=8M")
        stalled, session = self.session(), self.session()
        stalled.wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self.produce(1, bytes(7 << 20))
        stalled.send("ShareFetch", {self.key: []}, max_wait_ms=LONG_MS)
        stalled.wire.socket.recv(1)
        self.produce(1)
        self.assertEqual([self.take(session) for _ in range(3)], [{}] * 3)
        self.assertEqual(self.take(self.session(source_address=("127.0.0.2", 0))), {1: 1})

    def test_the_fetch_quota_applies(self):
        self.begin()
        self.produce(1, bytes(9000))
        entry = {
            "entity": [{"entity_type": "client-id", "entity_name": "slow"}],
            "ops": [{"key": "consumer_byte_rate", "value": 1}],
        }
        self.assertEqual(
            self.wire.call("AlterClientQuotas", 1, entries=[entry])["entries"][0]["error_code"], Error.NONE
        )
        answer = self.session(client_id="slow").fetch({self.key: []}, max_wait_ms=LONG_MS)
        self.assertEqual(locks_of(rows_of(answer)[self.key]), {0: 1})
        self.assertGreater(answer["throttle_time_ms"], LONG_MS)
        self.produce(1)
        series = 'streamit_quota_throttled_total{quota="fetch_bytes_per_s"}'
        before = self.host.metric(series, 0)
        self.session(client_id="slow").send("ShareFetch", {self.key: []}, max_wait_ms=LONG_MS)
        harness.until("a new connection is throttled too", lambda: self.host.metric(series, 0) > before)
        self.assertEqual(self.take(self.session()), {1: 1})

    def test_rights(self):
        self.start_secured(("write", "topic", "t"), t=1, secret=1)
        self.key = self.wire.call("Metadata", 12, topics=[{"name": "t"}])["topics"][0]["topic_id"], 0
        session = self.session()
        self.assertEqual(
            [
                self.beat()["error_code"],
                session.fetch()["error_code"],
                self.describe()["error_code"],
                self.progress(),
                self.reset(0),
                self.forget(),
                self.set({LIMIT: 2}),
                self.overrides(),
            ],
            [Error.GROUP_AUTHORIZATION_FAILED] * 8,
        )
        self.allow(("read", "group", "g"))
        self.assertEqual(
            [
                self.beat()["error_code"],
                rows_of(session.fetch({self.key: []}))[self.key]["error_code"],
                self.set({LIMIT: 2}),
            ],
            [Error.TOPIC_AUTHORIZATION_FAILED, Error.TOPIC_AUTHORIZATION_FAILED, Error.GROUP_AUTHORIZATION_FAILED],
        )
        self.allow(("read", "topic", "t"))
        self.join()
        self.produce(2)
        self.assertEqual(self.take(session), {0: 1, 1: 1})
        self.allow(("delete", "group", "missing"))
        self.assertEqual(self.forget("missing", "secret"), Error.TOPIC_AUTHORIZATION_FAILED)
        self.assertEqual(
            self.progress(t=[0], secret=[0]), {("t", 0): (0, 2), ("secret", 0): Error.TOPIC_AUTHORIZATION_FAILED}
        )
        for resource, name, code in [
            ("--topic", "t", Error.TOPIC_AUTHORIZATION_FAILED),
            ("--group", "g", Error.GROUP_AUTHORIZATION_FAILED),
        ]:
            self.cli_admin("acl", "add", "--principal", "User:anonymous", "--deny", "read", resource, name)
            self.assertEqual(self.ack(session, (0, 0, ACCEPT)), code)


class Groups(QueueCase):
    def test_members_and_kinds(self):
        self.begin(partitions=2)
        self.create("a", 1)
        for fields in (
            {"member_id": ""},
            {"group_id": ""},
            {"rack_id": ""},
            {"member_epoch": -2},
            {"subscribed_topic_names": []},
        ):
            self.assertEqual(self.beat(**fields)["error_code"], Error.INVALID_REQUEST, fields)
        self.beat(member_id="n", subscribed_topic_names=["t", "a", "none"], rack_id="r")
        members = {
            row["member_id"]: (
                row["rack_id"],
                {topic["topic_name"]: topic["partitions"] for topic in row["assignment"]["topic_partitions"]},
            )
            for row in self.describe()["members"]
        }
        self.assertEqual(members, {"m": (None, {"t": [0, 1]}), "n": ("r", {"t": [0, 1], "a": [0]})})
        self.assertEqual(self.commit(("t", 0, 0), group="c"), [Error.NONE])
        self.assertEqual(
            self.wire.call("ListGroups", 5, types_filter=["Share"])["groups"],
            [{"group_id": "g", "protocol_type": "share", "group_state": "Stable", "group_type": "share"}],
        )
        self.assertEqual(
            [
                self.beat(group_id="c")["error_code"],
                self.describe("c")["error_code"],
                self.progress("c"),
                self.reset(0, "c"),
                self.forget("c"),
                rows_of(self.session("c").fetch({self.key: []}, max_wait_ms=LONG_MS))[self.key]["error_code"],
            ],
            [Error.GROUP_ID_NOT_FOUND] * 6,
        )
        self.assertEqual(
            [*self.commit(("t", 0, 0)), self.delete(t=[0]), self.describe(api="ConsumerGroupDescribe")["error_code"]],
            [Error.GROUP_ID_NOT_FOUND] * 3,
        )
        self.assertEqual([self.offsets(), self.offsets({"t": [0]})], [{}, {("t", 0): -1}])
        self.assertEqual(
            self.wire.call("LeaveGroup", 0, group_id="g", member_id="m")["error_code"], Error.UNKNOWN_MEMBER_ID
        )
        self.assertEqual(self.wire.call("DescribeGroups", 5, groups=["g"])["groups"][0]["group_state"], "Dead")
        (described,) = self.wire.call("DescribeGroups", 6, groups=["g"])["groups"]
        self.assertEqual(described["error_code"], Error.GROUP_ID_NOT_FOUND)

    def test_offsets_change_only_without_members(self):
        self.begin()
        delete = functools.partial(self.wire.call, "DeleteGroups", 2, groups_names=["g"])
        self.produce(5)
        session = self.session()
        self.take(session)
        self.assertEqual(
            [self.ack(session, (0, 4, ACCEPT)), self.reset(3), self.forget(), delete()["results"][0]["error_code"]],
            [Error.NONE, Error.NON_EMPTY_GROUP, Error.NON_EMPTY_GROUP, Error.NON_EMPTY_GROUP],
        )
        self.beat(member_epoch=-1)
        self.assertEqual(
            [self.reset(3), self.reset(3, topic="none"), self.reset(1, "new")],
            [Error.NONE, Error.UNKNOWN_TOPIC_OR_PARTITION, Error.NONE],
        )
        self.assertEqual(
            self.progress(t=[1, 0], none=[0]), {("t", 0): (3, 2), ("t", 1): (-1, -1), ("none", 0): (-1, -1)}
        )
        self.assertEqual(self.take(session), {3: 1, 4: 1})
        self.assertEqual(
            [self.forget("new", "none"), self.forget("new"), self.progress("new")],
            [Error.UNKNOWN_TOPIC_OR_PARTITION, Error.NONE, {}],
        )
        self.assertEqual(
            [delete()["results"][0]["error_code"], self.describe()["error_code"]],
            [Error.NONE, Error.GROUP_ID_NOT_FOUND],
        )

    def test_settings(self):
        self.start()

        def alter(api, row, **fields):
            return self.wire.call(
                api, 1, resources=[{"resource_type": GROUP, "resource_name": "g", "configs": [row]}], **fields
            )["responses"][0]["error_code"]

        settings = {LIMIT: "2", "share.auto.offset.reset": "earliest", "share.retry.backoff.ms": "7"}
        settings["consumer.heartbeat.interval.ms"] = "9000"
        self.assertEqual(
            [
                self.set(settings),
                self.set({LIMIT: 3, "x": 1}),
                self.set({"share.isolation.level": "read_uncommitted"}),
                self.set({}, ""),
                alter("IncrementalAlterConfigs", {"name": LIMIT, "value": "3", "config_operation": 2}),
                alter("AlterConfigs", {"name": LIMIT, "value": "3"}, validate_only=True),
            ],
            [
                Error.NONE,
                Error.INVALID_CONFIG,
                Error.INVALID_CONFIG,
                Error.INVALID_REQUEST,
                Error.INVALID_CONFIG,
                Error.NONE,
            ],
        )
        self.assertEqual(
            [self.overrides(), self.overrides("other"), self.overrides("")], [settings, {}, Error.INVALID_REQUEST]
        )
        listed = self.wire.call("ListConfigResources", 1)["config_resources"]
        self.assertEqual([(row["resource_type"], row["resource_name"]) for row in listed], [(4, "1"), (GROUP, "g")])
        self.assertEqual(
            [alter("AlterConfigs", {"name": LIMIT, "value": "3"}), self.overrides()],
            [Error.NONE, {LIMIT: "3", "share.retry.backoff.ms": "7"}],
        )
        self.assertEqual([self.set(dict.fromkeys(settings)), self.overrides()], [Error.NONE, {}])


if __name__ == "__main__":
    harness.main()
