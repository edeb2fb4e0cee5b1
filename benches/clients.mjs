// The TypeScript half of clients.py, which starts the servers and passes the workload.
import { createRequire } from "node:module";

import { Client } from "../clients/typescript/dist/index.js";

const { Pool } = createRequire(new URL("../clients/typescript/", import.meta.url))("pg");
const { postgres, get, put, document, operations, keys } = JSON.parse(process.argv[2]);
const WARM_UPS = 2;
const ROUNDS = 3;

/** The median, in µs for each operation. */
async function cost(operation, tasks) {
  async function work(first) {
    for (let number = first; number < operations; number += tasks) await operation(String(number % keys));
  }
  const times = [];
  while (times.length < WARM_UPS + ROUNDS) {
    const began = process.cpuUsage();
    await Promise.all(Array.from({ length: tasks }, (_, first) => work(first)));
    const { user, system } = process.cpuUsage(began);
    times.push((user + system) / operations);
  }
  return times.slice(WARM_UPS).sort((one, other) => one - other)[ROUNDS >> 1];
}

const [client, pool] = [new Client(), new Pool({ connectionString: postgres, max: 16 })];
const service = client.service("item");
const pairs = {
  put: [(key) => service.put(key, document), (key) => pool.query({ name: "put", text: put, values: [key, document] })],
  get: [(key) => service.get(key), (key) => pool.query({ name: "get", text: get, values: [key] })],
};
for (const tasks of [1, 16]) {
  for (const [name, pair] of Object.entries(pairs)) {
    const [own, peer] = [await cost(pair[0], tasks), await cost(pair[1], tasks)];
    const figures = [own.toFixed(0), peer.toFixed(0), (own / peer).toFixed(2)];
    console.log(`| TypeScript, ${name}, ${tasks} at once; pg | ${figures.join(" | ")} |`);
  }
}
client.close();
await pool.end();
