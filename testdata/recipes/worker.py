"""Usage: worker.py [PATH]

Runs an RQ worker for the tasks of shop.py. With a path, enqueues one task, and prints its result.
"""

import contextlib
import importlib
import os
import pathlib
import sys
import time

import redis
import rq

queue = rq.Queue(connection=redis.Redis("127.0.0.1", int(os.environ["PORT"])))

if len(sys.argv) > 1:
    task = queue.enqueue("shop.handle", sys.argv[1], job_timeout=-1)
    while task.get_status() in ("queued", "started"):
        time.sleep(0.1)
    task.refresh()
    print(task.result, end="")
    sys.exit()

ready = pathlib.Path("ready")
ready.unlink(missing_ok=True)
while not ready.exists():  # it keeps retrying, so only the probe reveals a bad value
    with contextlib.suppress(ValueError, redis.ConnectionError):
        importlib.import_module("shop")
        queue.connection.ping()
        ready.touch()
    time.sleep(0.2)
# The default class runs each task in a session of its own, which would outlive -kill.
rq.SimpleWorker(queue, connection=queue.connection).work()
