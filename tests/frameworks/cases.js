// Quick-start usage of Node.js frameworks that run on Redis: `node cases.js URL NAME`, with the URLs of cases.py.
"use strict";

const assert = require("node:assert/strict");
const { once } = require("node:events");

const [url, name] = process.argv.slice(2);
const sentinels = url.startsWith("sentinel:") && url.replace("sentinel://", "").split(",").map((address) => parse(`redis://${address}`));
// The options of ioredis and of node-redis.
const options = sentinels ? { sentinels, name: "mymaster" } : parse(url);
const nodeOptions = sentinels ? { sentinelRootNodes: sentinels, name: "mymaster" } : { url };

function parse(address) {
  const { hostname: host, port, password, protocol } = new URL(address);
  return { host, port: Number(port), password: password || undefined, tls: protocol === "rediss:" ? {} : undefined };
}

async function connect() {
  const { createClient, createSentinel } = require("redis");
  const client = (sentinels ? createSentinel : createClient)(nodeOptions);
  await client.connect();
  return client;
}

// The Socket.IO adapters support Sentinel through ioredis.
function adapterClient() {
  return sentinels ? new (require("ioredis").Redis)(options) : connect();
}

// Starts two servers, and emits on the first to a client of the second.
async function hearAcrossServers(adapter) {
  const { Server } = require("socket.io");
  const { io } = require("socket.io-client");
  const servers = [];
  for (let number = 0; number < 2; number++) {
    const server = new Server({ adapter: await adapter() });
    server.on("connection", (socket) => {
      socket.join("room");
      socket.emit("joined");
    });
    server.listen(0);
    servers.push(server);
  }
  const client = io(`http://127.0.0.1:${servers[1].httpServer.address().port}`);
  const heard = new Promise((resolve) => client.on("event", resolve));
  await new Promise((resolve) => client.on("joined", resolve));
  // Wait until the servers have discovered each other.
  while ((await servers[0].in("room").fetchSockets().catch(() => [])).length < 1) await new Promise((resolve) => setTimeout(resolve, 50));
  servers[0].to("room").emit("event", { a: 1 });
  assert.deepEqual(await heard, { a: 1 });
}

const cases = {
  async nodeRedis() {
    const client = await connect();
    assert.deepEqual(await client.multi().set("a", "1").incr("a").get("a").exec(), ["OK", 2, "2"]);
    await client.hSet("hash", { b: "1", c: "2" });
    assert.deepEqual({ ...(await client.hGetAll("hash")) }, { b: "1", c: "2" });
    const found = [];
    for await (const keys of client.scanIterator({ MATCH: "h*" })) found.push(...keys);
    assert.deepEqual(found, ["hash"]);
    const subscriber = await connect();
    const heard = new Promise((resolve) => subscriber.subscribe("channel", resolve).then(() => client.publish("channel", "hello")));
    assert.equal(await heard, "hello");
  },

  async ioredis() {
    const { Redis } = require("ioredis");
    const client = new Redis({ ...options, enableAutoPipelining: true });
    assert.deepEqual(await client.pipeline().set("a", 1).lpush("a", 1).incr("a").exec().then(([one, two, three]) => [one, two[0].message, three]), [
      [null, "OK"],
      "WRONGTYPE Operation against a key holding the wrong kind of value",
      [null, 2],
    ]);
    assert.deepEqual(await client.multi().set("b", 1).get("b").exec(), [[null, "OK"], [null, "1"]]);
    client.defineCommand("add", { numberOfKeys: 1, lua: "return redis.call('INCRBY', KEYS[1], ARGV[1])" });
    assert.equal(await client.add("b", 4), 5);
    assert.deepEqual(await Promise.all([client.get("a"), client.get("b")]), ["2", "5"]);
    const [waiting] = await Promise.all([client.duplicate().blpop("list", 60), client.rpush("list", "c")]);
    assert.deepEqual(waiting, ["list", "c"]);
    // ioredis checks the role that INFO reports.
    if (sentinels) assert.equal(await new Redis({ ...options, role: "slave" }).get("b"), "5");
  },

  async ioredisCluster() {
    const { Cluster } = require("ioredis");
    const client = new Cluster([{ host: options.host, port: options.port }], { redisOptions: { password: options.password, tls: options.tls }, scaleReads: "all" });
    const keys = Array.from({ length: 50 }, (_, number) => `key${number}`);
    await Promise.all(keys.map((key) => client.set(key, key)));
    await client.wait(client.nodes("master").length - 1, 10000);
    assert.deepEqual(await Promise.all(keys.map((key) => client.get(key))), keys);
    assert.deepEqual(await client.pipeline([["incr", "{a}1"], ["incr", "{a}2"]]).exec(), [[null, 1], [null, 1]]);
    assert.deepEqual(await client.multi().incr("{a}1").incr("{a}2").exec(), [[null, 2], [null, 2]]);
    const sizes = await Promise.all(client.nodes("master").map((node) => node.dbsize()));
    assert.equal(sizes.reduce((sum, size) => sum + size), keys.length + 2);
  },

  async bullmq() {
    const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
    const settings = { connection: { ...options, maxRetriesPerRequest: null } };
    const queue = new Queue("queue", settings);
    const events = new QueueEvents("queue", settings);
    await events.waitUntilReady();
    const work = async (job) => {
      if (job.name === "flaky" && !job.attemptsMade) throw new Error("once");
      if (job.name === "total") return Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value);
      if (job.name === "repeated") return "repeated";
      return job.data.a + job.data.b;
    };
    const worker = new Worker("queue", work, settings);
    const repeated = new Promise((resolve) => {
      let times = 0;
      worker.on("completed", (job) => job.name === "repeated" && ++times === 2 && resolve());
    });
    const data = { a: 1, b: 2 };
    const jobs = await Promise.all([
      queue.add("add", data),
      queue.add("add", data, { delay: 200 }),
      queue.add("add", data, { priority: 2 }),
      queue.add("flaky", data, { attempts: 2, backoff: { type: "fixed", delay: 100 } }),
    ]);
    assert.deepEqual(await Promise.all(jobs.map((job) => job.waitUntilFinished(events))), [3, 3, 3, 3]);
    const children = [1, 2].map((b) => ({ name: "add", data: { a: 1, b }, queueName: "queue" }));
    const flow = await new FlowProducer(settings).add({ name: "total", queueName: "queue", children });
    assert.equal(await flow.job.waitUntilFinished(events), 5);
    await queue.upsertJobScheduler("scheduler", { every: 200 }, { name: "repeated" });
    await repeated;
    assert.ok(await queue.removeJobScheduler("scheduler"));
    assert.equal((await queue.getJobCounts("completed")).completed >= 9, true);
    await worker.close();
    await queue.obliterate({ force: true });
  },

  async bullmqGetters() {
    const { FlowProducer, Queue, Worker } = require("bullmq");
    const settings = { connection: { ...options, maxRetriesPerRequest: null } };
    const queue = new Queue("queue", { ...settings, streams: { events: { maxLen: 20 } } });
    await queue.waitUntilReady();
    const workers = [1, 2, 3].map(() => new Worker("queue", async () => "v".repeat(10000), settings));
    await Promise.all(workers.map((worker) => worker.waitUntilReady()));
    assert.equal((await queue.getWorkers()).length, 3);
    const children = Array.from({ length: 50 }, () => ({ name: "child", queueName: "queue" }));
    const { job } = await new FlowProducer(settings).add({ name: "parent", queueName: "parents", children });
    while ((await queue.getCompletedCount()) < children.length) await new Promise((resolve) => setTimeout(resolve, 50));
    const page = await job.getDependencies({ processed: { count: 10 } });
    assert.ok(page.nextProcessedCursor && Object.keys(page.processed).length < 20);
    const eventsCount = await new (require("ioredis").Redis)(options).xlen("bull:queue:events");
    assert.ok(eventsCount >= 20 && eventsCount < 30, `${eventsCount} events`);
    await Promise.all(workers.map((worker) => worker.close()));
  },

  async socketIo() {
    const { createAdapter } = require("@socket.io/redis-adapter");
    await hearAcrossServers(async () => createAdapter(await adapterClient(), await adapterClient()));
  },

  async socketIoSharded() {
    const { createShardedAdapter } = require("@socket.io/redis-adapter");
    await hearAcrossServers(async () => createShardedAdapter(await adapterClient(), await adapterClient()));
  },

  async socketIoStreams() {
    const { createAdapter } = require("@socket.io/redis-streams-adapter");
    await hearAcrossServers(async () => createAdapter(await adapterClient()));
  },

  async connectRedis() {
    // It exports only an ES module, and `import` ignores NODE_PATH.
    const { RedisStore } = await import(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
    const express = require("express");
    const session = require("express-session");
    const store = new RedisStore({ client: await connect() });
    const app = express();
    app.use(session({ store, secret: "secret", resave: false, saveUninitialized: false }));
    app.get("/", (request, response) => {
      request.session.count = (request.session.count ?? 0) + 1;
      response.send(String(request.session.count));
    });
    const server = app.listen(0);
    await once(server, "listening");
    const page = `http://127.0.0.1:${server.address().port}/`;
    const first = await fetch(page);
    const second = await fetch(page, { headers: { cookie: first.headers.get("set-cookie").split(";")[0] } });
    assert.deepEqual([await first.text(), await second.text()], ["1", "2"]);
    assert.equal(await store.length(), 1);
    await store.clear();
    assert.deepEqual(await store.all(), []);
  },

  async rateLimiterFlexible() {
    const { RateLimiterRedis } = require("rate-limiter-flexible");
    const { Redis } = require("ioredis");
    const limiter = new RateLimiterRedis({ storeClient: new Redis(options), points: 2, duration: 60, blockDuration: 60 });
    assert.deepEqual([(await limiter.consume("one")).remainingPoints, (await limiter.consume("one")).remainingPoints], [1, 0]);
    const refused = await limiter.consume("one").catch((refusal) => refusal);
    assert.ok(refused.msBeforeNext > 0 && refused.msBeforeNext <= 60000);
    assert.equal((await limiter.consume("two")).remainingPoints, 1);
  },

  async keyv() {
    const { Keyv } = require("keyv");
    const { default: KeyvRedis } = require("@keyv/redis");
    const cache = new Keyv({ store: new KeyvRedis(sentinels ? nodeOptions : url) });
    await cache.setMany([{ key: "a", value: 1, ttl: 60000 }, { key: "b", value: { c: 2 } }]);
    assert.deepEqual(await cache.getMany(["a", "b", "none"]), [1, { c: 2 }, undefined]);
    assert.deepEqual([await cache.delete("a"), await cache.has("a")], [true, false]);
    await cache.clear();
    assert.equal(await cache.get("b"), undefined);
  },
};

cases[name]().then(
  () => process.exit(0),
  (failure) => {
    console.error(failure);
    process.exit(1);
  },
);
