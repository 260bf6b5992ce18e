// A node-redis client that prints the time at which each of its successful writes was sent. Arguments: the options, as JSON.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");
const { createSentinel } = require("redis");

async function write() {
  const client = createSentinel({ name: "mymaster", ...JSON.parse(process.argv[2]) }).on("error", console.error);
  await client.connect();
  for (;;) {
    const sent = Date.now() / 1000;
    await client.set("key", "value").then(() => console.log(sent), console.error);
    await sleep(50);
  }
}

write();
