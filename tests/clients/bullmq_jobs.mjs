// BullMQ: producers and workers on all nodes share each queue.
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import assert from "node:assert/strict";
import { ConcurrencyGauge, failOnError, onEachNode, range, runChecks, sleep, sorted, until, urls } from "./checks.mjs";

const queuesOf = (name) => onEachNode((url) => failOnError(new Queue(name, { connection: { url } })));
const workerAt = (url, name, work, options) =>
  failOnError(new Worker(name, work, { connection: { url }, concurrency: 4, ...options }));
const workersOf = (name, work, options) => onEachNode((url) => workerAt(url, name, work, options));
const close = (...clients) => Promise.all(clients.flat().map((client) => client.close()));
const numbered = (numbers) => numbers.map((number) => ({ name: "number", data: { number } }));

// Waits for the finished jobs, then asserts that all other states are empty.
async function expectCounts(queue, expected) {
  const { completed = 0, failed = 0 } = expected;
  const finished = () => queue.getJobCountByTypes("completed", "failed");
  await until(`${completed + failed} finished jobs`, async () => (await finished()) >= completed + failed);
  const counts = Object.entries(await queue.getJobCounts()).filter(([, count]) => count > 0);
  assert.deepEqual(Object.fromEntries(counts), expected);
}

async function everyJobRunsOnce() {
  const [queues, ran, reported] = [queuesOf("once"), [], []];
  const events = failOnError(new QueueEvents("once", { connection: { url: urls.at(-1) }, lastEventId: "0-0" }));
  events.on("completed", ({ returnvalue }) => reported.push(returnvalue));
  const workers = workersOf("once", async ({ data }) => (ran.push(data.number), data.number ** 2));
  const added = await Promise.all([
    queues[0].addBulk(numbered(range(50))),
    ...range(150).map((number) => queues[number % 3].add("number", { number: 50 + number })),
  ]);
  assert.equal(new Set(added.flat().map((job) => job.id)).size, 200);
  await expectCounts(queues[1], { completed: 200 });
  await until("200 events", () => reported.length >= 200);
  const squares = range(200).map((number) => number ** 2);
  assert.deepEqual(sorted(ran), range(200));
  assert.deepEqual(sorted(reported), squares);
  assert.deepEqual(sorted((await queues[2].getCompleted()).map((job) => job.returnvalue)), squares);
  await close(workers, events);
  assert.equal((await queues[0].clean(0, 80, "completed")).length, 80);
  await expectCounts(queues[1], { completed: 120 });
  await queues[2].obliterate();
  await expectCounts(queues[0], {});
  await close(queues);
}

async function duplicatesAreDropped() {
  const queues = queuesOf("duplicates");
  const addTwo = (queue, number) => [
    queue.add("by id", {}, { jobId: `order-${number}` }),
    queue.add("by key", {}, { deduplication: { id: `user-${number}` } }),
  ];
  await Promise.all(range(10).flatMap((number) => queues.flatMap((queue) => addTwo(queue, number))));
  await expectCounts(queues[0], { waiting: 20 });
  await close(queues);
}

async function failedJobsAreRetried() {
  const [queues, attempts] = [queuesOf("retries"), range(12).map(() => 0)];
  // Even jobs succeed at the third attempt, and odd jobs never do.
  const workers = workersOf("retries", async ({ data: { number } }) => {
    if (++attempts[number] < 3 || number % 2) throw new Error(`attempt ${attempts[number]}`);
  });
  const options = { attempts: 3, backoff: { type: "exponential", delay: 50 } };
  await Promise.all(range(12).map((number) => queues[number % 3].add("number", { number }, options)));
  await expectCounts(queues[0], { completed: 6, failed: 6 });
  assert.deepEqual(attempts, Array(12).fill(3));
  const failed = (await queues[1].getFailed()).map((job) => [job.data.number % 2, job.attemptsMade, job.failedReason]);
  assert.deepEqual(failed, Array(6).fill([1, 3, "attempt 3"]));
  await close(workers, queues);
}

async function delayedJobsWait() {
  const [queues, waited] = [queuesOf("delays"), []];
  const workers = workersOf("delays", async (job) => void waited.push(Date.now() - job.timestamp));
  const tomorrow = await queues[0].add("tomorrow", {}, { delay: 86_400_000 });
  await Promise.all(range(9).map((number) => queues[number % 3].add("soon", {}, { delay: 300 })));
  await expectCounts(queues[1], { completed: 9, delayed: 1 });
  assert.ok(Math.min(...waited) >= 300, `jobs waited ${waited} ms`);
  await tomorrow.promote();
  await expectCounts(queues[2], { completed: 10 });
  assert.equal(waited.length, 10);
  await close(workers, queues);
}

async function prioritiesSetTheOrder() {
  const [queues, ran] = [queuesOf("priorities"), []];
  await queues[0].pause();
  const worker = workerAt(urls[0], "priorities", async (job) => void ran.push(job.data.number), { concurrency: 1 });
  const shuffled = range(20).map((index) => (index * 7) % 20);
  await Promise.all(shuffled.map((number) => queues[number % 3].add("number", { number }, { priority: number + 1 })));
  assert.deepEqual(ran, []);
  await queues[1].resume();
  await expectCounts(queues[2], { completed: 20 });
  assert.deepEqual(ran, range(20));
  await close(worker, queues);
}

async function parentsRunAfterTheirChildren() {
  const [queues, totals] = [queuesOf("sums"), []];
  const producers = onEachNode((url) => failOnError(new FlowProducer({ connection: { url } })));
  const leaves = workersOf("leaves", async (job) => job.data.number);
  const sums = workersOf("sums", async (job) => {
    const sum = Object.values(await job.getChildrenValues()).reduce((a, b) => a + b, 0);
    if (job.name === "root") totals.push(sum);
    return sum;
  });
  const leaf = (number) => ({ name: "leaf", queueName: "leaves", data: { number } });
  const branch = (tens) => ({ name: "branch", queueName: "sums", children: range(10).map((n) => leaf(tens * 10 + n)) });
  const root = () => ({ name: "root", queueName: "sums", children: range(3).map(branch) });
  await Promise.all(producers.map((flows) => flows.add(root())));
  await expectCounts(queues[0], { completed: 12 });
  assert.deepEqual(totals, [435, 435, 435]);
  await close(leaves, sums, producers, queues);
}

async function globalConcurrencyIsExact() {
  const [queues, gauge] = [queuesOf("concurrency"), new ConcurrencyGauge(2)];
  await queues[0].setGlobalConcurrency(2);
  await queues[1].addBulk(numbered(range(30)));
  const workers = workersOf("concurrency", () => gauge.task());
  await expectCounts(queues[2], { completed: 30 });
  assert.equal(gauge.peak, 2);
  await close(workers, queues);
}

async function rateLimitIsExact() {
  const queues = queuesOf("rate");
  await queues[0].addBulk(numbered(range(30)));
  const workers = workersOf("rate", async () => {}, { limiter: { max: 7, duration: 3_600_000 } });
  await expectCounts(queues[1], { completed: 7, waiting: 23 });
  // Gives the workers time to exceed the limit.
  await sleep(200);
  await expectCounts(queues[2], { completed: 7, waiting: 23 });
  await close(workers, queues);
}

async function stalledJobIsTakenOver() {
  const queues = queuesOf("stalled");
  let [started, finished] = [0, 0];
  const hang = () => (started++, new Promise(() => {}));
  const unrenewedLock = { lockDuration: 500, skipLockRenewal: true, skipStalledCheck: true };
  const first = workerAt(urls[0], "stalled", hang, unrenewedLock);
  await queues[0].add("orphan", {});
  await until("the first attempt", () => started);
  const second = workerAt(urls.at(-1), "stalled", async () => void finished++, { stalledInterval: 200 });
  await first.close(true);
  await expectCounts(queues[1], { completed: 1 });
  assert.deepEqual([started, finished], [1, 1]);
  await close(second, queues);
}

async function schedulerRepeatsAJob() {
  const queues = queuesOf("scheduler");
  const workers = workersOf("scheduler", async () => {});
  await queues[0].upsertJobScheduler("tick", { every: 200, limit: 3 });
  await expectCounts(queues[1], { completed: 3 });
  await close(workers, queues);
}

// Needs resp.client_list = "mesh".
async function workersAreFoundAtAllNodes() {
  const [queues, workers] = [queuesOf("found"), workersOf("found", async () => {})];
  const counts = () => Promise.all(queues.map(async (queue) => (await queue.getWorkers()).length));
  await Promise.all(workers.map((worker) => worker.waitUntilReady()));
  assert.deepEqual(await counts(), [3, 3, 3]);
  await workers.pop().close();
  await until("2 workers", async () => (await counts()).every((count) => count === 2));
  await close(workers, queues);
}

await runChecks(
  everyJobRunsOnce,
  duplicatesAreDropped,
  failedJobsAreRetried,
  delayedJobsWait,
  prioritiesSetTheOrder,
  parentsRunAfterTheirChildren,
  globalConcurrencyIsExact,
  rateLimitIsExact,
  stalledJobIsTakenOver,
  schedulerRepeatsAJob,
  workersAreFoundAtAllNodes,
);
