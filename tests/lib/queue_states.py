"""Puts a queue group into a known state, for the tests of what an operator sees."""

import harness
import kafka_queue

DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"


def half_done(case, server, kafka, group, topic, *settings):
    """Produce the values 0 to 9 to partition 0 of an empty topic, and deliver six: 1 and 4 are released, 2 is rejected,
    the others are accepted.
    The worker then leaves. @param server  as for case.cli  @param settings  KEY=VALUE"""
    case.cli(
        server,
        "group",
        "alter",
        group,
        *(f"--config={setting}" for setting in ("share.auto.offset.reset=earliest", *settings)),
    )
    case.cli(server, "produce", topic, "--partition", 0, data=b"".join(b"%d\n" % i for i in range(10)))
    with kafka_queue.Worker(kafka, group, [topic]) as worker:
        got = worker.take(6)
        for kind, offsets in (kafka_queue.ACCEPT, (0, 3, 5)), (kafka_queue.REJECT, (2,)), (kafka_queue.RELEASE, (1, 4)):
            case.assertEqual(len(worker.acknowledge([got[offset] for offset in offsets], kind)), len(offsets))


def wait_for(case, server, group, **expected):
    """Wait until the first partition in the description of the group has these values. @return the description"""
    seen = {}

    def described():
        seen.update(case.cli(server, "group", "describe", group, "--json").json)
        return expected.items() <= seen["partitions"][0].items()

    harness.until(lambda: f"{seen.get('partitions')} has {expected}", described)
    return seen


def fail_all(case, server, kafka, values):
    """Produce jobs to the topic t, and let the group q give them up."""
    case.cli(server, "group", "alter", "q", "--config", "share.delivery.count.limit=1")
    case.cli(server, "produce", "t", data=b"".join(value + b"\n" for value in values))
    with kafka_queue.Worker(kafka, "q", ["t"]) as worker:
        worker.acknowledge(worker.take(len(values)), kafka_queue.RELEASE)
    wait_for(case, server, "q", failed=len(values), committed=len(values), lag=0, unfinished=0, dead=0)
