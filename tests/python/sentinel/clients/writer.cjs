// Increments one key per client, ten times a second. SENTINELS and GROUP locate the primary.
const IORedis = require("ioredis");
const { createSentinel } = require("redis");

const name = process.env.GROUP;
const sentinels = () =>
  process.env.SENTINELS.split(",").map((address) => {
    const [host, port] = address.split(":");
    return { host, port: Number(port) };
  });

async function write(key, client, connect = () => {}) {
  const report = (error) => console.error(key, String(error));
  client.on("error", report);
  await connect();
  setInterval(() => client.incr(key).catch(report), 100);
}

write("ioredis", new IORedis({ name, sentinels: sentinels() }));
write("ioredis+detector", new IORedis({ name, sentinels: sentinels(), failoverDetector: true }));
const nodeRedis = createSentinel({ name, sentinelRootNodes: sentinels() });
write("node-redis", nodeRedis, () => nodeRedis.connect());
