// Bull runs each job once, with results, priorities, delays, retries, failures and events, when the producer and two workers each use
// another node: node bull.cjs PORT PORT PORT

const assert = require("node:assert/strict");
const Queue = require("bull");
const { failOnError, ioredisOptions, ports, range, run, waitFor } = require("./support.cjs");

const JOBS = 12;
const open = (node) => failOnError(new Queue("mail", { redis: { ...ioredisOptions(ports[node]), db: 4 } }));

const squared = [];
const met = new Set();
const handlers = {
  square: async (job) => squared.push(job.data.n) && job.data.n ** 2,
  clock: async () => Date.now(),
  // Returns once two of these run at the same time, which takes both workers.
  meet: async (_, node) => met.add(node) && waitFor("both workers have a job", () => met.size === 2),
  flaky: async (job) => {
    await job.progress(job.attemptsMade + 1);
    if (job.attemptsMade < job.data.failures) throw new Error("out of order");
    return job.attemptsMade;
  },
};

function startWorker(node) {
  const worker = open(node);
  worker.process("*", (job) => handlers[job.name](job, node));
  return worker;
}

run(`Bull ${require("bull/package.json").version}`, async () => {
  const queue = open(0);
  await queue.obliterate({ force: true });
  // These events are messages that Bull's scripts publish at the workers' nodes.
  const [completed, failed, progress] = [[], new Map(), []];
  queue.on("global:completed", (id, value) => completed.push([id, value]));
  queue.on("global:failed", (id, reason) => failed.set(id, reason));
  queue.on("global:progress", (id, attempt) => progress.push([id, attempt]));
  await Promise.all(Object.values(queue.registeredEvents));
  const result = async (job) => {
    await waitFor(`${job.name} ${job.id} is complete`, () => completed.some(([id]) => id === job.id));
    return job.finished();
  };

  const ranked = await queue.addBulk([2, 0, 1].map((n) => ({ name: "square", data: { n }, opts: { priority: n + 1 } })));
  const workers = [startWorker(1)];
  await Promise.all(ranked.map(result));
  assert.deepEqual(squared, [0, 1, 2]);
  workers.push(startWorker(2));
  await Promise.all([await queue.add("meet", {}), await queue.add("meet", {})].map(result));
  await waitFor("both workers are listed", async () => (await queue.getWorkers()).length === 2);

  const numbers = range(JOBS).slice(3);
  const squares = await queue.addBulk(numbers.map((n) => ({ name: "square", data: { n } })));
  assert.deepEqual(await Promise.all(squares.map(result)), numbers.map((n) => n ** 2));

  const sent = Date.now();
  const delayed = await queue.add("clock", {}, { delay: 1_000 });
  const retries = { attempts: 3, backoff: 100 };
  const [recovers, fails] = await queue.addBulk([2, 3].map((failures) => ({ name: "flaky", data: { failures }, opts: retries })));
  assert((await result(delayed)) >= sent + 1_000);
  assert.equal(await result(recovers), 2);
  await waitFor("each attempt is reported", () => progress.filter(([id]) => id === recovers.id).length === 3);
  await waitFor("the failure is reported", () => failed.get(fails.id) === "out of order");
  await waitFor("the job has failed for good", () => fails.isFailed());
  await fails.retry();
  assert.equal(await result(fails), 3);

  await Promise.all(workers.map((worker) => worker.close()));
  const total = JOBS + 5;
  assert.deepEqual(squared.sort((a, b) => a - b), range(JOBS));
  assert.equal(completed.length, total);
  assert.deepEqual(await queue.getJobCounts(), { waiting: 0, active: 0, completed: total, failed: 0, delayed: 0, paused: 0 });
  assert.equal((await queue.clean(0, "completed", 10)).length, 10);
  await queue.obliterate();
  assert.equal(await queue.getCompletedCount(), 0);
});
