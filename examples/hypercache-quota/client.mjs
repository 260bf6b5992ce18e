// A client of the quota service, without any HyperCache code (docs/guide/other-languages.md).
//
//     npm install @msgpack/msgpack
//     node client.mjs 127.0.0.1:7379 cluster/certs ada 40

import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect } from "node:tls";
import { crc32 } from "node:zlib";
import { decode, encode } from "@msgpack/msgpack";

const MAGIC = 0x48435241;
const HEADER_BYTES = 14;
const [HELLO, HELLO_REPLY, GOODBYE, NAMED, ERROR] = [0x01, 0x02, 0x05, 0xf0, 0xff];
const [NUMBERED, REPLY, TAGGED] = [0x01, 0x02, 0x80];

/** Returns an unsigned big-endian integer of some bytes. */
const uint = (size, value) => Buffer.from(BigInt(value).toString(16).padStart(2 * size, "0"), "hex");
const shortText = (text) => Buffer.concat([uint(1, Buffer.byteLength(text)), Buffer.from(text)]);

function frame(version, type, ...parts) {
  const payload = Buffer.concat(parts);
  return Buffer.concat([uint(4, MAGIC), uint(1, version), uint(1, type), uint(4, payload.length), uint(4, crc32(payload)), payload]);
}

function hello(nodeId) {
  const versions = [uint(1, 1), uint(1, 2)];
  const identity = [uint(8, nodeId), uint(8, 1), uint(8, 0), uint(1, 1)]; // the id, the boot, any cluster, and the role
  const clock = uint(8, (BigInt(Date.now()) << 16n) | (8n << 8n)); // with feature level 8
  const limits = [uint(4, 1 << 24), uint(8, 0)]; // the largest frame, and no schema hash
  return frame(1, HELLO, ...versions, uint(4, 0), ...identity, clock, randomBytes(32), ...limits, ...Array(4).fill(shortText("")));
}

async function* frames(socket) {
  let buffer = Buffer.alloc(0);
  for await (const data of socket) {
    buffer = Buffer.concat([buffer, data]);
    while (buffer.length >= HEADER_BYTES && buffer.length >= HEADER_BYTES + buffer.readUInt32BE(6)) {
      const payload = buffer.subarray(HEADER_BYTES, HEADER_BYTES + buffer.readUInt32BE(6));
      if (buffer.readUInt32BE(0) !== MAGIC || buffer.readUInt32BE(10) !== crc32(payload)) throw new Error("a frame is damaged");
      yield { version: buffer[4], type: buffer[5], payload };
      buffer = buffer.subarray(HEADER_BYTES + payload.length);
    }
  }
}

const errorIn = (body) => Object.assign(new Error(body.subarray(8).toString()), { code: body.readUInt16BE(0) });

class Link {
  #socket;
  #pending = new Map();
  #number = 0;

  static async open(options, nodeId) {
    const link = new Link();
    link.#socket = connect(options);
    await once(link.#socket, "secureConnect");
    link.#socket.write(hello(nodeId));
    const received = frames(link.#socket);
    const { value: first } = await received.next();
    if (first?.type !== HELLO_REPLY) throw first?.type === ERROR ? errorIn(first.payload) : new Error("the node has refused the link");
    link.#read(received);
    return link;
  }

  request(name, fields, timeoutMs = 5000) {
    const { promise, resolve, reject } = Promise.withResolvers();
    if (!this.#socket.writable) return Promise.reject(new Error("the link is closed"));
    const number = ++this.#number;
    const timer = setTimeout(reject, timeoutMs, new Error("the request timed out"));
    const timeout = [uint(1, 6), uint(1, 7), uint(1, 4), uint(4, timeoutMs)]; // the length of all tags, and the tag 7
    this.#pending.set(number, { resolve, reject });
    this.#socket.write(frame(2, NAMED, uint(1, NUMBERED | TAGGED), uint(4, number), ...timeout, shortText(name), encode(fields)));
    return promise.finally(() => {
      clearTimeout(timer);
      this.#pending.delete(number);
    });
  }

  close() {
    this.#socket.end();
  }

  async #read(received) {
    let reason = new Error("the link was lost");
    try {
      for await (const { version, type, payload } of received) {
        if (type === GOODBYE) this.close();
        if (version !== 2 || payload[0] !== (NUMBERED | REPLY)) continue;
        const [request, body] = [this.#pending.get(payload.readUInt32BE(1)), payload.subarray(5)];
        if (type === ERROR) request?.reject(errorIn(body));
        else request?.resolve(decode(body.subarray(1 + body[0])));
      }
    } catch (error) {
      reason = error;
    }
    for (const request of this.#pending.values()) request.reject(reason);
  }
}

const [address, certificates, account, units] = process.argv.slice(2);
const [host, port] = address.split(":");
const [ca, cert, key] = ["ca.pem", "program-1.pem", "program-1.key"].map((name) => readFileSync(`${certificates}/${name}`));
const link = await Link.open({ host, port, ca, cert, key }, 400);
try {
  console.log(await link.request("hypercache_quota.Take", { account, units: Number(units) }));
} catch (error) {
  console.log(`refused with ${error.code}: ${error.message}`);
} finally {
  link.close();
}
