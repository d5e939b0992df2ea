// Measures BullMQ with clients at all given ports, and prints the result as a number. Started by queues.py.
//   node bullmq_rates.mjs work JOBS PORT...    jobs a second that one worker at each port takes from a full queue
//   node bullmq_rates.mjs drain JOBS PORT...   seconds of `drain()` for a full queue
import { Queue, Worker } from "bullmq";

const [task, ...numbers] = process.argv.slice(2);
const [count, ...ports] = numbers.map(Number);
const [BATCH, CONCURRENCY] = [1000, 32];
const connection = (port) => ({ host: "127.0.0.1", port });
const name = `rates-${process.pid}`;
const queue = new Queue(name, { connection: connection(ports[0]), skipVersionCheck: true });

function fail(error) {
  console.error(error);
  process.exit(1);
}

const job = (number) => ({ name: "number", data: { number }, opts: { removeOnComplete: true } });
for (let first = 0; first < count; first += BATCH) {
  await queue.addBulk(Array.from({ length: Math.min(BATCH, count - first) }, (_, index) => job(first + index)));
}

const began = performance.now();
if (task === "drain") {
  await queue.drain();
  console.log((performance.now() - began) / 1000);
} else {
  const ran = new Set();
  await new Promise((resolve) => {
    for (const port of ports) {
      const options = { connection: connection(port), concurrency: CONCURRENCY, skipVersionCheck: true };
      const worker = new Worker(name, async () => {}, options).on("error", fail);
      worker.on("completed", ({ data }) => ran.add(data.number).size === count && resolve());
    }
  });
  console.log(count / ((performance.now() - began) / 1000));
}
const left = await queue.getJobCountByTypes("waiting", "active", "failed");
if (left > 0) fail(`${left} jobs are left`);
process.exit(0);
