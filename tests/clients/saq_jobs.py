"""saq: producers and workers on all nodes share one queue."""
import asyncio
import collections
import logging
import os
import time

from saq import Queue, Status, Worker

URLS = os.environ["REDIS_URLS"].split(",")
TIMEOUT = 60
attempts = collections.Counter()
errors = []


class ErrorLog(logging.Handler):
    """A worker logs a failed command and continues. Without faults, only the planned failures may appear."""

    def emit(self, record):
        if not (record.exc_info and isinstance(record.exc_info[1], PlannedFailure)):
            errors.append(self.format(record))


class PlannedFailure(Exception):
    pass


async def square(_context, *, number):
    attempts["square", number] += 1
    return number * number


async def flaky(_context, *, number):
    """Even jobs succeed at the third attempt, and odd jobs never do."""
    attempts["flaky", number] += 1
    if attempts["flaky", number] < 3 or number % 2:
        raise PlannedFailure


async def clock(_context):
    return time.time()


async def finished(job):
    # Polls, because `refresh` misses a job that finishes just before it subscribes.
    async with asyncio.timeout(TIMEOUT):
        while not job.completed:
            await asyncio.sleep(0.05)
            await job.refresh()
    return job


async def every_job_runs_once(queues):
    parts = [[{"number": number} for number in range(first, first + 60)] for first in (0, 60, 120)]
    results = await asyncio.gather(
        *(queue.map("square", part, timeout=TIMEOUT, poll_interval=0.1) for queue, part in zip(queues, parts))
    )
    assert [result for part in results for result in part] == [number * number for number in range(180)], results
    assert attempts == {("square", number): 1 for number in range(180)}, attempts


async def failed_jobs_are_retried(queues):
    jobs = [await queues[number % 3].enqueue("flaky", number=number, retries=3) for number in range(12)]
    statuses = [(await finished(job)).status for job in jobs]
    assert statuses == [Status.COMPLETE, Status.FAILED] * 6, statuses
    assert [attempts["flaky", number] for number in range(12)] == [3] * 12, attempts


async def scheduled_job_waits(queues):
    due = int(time.time()) + 2
    job = await finished(await queues[0].enqueue("clock", scheduled=due))
    assert job.result >= due, job


async def duplicates_are_dropped(queues):
    tomorrow = int(time.time()) + 86_400
    added = [queue.enqueue("clock", key=f"order-{n}", scheduled=tomorrow) for n in range(10) for queue in queues]
    jobs = [job for job in await asyncio.gather(*added) if job]
    assert sorted(job.key for job in jobs) == [f"order-{n}" for n in range(10)], jobs
    await jobs[0].abort("cancelled")
    counts = [await queues[1].count(kind) for kind in ("queued", "active", "incomplete")]
    assert counts == [0, 0, 9], counts


async def main():
    logging.getLogger("saq").addHandler(ErrorLog(logging.ERROR))
    queues = [Queue.from_url(URLS[index % len(URLS)]) for index in range(3)]
    # The sweep at a worker's start would abort a job that another worker has dequeued but not yet marked as active.
    await queues[0].sweep(lock=600)
    workers = [Worker(queue, [square, flaky, clock], concurrency=4, dequeue_timeout=1) for queue in queues]
    running = [asyncio.create_task(worker.start()) for worker in workers]
    for check in (every_job_runs_once, failed_jobs_are_retried, scheduled_job_waits, duplicates_are_dropped):
        print(check.__name__, flush=True)
        try:
            await check(queues)
        finally:
            assert not errors, errors[0]
    await asyncio.gather(*(worker.stop() for worker in workers))
    await asyncio.gather(*running)
    await asyncio.gather(*(queue.disconnect() for queue in queues))


asyncio.run(main())
