// redis-semaphore: clients on all nodes compete for each lock.
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { MultiSemaphore, Mutex, Semaphore } from "redis-semaphore";
import { ConcurrencyGauge, failOnError, onEachNode, range, runChecks, sleep } from "./checks.mjs";

const clients = onEachNode((url) => failOnError(new Redis(url)));
const WAIT = { acquireTimeout: 60_000, lockTimeout: 60_000 };
const ONCE = { acquireAttemptsLimit: 1, lockTimeout: 60_000 };

// Twelve competitors each take the lock five times.
function compete(makeLock, work) {
  const competitor = async (client) => {
    for (const _ of range(5)) {
      const lock = makeLock(client);
      await lock.acquire();
      await work(client);
      await lock.release();
    }
  };
  return Promise.all(range(12).map((index) => competitor(clients[index % 3])));
}

// Thirty competitors each try once, and keep the lock.
async function countWinners(makeLock) {
  const locks = range(30).map((index) => makeLock(clients[index % 3]));
  return (await Promise.all(locks.map((lock) => lock.tryAcquire()))).filter(Boolean).length;
}

async function mutexProtectsACounter() {
  const increment = async (client) => client.set("guarded", Number(await client.get("guarded")) + 1);
  await compete((client) => new Mutex(client, "counter", WAIT), increment);
  assert.equal(await clients[0].get("guarded"), "60");
}

async function semaphoreLimitIsExact() {
  const gauge = new ConcurrencyGauge(3);
  await compete((client) => new Semaphore(client, "pool", 3, WAIT), () => gauge.task());
  assert.equal(gauge.peak, 3);
}

async function permitsAreGrantedOnce() {
  assert.equal(await countWinners((client) => new Mutex(client, "one", ONCE)), 1);
  assert.equal(await countWinners((client) => new Semaphore(client, "five", 5, ONCE)), 5);
  assert.equal(await countWinners((client) => new MultiSemaphore(client, "pairs", 9, 2, ONCE)), 4);
}

async function refreshKeepsALock() {
  const holder = new Semaphore(clients[0], "refreshed", 1, { lockTimeout: 1500, refreshInterval: 100 });
  await holder.acquire();
  await sleep(1700);
  const rival = new Semaphore(clients[1], "refreshed", 1, { ...ONCE, lockTimeout: 1500 });
  assert.equal(await rival.tryAcquire(), false);
  await holder.release();
  assert.equal(await rival.tryAcquire(), true);
  await rival.release();
}

async function abandonedLockExpires() {
  const [start, abandoned] = [Date.now(), new Mutex(clients[0], "abandoned", { lockTimeout: 300, refreshInterval: 0 })];
  await abandoned.acquire();
  await new Mutex(clients[1], "abandoned", WAIT).acquire();
  assert.ok(Date.now() - start >= 300);
  // The late release must not free the new holder's lock.
  await abandoned.release();
  assert.equal(await new Mutex(clients[2], "abandoned", ONCE).tryAcquire(), false);
}

await runChecks(
  mutexProtectsACounter,
  semaphoreLimitIsExact,
  permitsAreGrantedOnce,
  refreshKeepsALock,
  abandonedLockExpires,
);
