#!/usr/bin/env tests/python
"""What a Kafka site brings along: rules for hosts, full rules for the cluster, and quotas of a user's client ID."""

import harness
from kafka_security import (
    ALL,
    ALTER,
    CLUSTER,
    CLUSTER_ACTION,
    DENY,
    DESCRIBE,
    GROUP,
    IDEMPOTENT_WRITE,
    PREFIXED,
    PRODUCE_RATE,
    READ,
    TOPIC,
    WRITE,
    KafkaSecurityCase,
    acl_filter,
    rule,
)
from kafka_wire import Error

HERE, THERE = "127.0.0.1", "127.0.0.2"
REFUSED = Error.CLUSTER_AUTHORIZATION_FAILED
FAST = 1 << 30


def on_cluster(operation, **fields):
    return rule(CLUSTER, "kafka-cluster", operation, **fields)


def create_topic(wire, name, **fields):
    topics = [{"name": name, "num_partitions": 1, "replication_factor": 1}]
    return wire.call("CreateTopics", 5, topics=topics, timeout_ms=600000, **fields)["topics"][0]["error_code"]


def cluster_operations(wire):
    return wire.call("DescribeCluster", 0, include_cluster_authorized_operations=True)["cluster_authorized_operations"]


class Site(KafkaSecurityCase):
    def begin(self, *sets, **options):
        self.start(*sets, **options)
        self.root = self.admin()
        self.assertEqual([self.root.set_user("eve"), create_topic(self.root, "t")], [Error.NONE] * 2)

    def add(self, *rules):
        self.assertEqual(self.root.create(*rules), [Error.NONE] * len(rules))

    def limit(self, entity, rate):
        self.assertEqual(self.root.set_quota(entity, producer_byte_rate=rate), Error.NONE)

    def eve(self, host=HERE, **options):
        return self.connect(source_address=(host, 0), **options).login("eve")

    def is_slowed(self, client_id):
        code, delay_ms = self.eve(client_id=client_id).produce(size=10000)
        self.assertEqual(code, Error.NONE)
        return delay_ms > 0

    def powers(self, wire):
        """What a client may do of the things that only a full rule allows."""
        results = {
            "add": wire.create(rule(TOPIC, "x", READ)) == [Error.NONE],
            "remove": wire.delete(acl_filter(name="x")) != [REFUSED],
            "list": wire.users() != REFUSED,
            "create": create_topic(wire, "new", validate_only=True) == Error.NONE,
        }
        return {name for name, allowed in results.items() if allowed}

    def test_rules_for_hosts(self):
        def writers():
            return [host for host in (HERE, THERE) if self.eve(host).produce()[0] == Error.NONE]

        self.begin()
        rules = [rule(TOPIC, "t", WRITE, host=host) for host in (THERE, "0:0:0:0:0:0:0:1", "localhost", "topic")]
        rules.append(rule(GROUP, "g", WRITE))  # Kafka stores it, although a group has no such operation
        self.add(*rules)
        self.assertEqual((writers(), self.root.rules(principal="User:eve")), ([THERE], sorted(rules)))

        everywhere, denial = rule(TOPIC, "t", WRITE), rule(
            TOPIC, "*", ALL, principal="User:*", host=THERE, permission=DENY
        )
        self.add(everywhere, denial)
        self.assertEqual(writers(), [HERE])
        self.assertEqual(
            self.root.delete(acl_filter(TOPIC, host="*"), acl_filter(host=THERE, name="*")), [[everywhere], [denial]]
        )
        self.assertEqual(writers(), [THERE])

        line = "--principal eve --allow write --topic t --host".split()
        self.own("acl", "add", *line, HERE)
        self.own("acl", "remove", *line, THERE)
        self.assertIn("name the host", self.own("acl", "remove", *line[:-1], status=1).err)
        self.assertIn("no rule allows", self.own("acl", "remove", *line, THERE, status=1).err)
        self.assertEqual(writers(), [HERE])
        self.assertRegex(
            self.own("acl", "list", "--principal", "eve").out, rf"User:eve +allow +write +topic +t +{HERE}\n"
        )
        self.assertIn("not an IP address", self.own("acl", "add", *line, "alpha", status=1).err)
        self.own("user", "delete", "eve")
        self.assertEqual(self.root.rules(), [])

        many = [rule(TOPIC, "t", READ, host=f"::{i:x}") for i in range(4001)]
        self.add(*many[1:])
        self.assertEqual(self.root.create(many[0]), [Error.POLICY_VIOLATION])

    def test_only_the_members_of_a_denied_host_are_removed(self):
        def join(host, group):
            fields = {"subscribed_topic_names": ["t"], "rebalance_timeout_ms": 600000, "topic_partitions": []}
            wire = self.eve(host)
            wire.call("FindCoordinator", 3, key=group)
            return wire.call("ConsumerGroupHeartbeat", 1, group_id=group, member_id=host, **fields)["error_code"]

        def members(group):
            (described,) = self.root.call("ConsumerGroupDescribe", 0, group_ids=[group])["groups"]
            return [member["member_id"] for member in described["members"]]

        self.begin("broker.offsets_partitions=1", "broker.group_session_timeout_ms=600000")
        self.add(rule(TOPIC, "t", READ), rule(GROUP, "*", READ))
        for group, denied in ("g", (GROUP, "g")), ("h", (TOPIC, "t")):
            for host in HERE, THERE:
                harness.until("the member has joined", lambda: join(host, group) == Error.NONE)
            self.add(rule(*denied, ALL, host=THERE, permission=DENY))
            harness.until("one member is left", lambda: members(group) == [HERE])

    def test_full_rules_for_the_cluster(self):
        self.begin("plugins.auth_acl.anonymous=allow")
        eve = self.eve()
        self.assertEqual(self.powers(self.connect()), {"create"})
        for rules, powers in [
            ([on_cluster(DESCRIBE)], {"list"}),
            ([on_cluster(ALTER)], {"add", "remove", "list"}),
            ([on_cluster(ALL, host=THERE)], set()),
            ([on_cluster(ALL), on_cluster(ALTER, host=HERE, permission=DENY)], {"list", "create"}),
            ([on_cluster(ALL)], {"add", "remove", "list", "create"}),
        ]:
            self.root.delete(acl_filter())
            self.add(*rules)
            self.assertEqual((self.powers(eve), self.root.rules()), (powers, sorted(rules)))

        self.assertEqual(cluster_operations(eve), cluster_operations(self.root))

        # She can neither become the superuser nor lock it out.
        self.assertEqual([eve.set_user("admin"), eve.set_user("new")], [REFUSED] * 2)
        self.assertEqual(eve.create(on_cluster(ALL, principal="User:admin", permission=DENY)), [Error.NONE])
        login = ["--allow-plaintext", "--user", "eve", "--password-file", self.path("password")]
        self.assertRegex(
            self.cli(self.host, "acl", "list", options=login).out, r"User:eve +allow +all +cluster +full\n"
        )
        self.own("acl", "remove", "--principal", "eve", "--allow", "all", "--cluster")
        self.assertEqual(self.powers(eve), set())

    def test_a_full_rule_lists_all_groups(self):
        def commit():
            self.root.call("FindCoordinator", 3, key="g")
            answer = self.root.call("OffsetCommit", 8, group_id="g", topics=[{"name": "t", "partitions": [{}]}])
            return answer["topics"][0]["partitions"][0]["error_code"]

        self.begin("broker.offsets_partitions=1")
        harness.until("the group exists", lambda: commit() == Error.NONE)
        for options, groups in ([], []), (["--full"], ["g"]):
            self.own("acl", "add", "--principal", "eve", "--allow", "describe", "--cluster", *options)
            self.assertEqual([row["group_id"] for row in self.eve().call("ListGroups", 4)["groups"]], groups)

    def test_a_producer_id_needs_a_right_to_write(self):
        def deny(name, **fields):
            return rule(TOPIC, name, WRITE, permission=DENY, **fields)

        self.begin()
        eve, one, prefix = self.eve(), rule(TOPIC, "ab", WRITE), rule(TOPIC, "ab", ALL, PREFIXED)
        for code, *rules in [
            (REFUSED, rule(TOPIC, "*", READ), rule(GROUP, "*", ALL), rule(TOPIC, "*", WRITE, principal="User:eve2")),
            (REFUSED, rule(TOPIC, "ab", WRITE, host=THERE)),
            (REFUSED, one, deny("ab", principal="User:*")),
            (REFUSED, one, prefix, deny("a", pattern=PREFIXED)),
            (Error.NONE, one, *(deny(name) for name in "bcde")),
            (Error.NONE, one, on_cluster(ALL, permission=DENY)),
            (Error.NONE, one, prefix, deny("ab"), deny("abc", pattern=PREFIXED)),
            (Error.NONE, rule(TOPIC, "*", WRITE, principal="User:*", host=HERE)),
            (Error.NONE, rule(TOPIC, "x", READ), on_cluster(IDEMPOTENT_WRITE)),
        ]:
            self.root.delete(acl_filter())
            self.add(*rules)
            self.assertEqual(eve.call("InitProducerId", 4, transactional_id=None)["error_code"], code, rules)

    def test_rights_decide_the_error_for_what_does_not_exist(self):
        def errors(wire):
            fetched = wire.call("Fetch", 12, topics=[{"topic": "", "partitions": [{}]}])["responses"][0]["partitions"]
            logger = wire.call("IncrementalAlterConfigs", 1, resources=[{"resource_type": 8, "resource_name": "1"}])
            return wire.produce("")[0], fetched[0]["error_code"], logger["responses"][0]["error_code"]

        self.begin()
        denied, unknown = Error.TOPIC_AUTHORIZATION_FAILED, Error.UNKNOWN_TOPIC_OR_PARTITION
        self.add(rule(TOPIC, "t", DESCRIBE, PREFIXED))
        deleted = self.eve().call("DeleteTopics", 5, topic_names=["t", "t2", "u"])["responses"]
        self.assertEqual(
            ([row["error_code"] for row in deleted], errors(self.eve()), errors(self.root)),
            ([denied, unknown, denied], (denied, denied, REFUSED), (unknown, unknown, Error.INVALID_REQUEST)),
        )

    def test_quotas_of_a_user_with_a_client_id(self):
        self.begin()
        self.add(rule(TOPIC, "t", WRITE))
        self.limit({"client-id": None}, 1)
        self.limit({"user": "eve"}, FAST)
        self.limit({"client-id": "slow", "user": "eve"}, 2)
        self.own("quota", "set", "--principal", "*", "--for-client-id", "*", "producer_byte_rate=3")
        self.assertEqual([self.is_slowed("other"), self.is_slowed("slow")], [False, True])

        alone, pair = {("user", "eve"): {PRODUCE_RATE: FAST}}, {("user", "eve", "client-id", "slow"): {PRODUCE_RATE: 2}}
        named, default, every = ("user", 0, "eve"), ("user", 1, None), ("client-id", 2, None)
        self.assertEqual(self.root.quotas(named), {**alone, **pair})
        self.assertEqual(self.root.quotas(named, strict=True), alone)
        self.assertEqual(self.root.quotas(every, named, strict=True), pair)
        self.assertEqual(self.root.quotas(default), {("user", None, "client-id", None): {PRODUCE_RATE: 3}})

        self.own("quota", "remove", "--principal", "eve")
        self.assertRegex(self.own("quota", "list").out, r"principal +User:eve +producer_byte_rate +2 +slow\n")
        self.own("quota", "remove", "--principal", "eve", "--for-client-id", "slow")
        self.assertEqual(self.root.quotas(named), {})

    def test_kafkas_tools_do_not_widen_stored_rules_and_quotas(self):
        """The command stores them in the form that releases before 0.5.0 also used for Kafka's tools."""
        self.begin()
        for operation in "all", "alter", "describe":
            self.own("acl", "add", "--principal", "eve", "--allow", operation, "--cluster")
        self.own("quota", "set", "--for-client-id", "*", "producer_byte_rate=1")

        # A tool that keeps its rules in a file creates all of them at each run.
        self.add(rule(TOPIC, "t", WRITE), *(on_cluster(operation) for operation in (ALL, ALTER, DESCRIBE)))
        self.limit({"client-id": None}, 1)
        self.limit({"user": "eve"}, FAST)
        self.assertEqual((self.powers(self.eve()), self.is_slowed("c")), (set(), True))
        self.assertEqual(cluster_operations(self.eve()) & 1 << CLUSTER_ACTION, 0)

        self.own(*"acl add --principal eve --allow alter --cluster --full".split())
        self.assertEqual(self.powers(self.eve()), {"add", "remove", "list"})


if __name__ == "__main__":
    harness.main()
