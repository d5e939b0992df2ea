// Adds a backlog of jobs to one BullMQ queue, works through it at all nodes, and exits 1 if a job is lost.
// Started by queues.py and large_collections.py: node bullmq_backlog.mjs JOBS PORT...
// With JOB_MS in the environment, each job takes that many milliseconds until the standard input ends.
import { Queue, Worker } from "bullmq";
import { setTimeout as sleep } from "node:timers/promises";

const [count, ...ports] = process.argv.slice(2).map(Number);
const [BATCH, ATTEMPTS, IDLE_SECONDS] = [100, 100, 120];
const [ran, errors, began] = [new Set(), new Map(), Date.now()];
let runs = 0;

function noteError(error) {
  const kind = error.message.slice(0, 24);
  errors.set(kind, (errors.get(kind) ?? 0) + 1);
}

const connection = (port) => ({ host: "127.0.0.1", port });
const queue = new Queue("backlog", { connection: connection(ports[0]) }).on("error", noteError);
const job = (number) => ({ name: "number", data: { number }, opts: { jobId: `job-${number}`, removeOnComplete: true } });

// The ids make a repeat harmless.
async function add(jobs) {
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    if (await queue.addBulk(jobs).catch(noteError)) return;
    await sleep(200);
  }
  throw new Error("the mesh does not accept jobs");
}

for (let first = 0; first < count; first += BATCH) {
  await add(Array.from({ length: Math.min(BATCH, count - first) }, (_, index) => job(first + index)));
}
console.log(`${count} jobs added in ${(Date.now() - began) / 1000} s`);

let jobMs = Number(process.env.JOB_MS ?? 0);
if (jobMs) process.stdin.on("end", () => (jobMs = 0)).resume();

async function work({ data }) {
  if (jobMs) await sleep(jobMs);
  ran.add(data.number);
  runs++;
}

for (const port of ports) {
  new Worker("backlog", work, { connection: connection(port), concurrency: 32 }).on("error", noteError);
}
for (let [idle, before, second] = [0, 0, 1]; ran.size < count && idle < IDLE_SECONDS; second++) {
  await sleep(1000);
  [idle, before] = [ran.size > before ? 0 : idle + 1, ran.size];
  if (second % 30 === 0) console.log(`${ran.size} jobs have run`);
}
const seconds = (Date.now() - began) / 1000;
console.log(`${count - ran.size} jobs lost, ${runs - ran.size} repeated, ${seconds} s; errors:`, errors);
process.exit(ran.size === count ? 0 : 1);
