// Three Socket.IO servers, each with Redis' adapter at another node, act as one: broadcasts, rooms, acknowledgements and requests
// between servers, with the plain and the sharded adapter: node socket_io.cjs PORT PORT PORT

const assert = require("node:assert/strict");
const { once } = require("node:events");
const http = require("node:http");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const IoRedis = require("ioredis");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");
const { failOnError, ports, run, url, waitFor } = require("./support.cjs");

const TIMEOUT_MS = 60_000;

const ioredis = async (port) => failOnError(new IoRedis(url(port)));
const nodeRedis = (port) => failOnError(createClient({ url: url(port) })).connect();

async function startServer(port, open, adapt) {
  const [publisher, subscriber] = [await open(port), await open(port)];
  const listener = http.createServer().listen(0, "127.0.0.1");
  await once(listener, "listening");
  const server = new Server(listener, { adapter: adapt(publisher, subscriber) });
  server.on("which", (reply) => reply(listener.address().port));
  const socket = connect(`http://127.0.0.1:${listener.address().port}`, { transports: ["websocket"], timeout: TIMEOUT_MS });
  const received = [];
  socket.on("news", (text) => received.push(text));
  socket.on("who", (reply) => reply(socket.id));
  await once(socket, "connect");
  // The adapter does not wait for its subscriptions. The second reply comes after those that the client still had to send.
  await subscriber.ping();
  await subscriber.ping();
  return { server, socket, received, port: listener.address().port };
}

async function check(open, adapt) {
  const all = await Promise.all(ports.map((port) => startServer(port, open, adapt)));
  const [first, second, third] = all;
  const ids = all.map(({ socket }) => socket.id).sort();
  // The adapter waits for as many answers as PUBSUB NUMSUB counts, and is silent about the others.
  for (const { server } of all) {
    assert.equal(await server.of("/").adapter.serverCount(), 3);
    assert.deepEqual((await server.fetchSockets()).map(({ id }) => id).sort(), ids);
  }
  assert.deepEqual((await first.server.serverSideEmitWithAck("which")).sort(), [second.port, third.port].sort());
  assert.deepEqual((await second.server.timeout(TIMEOUT_MS).emitWithAck("who")).sort(), ids);

  first.server.in(third.socket.id).socketsJoin("room");
  await waitFor("the socket is in the room", async () => (await second.server.in("room").fetchSockets()).length === 1);
  first.server.to("room").emit("news", "room");
  first.server.emit("news", "all");
  await waitFor("the broadcast has arrived", () => all.every(({ received }) => received.includes("all")));
  assert.deepEqual(all.map(({ received }) => received), [["all"], ["all"], ["room", "all"]]);

  await third.server.close();
  await waitFor("the closed server is not counted", async () => (await first.server.of("/").adapter.serverCount()) === 2);
}

run(`Socket.IO ${require("socket.io/package.json").version}`, async () => {
  const plain = (key) => (publisher, subscriber) => createAdapter(publisher, subscriber, { key, requestsTimeout: TIMEOUT_MS });
  await check(ioredis, plain("ioredis"));
  await check(nodeRedis, plain("node-redis"));
  await check(nodeRedis, (publisher, subscriber) => createShardedAdapter(publisher, subscriber, { subscriptionMode: "static" }));
});
