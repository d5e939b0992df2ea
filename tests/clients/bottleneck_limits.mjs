// bottleneck: limiters on all nodes share each limit.
import Bottleneck from "bottleneck";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { ConcurrencyGauge, failOnError, onEachNode, range, runChecks, sleep, until } from "./checks.mjs";

const connect = (url) => failOnError(new Bottleneck.IORedisConnection({ Redis, client: new Redis(url) }));
const connections = onEachNode(connect);

async function limitersOf(id, options) {
  const limiters = connections.map((connection) => failOnError(new Bottleneck({ id, connection, ...options })));
  await Promise.all(limiters.map((limiter) => limiter.ready()));
  return limiters;
}

const scheduleAll = (limiters, count, task) => Promise.all(range(count).map((n) => limiters[n % 3].schedule(task)));

async function concurrencyIsExact() {
  const [limiters, gauge] = [await limitersOf("concurrency", { maxConcurrent: 4 }), new ConcurrencyGauge(4)];
  await scheduleAll(limiters, 60, () => gauge.task());
  assert.equal(gauge.peak, 4);
  assert.deepEqual([await limiters[0].running(), await limiters[1].done()], [0, 60]);
}

async function reservoirIsExact() {
  const limiters = await limitersOf("reservoir", { reservoir: 20 });
  let ran = 0;
  const finished = scheduleAll(limiters, 45, async () => ran++);
  await until("20 jobs", () => ran >= 20);
  // Gives the limiters time to exceed the limit.
  await sleep(200);
  assert.deepEqual([ran, await limiters[0].currentReservoir()], [20, 0]);
  await limiters[1].incrementReservoir(30);
  await finished;
  assert.deepEqual([ran, await limiters[2].currentReservoir()], [45, 5]);
}

async function jobsKeepTheirDistance() {
  const [limiters, start] = [await limitersOf("distance", { minTime: 50 }), Date.now()];
  const started = await scheduleAll(limiters, 12, async () => Date.now() - start);
  // A timer may fire a millisecond early.
  started.sort((a, b) => a - b).forEach((time, index) => assert.ok(time >= index * 50 - 2, `started at ${started} ms`));
}

async function groupsLimitEachKey() {
  const groups = connections.map((connection) => new Bottleneck.Group({ id: "users", connection, maxConcurrent: 2 }));
  groups.forEach((group) => group.on("created", failOnError));
  const gauges = range(2).map(() => new ConcurrencyGauge(2));
  const limitersFor = (user) => groups.map((group) => group.key(`user-${user}`));
  await Promise.all(gauges.map((gauge, user) => scheduleAll(limitersFor(user), 12, () => gauge.task())));
  assert.deepEqual(gauges.map((gauge) => gauge.peak), [2, 2]);
  assert.deepEqual([...new Set(await groups[0].clusterKeys())].sort(), ["user-0", "user-1"]);
}

await runChecks(concurrencyIsExact, reservoirIsExact, jobsKeepTheirDistance, groupsLimitEachKey);
