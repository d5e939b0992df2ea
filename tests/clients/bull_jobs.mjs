// bull: producers and workers on all nodes share each queue.
import Queue from "bull";
import assert from "node:assert/strict";
import { failOnError, onEachNode, range, runChecks, sleep, sorted, until } from "./checks.mjs";

const queuesOf = (name, options) => onEachNode((url) => failOnError(new Queue(name, url, options)));
const processAll = (queues, work) => queues.forEach((queue) => queue.process(4, work));
const close = (queues) => Promise.all(queues.map((queue) => queue.close()));

// Waits for the finished jobs, then asserts that all other states are empty.
async function expectCounts(queue, expected) {
  const { completed = 0, failed = 0 } = expected;
  const finished = () => queue.getJobCountByTypes("completed", "failed");
  await until(`${completed + failed} finished jobs`, async () => (await finished()) >= completed + failed);
  const counts = Object.entries(await queue.getJobCounts()).filter(([, count]) => count > 0);
  assert.deepEqual(Object.fromEntries(counts), expected);
}

async function everyJobRunsOnce() {
  const [queues, ran] = [queuesOf("bull-once"), []];
  queues.forEach((queue) => queue.setMaxListeners(0));
  processAll(queues, async ({ data }) => (ran.push(data.number), data.number ** 2));
  const added = await Promise.all([
    queues[0].addBulk(range(50).map((number) => ({ data: { number } }))),
    ...range(150).map((number) => queues[number % 3].add({ number: 50 + number })),
  ]);
  const results = await Promise.all(added.flat().map((job) => job.finished()));
  assert.deepEqual(results, range(200).map((number) => number ** 2));
  assert.deepEqual(sorted(ran), range(200));
  await expectCounts(queues[1], { completed: 200 });
  await queues[2].obliterate();
  await expectCounts(queues[0], {});
  await close(queues);
}

async function duplicatesAreDropped() {
  const queues = queuesOf("bull-duplicates");
  await Promise.all(range(10).flatMap((number) => queues.map((queue) => queue.add({}, { jobId: `order-${number}` }))));
  await expectCounts(queues[0], { waiting: 10 });
  await close(queues);
}

async function failedJobsAreRetried() {
  const [queues, attempts] = [queuesOf("bull-retries"), range(12).map(() => 0)];
  // Even jobs succeed at the third attempt, and odd jobs never do.
  processAll(queues, async ({ data: { number } }) => {
    if (++attempts[number] < 3 || number % 2) throw new Error(`attempt ${attempts[number]}`);
  });
  await Promise.all(range(12).map((number) => queues[number % 3].add({ number }, { attempts: 3, backoff: 50 })));
  await expectCounts(queues[0], { completed: 6, failed: 6 });
  assert.deepEqual(attempts, Array(12).fill(3));
  assert.deepEqual((await queues[1].getFailed()).map((job) => job.failedReason), Array(6).fill("attempt 3"));
  await close(queues);
}

async function delayedJobsWait() {
  const [queues, waited] = [queuesOf("bull-delays"), []];
  processAll(queues, async (job) => void waited.push(Date.now() - job.timestamp));
  await Promise.all(range(9).map((number) => queues[number % 3].add({}, { delay: 300 })));
  await expectCounts(queues[0], { completed: 9 });
  assert.equal(waited.length, 9);
  assert.ok(Math.min(...waited) >= 300, `jobs waited ${waited} ms`);
  await close(queues);
}

async function prioritiesSetTheOrder() {
  const [queues, ran] = [queuesOf("bull-priorities"), []];
  const shuffled = range(20).map((index) => (index * 7) % 20);
  await Promise.all(shuffled.map((number) => queues[number % 3].add({ number }, { priority: number + 1 })));
  queues[0].process(async (job) => void ran.push(job.data.number));
  await expectCounts(queues[1], { completed: 20 });
  assert.deepEqual(ran, range(20));
  await close(queues);
}

async function rateLimitIsExact() {
  const queues = queuesOf("bull-rate", { limiter: { max: 7, duration: 3_600_000 } });
  await queues[0].addBulk(range(30).map(() => ({ data: {} })));
  processAll(queues, async () => {});
  await until("23 delayed jobs", async () => (await queues[1].getDelayedCount()) >= 23);
  // Gives the workers time to exceed the limit.
  await sleep(200);
  await expectCounts(queues[2], { completed: 7, delayed: 23 });
  await close(queues);
}

await runChecks(
  everyJobRunsOnce,
  duplicatesAreDropped,
  failedJobsAreRetried,
  delayedJobsWait,
  prioritiesSetTheOrder,
  rateLimitIsExact,
);
