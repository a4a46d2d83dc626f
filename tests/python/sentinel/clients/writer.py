"""Increments one key per client, ten times a second. SENTINELS and GROUP locate the primary.

Celery's key is incremented by a task, so this module is also the worker's application.
"""

from __future__ import annotations

import logging
import os
import threading
import time

import celery
import redis

GROUP = os.environ["GROUP"]
SENTINELS = [address.split(":") for address in os.environ["SENTINELS"].split(",")]
# These clients do not subscribe to events, so only a timeout reveals a frozen primary.
TIMEOUT = {"socket_timeout": 2}
# By default, redis-py retries a dead Sentinel for seconds before it asks the next one.
OPTIONS = {"sentinel_kwargs": {"retry": None, **TIMEOUT}, "min_other_sentinels": 2, **TIMEOUT}

app = celery.Celery(broker=";".join(f"sentinel://{host}:{port}" for host, port in SENTINELS))
app.conf.broker_transport_options = {"master_name": GROUP, "health_check_interval": 2, **OPTIONS}


@app.task(name="increment")
def increment(host, port):
    with redis.Redis(host, port, retry=None, **TIMEOUT) as broker:
        broker.incr("Celery")


def send_task():
    # The task names its broker, so that one which passed through a former primary does not count.
    with app.producer_or_acquire() as producer:
        broker = producer.channel.client
        # A backlog of tasks would hide the worker's recovery.
        if broker.llen(app.conf.task_default_queue) == 0:
            increment.apply_async(broker.client_info()["laddr"].split(":"), producer=producer)


def repeat(write):
    while True:
        try:
            write()
        except Exception:
            logging.exception("cannot write")
        time.sleep(0.1)


if __name__ == "__main__":
    threading.Thread(target=repeat, args=[send_task]).start()
    primary = redis.Sentinel(SENTINELS, **OPTIONS).master_for(GROUP)
    repeat(lambda: primary.incr("redis-py"))
