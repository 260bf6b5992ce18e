// `node bullmq_jobs.js PORT SECONDS`: the same as rq_jobs.py, for BullMQ with one worker.
const { Queue, Worker } = require("bullmq");

const BATCH_COUNT = 100;

async function main(port, seconds) {
  const settings = { connection: { host: "127.0.0.1", port, maxRetriesPerRequest: null } };
  const queue = new Queue("queue", settings);
  const worker = new Worker("queue", async (job) => job.data.number + 1, settings);
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
  console.log();
  const start = performance.now();
  let count = 0;
  while (!count || performance.now() - start < seconds * 1000) {
    const finished = new Promise((resolve) => worker.on("completed", (job, result) => result === BATCH_COUNT && resolve()));
    for (let number = 0; number < BATCH_COUNT; number++) await queue.add("add", { number }, { removeOnComplete: 1000 });
    await finished;
    worker.removeAllListeners("completed");
    count += BATCH_COUNT;
  }
  console.log(count, (performance.now() - start) / 1000);
  await Promise.all([worker.close(), queue.close()]);
}

main(Number(process.argv[2]), Number(process.argv[3]));
