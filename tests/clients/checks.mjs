// Shared by the JavaScript programs that libraries.py runs.
import { setTimeout as sleep } from "node:timers/promises";

export { sleep };
export const urls = process.env.REDIS_URLS.split(",");
export const range = (length) => Array.from({ length }, (_, index) => index);
export const sorted = (numbers) => [...numbers].sort((a, b) => a - b);

// Calls `make` for each of three clients, with the URL of that client's node.
export const onEachNode = (make) => range(3).map((index) => make(urls[index % urls.length]));

// Libraries report a failed command as an event and retry it. Without faults, no command may fail.
export function failOnError(emitter) {
  emitter.on("error", (error) => {
    console.error(error);
    process.exit(1);
  });
  return emitter;
}

export async function until(description, condition) {
  const deadline = Date.now() + 60_000;
  while (!(await condition())) {
    if (Date.now() > deadline) throw new Error(`timeout while waiting for ${description}`);
    await sleep(20);
  }
}

// Measures how many tasks run at once. The first tasks wait until `limit` run, so a slow server reaches the limit too.
export class ConcurrencyGauge {
  running = 0;
  peak = 0;

  constructor(limit) {
    this.limit = limit;
  }

  async task() {
    this.peak = Math.max(this.peak, ++this.running);
    await until(`${this.limit} tasks at once`, () => this.peak >= this.limit);
    await sleep(10);
    this.running--;
  }
}

// Runs the checks in turn, and prints each name first so that the output shows which one failed.
export async function runChecks(...checks) {
  for (const check of checks) {
    console.log(check.name);
    await check();
  }
  process.exit(0);
}
