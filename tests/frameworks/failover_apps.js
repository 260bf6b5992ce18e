// A BullMQ producer and worker that keep working while nodes fail, with the environment and the events of failover_apps.py.
"use strict";

const { appendFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { Redis, ReplyError } = require("ioredis");

const options = {
  sentinels: process.env.SENTINELS.split(",").map((address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) })),
  name: "mymaster",
  failoverDetector: true,
  sentinelCommandTimeout: 200,
  disconnectTimeout: 100,
  retryStrategy: () => 100,
  maxRetriesPerRequest: null,
};

function record(kind, detail) {
  appendFileSync("events", JSON.stringify([Date.now() / 1000, "bullmq", kind, detail]) + "\n");
}

function failed(failure) {
  if (failure instanceof ReplyError) record("reply", failure.message);
}

async function produce() {
  const connection = new Redis(options).on("error", failed);
  const queues = ["queue", "parked"].map((name) => new Queue(name, { connection }).on("error", failed));
  for (let number = 0; ; number++) {
    const job = `job${number}`;
    try {
      await connection.ping();
      const { stream } = connection;
      for (const queue of queues) await queue.add("run", {}, { jobId: job });
      record("sent", job);
      if ((await connection.wait(1, 200)) && connection.stream === stream) record("confirmed", job);
    } catch (failure) {
      failed(failure);
    }
    await sleep(100);
  }
}

const settings = { connection: options, lockDuration: 2000, stalledInterval: 1000, maxStalledCount: 10, runRetryDelay: 100 };
new Worker("queue", async (job) => record("done", job.id), settings).on("error", failed);
produce();
