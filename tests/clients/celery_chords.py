"""Celery's chords: workers on all nodes finish the tasks of a header, and exactly one of them starts the callback."""
import os
import subprocess
import sys

import celery
import celery.exceptions
import redis

URLS = os.environ["REDIS_URLS"].split(",")
TIMEOUT = 60

app = celery.Celery("celery_chords", broker=URLS[0], backend=URLS[0])
app.conf.update(broker_connection_retry_on_startup=True, result_expires=600, worker_prefetch_multiplier=1)
client = redis.Redis.from_url(URLS[0])


@app.task
def square(number):
    client.hincrby("chords:squares", number)
    return number * number


@app.task
def collect(results, name):
    client.hincrby("chords:callbacks", name)
    return results


@app.task
def total(results):
    return sum(results)


@app.task
def fail():
    raise ValueError("planned failure")


def start_worker(index):
    options = ["--pool", "prefork", "--concurrency", "2", "--hostname", f"worker-{index}", "--loglevel", "ERROR"]
    command = [sys.executable, "-m", "celery", "--quiet", "--app", "celery_chords", "worker", *options]
    environment = {**os.environ, "REDIS_URLS": URLS[index % len(URLS)], "C_FORCE_ROOT": "1"}
    return subprocess.Popen([*command, "--without-gossip", "--without-mingle"], env=environment)


def callbacks_get_all_results_in_order():
    headers = [range(first, first + 20) for first in range(0, 120, 20)]
    results = [celery.chord(square.s(n) for n in header)(collect.s(f"chord-{header[0]}")) for header in headers]
    for header, result in zip(headers, results):
        assert result.get(TIMEOUT) == [n * n for n in header], result.result


def chords_can_be_nested():
    inner = [celery.chord([square.s(n), square.s(n + 1)], total.s()) for n in (120, 122)]
    result = celery.chord(inner)(collect.s("nested")).get(TIMEOUT)
    assert result == [120**2 + 121**2, 122**2 + 123**2], result


def failed_task_fails_the_chord():
    result = celery.chord([square.s(124), fail.s(), square.s(125)])(collect.s("failed"))
    error = result.get(TIMEOUT, propagate=False)
    assert isinstance(error, celery.exceptions.ChordError) and "planned failure" in str(error), error


def every_task_ran_once():
    squares, callbacks = client.hgetall("chords:squares"), client.hgetall("chords:callbacks")
    assert squares == {b"%d" % n: b"1" for n in range(126)}, squares
    assert callbacks == {b"nested": b"1"} | {b"chord-%d" % n: b"1" for n in range(0, 120, 20)}, callbacks


def all_workers_answer():
    for _ in range(TIMEOUT):
        if len(app.control.ping(timeout=1, limit=3)) == 3:
            return
    raise AssertionError("fewer than three workers answer a ping")


def main():
    workers = [start_worker(index) for index in range(3)]
    try:
        for check in (
            all_workers_answer,
            callbacks_get_all_results_in_order,
            chords_can_be_nested,
            failed_task_fails_the_chord,
            every_task_ran_once,
        ):
            print(check.__name__, flush=True)
            check()
    finally:
        for worker in workers:
            worker.terminate()


if __name__ == "__main__":
    main()
