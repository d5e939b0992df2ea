"""rq: a job, a job that fails, and one for later."""
import datetime
import os
import subprocess
import sys
import time

import redis
import rq


def mesh():
    return redis.Redis(
        host="mesh.test",
        password=os.environ["TOKEN"],
        ssl=True,
        ssl_ca_certs="ca.pem",
        retry=redis.retry.Retry(redis.backoff.ExponentialBackoff(), 3),
        retry_on_error=[redis.ConnectionError],
    )


def square(number):
    return number * number


def fail():
    raise ValueError("as it should")


def ended(job, limit=20):
    """Waits for a job's end: its state, and its result or error. While a node dies, the state can appear before the result."""
    until = time.monotonic() + limit
    while True:
        state, result = job.get_status(refresh=True), job.latest_result()
        if state in ("finished", "failed") and result:
            return state, result.exc_string if state == "failed" else result.return_value
        if time.monotonic() > until:
            raise redis.TimeoutError(f"after {limit} s a job is {state}")
        time.sleep(0.05)


def work(queue, number):
    # By name: the worker imports this file.
    done = queue.enqueue("rq_jobs.square", number)
    failed = queue.enqueue("rq_jobs.fail")
    later = queue.enqueue_in(datetime.timedelta(seconds=0.1), "rq_jobs.square", number)
    for state, left in map(ended, (done, later)):
        # While a node dies, the worker can fail to note what a job did. Then rq counts the job as failed.
        if state == "failed":
            raise redis.RedisError(left.strip().splitlines()[-1])
        if left != number * number:
            return False
    state, left = ended(failed)
    return state == "failed" and "as it should" in left


def start():
    # `rq worker --with-scheduler --maintenance-interval 5` does the same.
    return subprocess.Popen([sys.executable, __file__, "worker"], stdin=subprocess.DEVNULL, stdout=sys.stderr)


def main():
    worker, queue = start(), rq.Queue("rq_jobs", connection=mesh())
    for line in sys.stdin:
        # A worker ends at some errors. A service manager starts it again, as this does.
        if worker.poll() is not None:
            worker = start()
        try:
            print("ok" if work(queue, int(line)) else "wrong answers", flush=True)
        except redis.RedisError as error:
            print("failed:", type(error).__name__, error, flush=True)
    worker.terminate()


if __name__ == "__main__":
    if sys.argv[1:] == ["worker"]:
        # The scheduler ends at some errors, too. The worker looks after it so often, in seconds.
        worker = rq.Worker(["rq_jobs"], connection=mesh(), maintenance_interval=5)
        worker.work(with_scheduler=True, logging_level="WARNING")
    else:
        main()
