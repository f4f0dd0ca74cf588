// ioredis, BullMQ and Socket.IO's adapter, for main.py. They take their settings and report as in steps.py.

const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter } = require("@socket.io/redis-adapter");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { Server } = require("socket.io");

const { OTEL_SERVICE_NAME: APPLICATION, REDIS_URL: url } = process.env;
const SNIPPETS = JSON.parse(process.env.SNIPPETS);
const STEP_INTERVAL_MS = 500;

const report = (client, owner = APPLICATION) => console.log(`${client}\t${owner}`);
const logError = (error) => console.error(`${APPLICATION}: ${error}`);

// Runs the manual's code under the heading, and returns its variable `result`.
function runSnippet(heading, result, names = {}) {
  const scope = { Queue, Redis, Worker, createAdapter, ...names };
  return new Function(...Object.keys(scope), `${SNIPPETS[heading]}; return ${result};`)(...Object.values(scope));
}

async function repeat(step) {
  for (;;) {
    await step().catch(logError);
    await sleep(STEP_INTERVAL_MS);
  }
}

function startQueue(handle) {
  if (SNIPPETS) return runSnippet("BullMQ", "queue", { handle });
  new Worker("jobs", handle, { connection: { url } });
  return new Queue("jobs", { connection: { url } });
}

function startServer() {
  const io = new Server();
  return SNIPPETS ? runSnippet("Socket.IO", "io", { io }) : io.adapter(createAdapter(new Redis(url), new Redis(url)));
}

const redis = SNIPPETS ? runSnippet("ioredis", "redis") : new Redis(url);
repeat(async () => {
  await redis.set("owner", APPLICATION);
  report("ioredis", await redis.get("owner"));
});

const queue = startQueue(async (job) => report("BullMQ, worker", job.data));
repeat(async () => {
  await queue.add("job", APPLICATION);
  report("BullMQ, sender");
});

const sender = startServer();
startServer().on("news", (owner) => report("Socket.IO", owner));
repeat(async () => sender.serverSideEmit("news", APPLICATION));
