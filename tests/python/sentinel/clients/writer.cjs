// Increments a key ten times a second. The argument names both the client and the key.
// SENTINELS and GROUP locate the primary.
const key = process.argv[2];
const name = process.env.GROUP;
const sentinels = process.env.SENTINELS.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const report = (error) => console.error(String(error));
const write = (client) => setInterval(() => client.incr(key).catch(report), 100);

if (key === "node-redis") {
  const client = require("redis").createSentinel({ name, sentinelRootNodes: sentinels });
  client.on("error", report).connect().then(write);
} else {
  const IORedis = require("ioredis");
  const failoverDetector = key === "ioredis+detector";
  write(new IORedis({ name, sentinels, failoverDetector }).on("error", report));
}
