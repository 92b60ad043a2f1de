"""The librdkafka workers of bench/workers.py. The arguments and the output are those of SlowWorkers.java, without an
acquire mode."""

import os
import sys
import threading
import time
import traceback

from confluent_kafka import AcknowledgeType, ShareConsumer


def work(servers, job_ms, group):
    try:
        worker = ShareConsumer(
            {
                "bootstrap.servers": servers,
                "group.id": group,
                "share.acknowledgement.mode": "explicit",
                "max.poll.records": 1,
                "log_level": 2,
            }
        )
        worker.subscribe([group])
        while True:
            for job in worker.poll(1):
                time.sleep(job_ms / 1000)
                worker.acknowledge(job, AcknowledgeType.ACCEPT)
                confirmed = not any(worker.commit_sync().values())
                os.write(1, f"{group} {job.value().decode()} {confirmed:d}\n".encode())
    except Exception:
        traceback.print_exc()
        os._exit(1)


if __name__ == "__main__":
    for name in sys.argv[3:]:
        threading.Thread(target=work, args=(sys.argv[1], int(sys.argv[2]), name)).start()
