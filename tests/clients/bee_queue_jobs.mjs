// bee-queue: producers and workers on all nodes share each queue.
import Queue from "bee-queue";
import assert from "node:assert/strict";
import { failOnError, onEachNode, range, runChecks, sorted, until } from "./checks.mjs";

const queuesOf = (name) =>
  Promise.all(onEachNode((url) => failOnError(new Queue(name, { redis: { url }, activateDelayedJobs: true })).ready()));
const processAll = (queues, work) => queues.forEach((queue) => queue.process(4, work));
const close = (queues) => Promise.all(queues.map((queue) => queue.close()));

// Waits for the finished jobs, then asserts that all other states are empty.
async function expectCounts(queue, expected) {
  const total = (counts) => (counts.succeeded ?? 0) + (counts.failed ?? 0);
  await until(`${total(expected)} finished jobs`, async () => total(await queue.checkHealth()) >= total(expected));
  const { newestJob: _, ...states } = await queue.checkHealth();
  const counts = Object.entries(states).filter(([, count]) => count > 0);
  assert.deepEqual(Object.fromEntries(counts), expected);
}

async function everyJobRunsOnce() {
  const [queues, ran, reported] = [await queuesOf("once"), [], []];
  queues[2].on("job succeeded", (_id, result) => reported.push(result));
  processAll(queues, async ({ data }) => (ran.push(data.number), data.number ** 2));
  const [errors] = await Promise.all([
    queues[0].saveAll(range(50).map((number) => queues[0].createJob({ number }))),
    ...range(150).map((number) => queues[number % 3].createJob({ number: 50 + number }).save()),
  ]);
  assert.deepEqual([...errors.values()], []);
  await expectCounts(queues[1], { succeeded: 200 });
  await until("200 events", () => reported.length >= 200);
  assert.deepEqual(sorted(ran), range(200));
  assert.deepEqual(sorted(reported), range(200).map((number) => number ** 2));
  await close(queues);
}

async function duplicatesAreDropped() {
  const queues = await queuesOf("duplicates");
  const save = (number) => queues.map((queue) => queue.createJob({}).setId(`order-${number}`).save());
  const jobs = await Promise.all(range(10).flatMap(save));
  assert.equal(jobs.filter((job) => job.id).length, 10);
  await expectCounts(queues[0], { waiting: 10 });
  await queues[1].removeJob("order-3");
  await expectCounts(queues[2], { waiting: 9 });
  await queues[0].destroy();
  await expectCounts(queues[1], {});
  await close(queues);
}

async function failedJobsAreRetried() {
  const [queues, attempts] = [await queuesOf("retries"), range(12).map(() => 0)];
  // Even jobs succeed at the third attempt, and odd jobs never do.
  processAll(queues, async ({ data: { number } }) => {
    if (++attempts[number] < 3 || number % 2) throw new Error(`attempt ${attempts[number]}`);
  });
  const save = (number) => queues[number % 3].createJob({ number }).retries(2).backoff("fixed", 50).save();
  await Promise.all(range(12).map(save));
  await expectCounts(queues[0], { succeeded: 6, failed: 6 });
  assert.deepEqual(attempts, Array(12).fill(3));
  await close(queues);
}

async function delayedJobsWait() {
  const [queues, started, due] = [await queuesOf("delays"), [], Date.now() + 300];
  processAll(queues, async () => void started.push(Date.now()));
  await Promise.all(range(9).map((number) => queues[number % 3].createJob({}).delayUntil(due).save()));
  await expectCounts(queues[0], { succeeded: 9 });
  assert.equal(started.length, 9);
  assert.ok(Math.min(...started) >= due, `jobs for ${due} started at ${started}`);
  await close(queues);
}

await runChecks(everyJobRunsOnce, duplicatesAreDropped, failedJobsAreRetried, delayedJobsWait);
