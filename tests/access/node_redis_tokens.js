// Writes through each given port until its standard input ends, with the newest token of a file. Prints the number of writes.
const { readFileSync } = require("node:fs");
const { createClient } = require("redis");

const [file, ca, ...ports] = process.argv.slice(2);
const credentials = () => ({ password: readFileSync(file, "utf8") });
const credentialsProvider = {
  type: "streaming-credentials-provider",
  async subscribe(listener) {
    const timer = setInterval(() => listener.onNext(credentials()), 500);
    return [credentials(), { dispose: () => clearInterval(timer) }];
  },
  onReAuthenticationError(error) {
    throw error;
  },
};

let isRunning = true;
process.stdin.on("end", () => (isRunning = false)).resume();

async function write(port) {
  const socket = { host: "127.0.0.1", port: Number(port), tls: true, ca: readFileSync(ca), reconnectStrategy: false };
  const client = await createClient({ socket, credentialsProvider }).connect();
  let count = 0;
  while (isRunning) {
    count = await client.incr(`invoice:node:${port}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  console.log(count);
  // Unlike destroy(), this waits for the reply to a renewal.
  await client.close();
}

Promise.all(ports.map(write));
