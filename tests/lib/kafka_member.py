"""A member of a classic group: librdkafka in a process of its own, so that it can be killed and paused.

Worker has the interface of group_member.Worker. A Kafka consumer learns late that it was removed from its group. So a
span here is the time in which it certainly owned a partition: from the assignment to its last commit that succeeded.
"""

import json
import signal
import subprocess
import sys
import threading
import time

COMMIT_EVERY_S = 0.1


def consume(topics, config):
    """The member's process. It prints each event with its time, and leaves the group at SIGTERM."""
    import confluent_kafka  # pylint: disable=import-outside-toplevel

    consumer, positions, leaving = confluent_kafka.Consumer(config), {}, []
    signal.signal(signal.SIGTERM, lambda *_: leaving.append(True))

    def tell(event, rows):
        print(json.dumps([event, time.monotonic(), rows]), flush=True)

    def commit():
        rows = [(*key, offset) for key, offset in positions.items()]
        if rows:
            tell("commit", rows)
            try:
                answers = consumer.commit(
                    offsets=[confluent_kafka.TopicPartition(*row) for row in rows], asynchronous=False
                )
            except confluent_kafka.KafkaException:
                return
            tell("committed", [(row.topic, row.partition) for row in answers if not row.error])

    def lose(_, rows):
        tell("revoked", [(row.topic, row.partition) for row in rows])
        for row in rows:
            positions.pop((row.topic, row.partition), None)

    def revoke(_, rows):
        commit()
        lose(_, rows)

    consumer.subscribe(
        topics,
        on_assign=lambda _, rows: tell("assigned", [(row.topic, row.partition) for row in rows]),
        on_revoke=revoke,
        on_lost=lose,
    )
    due = 0
    while not leaving:
        message = consumer.poll(0.05)  # `consume` can return records of a partition that it has just revoked
        if message is not None and message.error():
            tell("error", str(message.error()))
        elif message is not None:
            positions[message.topic(), message.partition()] = message.offset() + 1
            tell("record", (message.topic(), message.partition(), message.offset(), message.value().decode()))
        if time.monotonic() > due:
            commit()
            due = time.monotonic() + COMMIT_EVERY_S
    consumer.close()


class Worker:
    kept = ()

    def __init__(self, cluster, group, topics, session_ms, strategy):
        config = {
            "bootstrap.servers": cluster.kafka,
            "group.id": group,
            "session.timeout.ms": session_ms,
            "heartbeat.interval.ms": 300,
            "partition.assignment.strategy": strategy,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "reconnect.backoff.max.ms": 1000,
            "log_level": 2,
        }
        self.process = subprocess.Popen(
            [sys.executable, "-B", __file__, json.dumps([topics, config])], stdout=subprocess.PIPE
        )
        self.id = f"process {self.process.pid}"
        self.rows, self.sent = {}, {}  # by (topic, partition): its span; its last commit
        self.seen, self.spans, self.commits, self.error = [], [], [], None
        self.thread = threading.Thread(target=self._listen, daemon=True)
        self.thread.start()

    def _listen(self):
        from group_member import (
            Commit,
            Span,
        )  # pylint: disable=import-outside-toplevel; the member's process does not need gRPC

        for line in self.process.stdout:
            event, at, rows = json.loads(line)
            if event == "error":
                self.error = rows
            elif event == "record":
                self.seen.append(tuple(rows))
                span = self.rows[tuple(rows[:2])]
                span.offset = rows[2] if span.offset is None else span.offset
            elif event == "commit":
                self.sent = {
                    (topic, partition): Commit((topic, partition), offset) for topic, partition, offset in rows
                }
                for commit in self.sent.values():
                    commit.sent = at
                self.commits += self.sent.values()
            elif event == "committed":
                for key in map(tuple, rows):
                    self._confirm(self.rows[key], self.sent[key], at)
            elif event == "assigned":
                self.rows.update({key: Span(self, key, None, at) for key in map(tuple, rows)})
            else:
                for key in map(tuple, rows):
                    self.rows.pop(key, None)

    def _confirm(self, span, commit, at):
        commit.status, commit.answered = "OK", at
        first, span.end = span.end is None, commit.sent
        if first:
            self.spans.append(span)

    def hang(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def _end(self, number):
        self.process.send_signal(number)
        self.process.wait()
        self.thread.join()
        self.process.stdout.close()

    def crash(self):
        self._end(signal.SIGKILL)

    def leave(self):
        self._end(signal.SIGTERM)


if __name__ == "__main__":
    consume(*json.loads(sys.argv[1]))
