// BullMQ runs each job once, with results, priorities, flows, delays, schedules, retries, failures and events, when the producer and
// two workers each use another node: node bullmq.cjs PORT PORT PORT

const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const { failOnError, ioredisOptions, ports, range, run, waitFor } = require("./support.cjs");

const JOBS = 12;
const LARGE_JOB_BYTES = [3_000, 300_000];
const at = (node) => ({ connection: { ...ioredisOptions(ports[node]), db: 3 } });

const squared = [];
const met = new Set();
const handlers = {
  square: async (job) => squared.push(job.data.n) && job.data.n ** 2,
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
  clock: async () => Date.now(),
  // Returns once two of these run at the same time, which takes both workers.
  meet: async (_, node) => met.add(node) && waitFor("both workers have a job", () => met.size === 2),
  flaky: async (job) => {
    await job.updateProgress({ attempt: job.attemptsMade });
    if (job.attemptsMade < job.data.failures) throw new Error("out of order");
    return job.data.text ?? job.attemptsMade;
  },
};

run(`BullMQ ${require("bullmq/package.json").version}`, async () => {
  const queue = failOnError(new Queue("work", at(0)));
  await queue.obliterate({ force: true });
  const events = failOnError(new QueueEvents("work", { ...at(2), lastEventId: "0" }));
  const [completed, failed, progress] = [new Map(), new Map(), []];
  events.on("completed", ({ jobId, returnvalue }) => completed.set(jobId, returnvalue));
  events.on("failed", ({ jobId, failedReason }) => failed.set(jobId, failedReason));
  events.on("progress", ({ jobId, data }) => progress.push([jobId, data.attempt]));
  const result = (job) => waitFor(`${job.name} ${job.id} is complete`, () => completed.has(job.id)).then(() => completed.get(job.id));
  const startWorker = (node) => failOnError(new Worker("work", (job) => handlers[job.name](job, node), at(node)));

  const ranked = await queue.addBulk([2, 0, 1].map((n) => ({ name: "square", data: { n }, opts: { priority: n + 1 } })));
  await queue.add("square", { n: 3 }, { priority: 4, deduplication: { id: "once" } });
  await queue.add("square", { n: 3 }, { priority: 4, deduplication: { id: "once" } });
  const workers = [startWorker(1)];
  await Promise.all(ranked.map(result));
  assert.deepEqual(squared.slice(0, 3), [0, 1, 2]);
  workers.push(startWorker(2));
  await Promise.all([await queue.add("meet", {}), await queue.add("meet", {})].map(result));
  await waitFor("both workers are listed", async () => (await queue.getWorkersCount()) === 2);

  const children = range(JOBS).slice(4).map((n) => ({ name: "square", queueName: "work", data: { n } }));
  const flow = await failOnError(new FlowProducer(at(0))).add({ name: "sum", queueName: "work", children });
  assert.equal(await result(flow.job), children.reduce((sum, { data }) => sum + data.n ** 2, 0));

  const sent = Date.now();
  const delayed = await queue.add("clock", {}, { delay: 1_000 });
  const retries = { attempts: 3, backoff: { type: "fixed", delay: 100 } };
  const [recovers, fails] = await queue.addBulk([2, 3].map((failures) => ({ name: "flaky", data: { failures }, opts: retries })));
  assert((await result(delayed)) >= sent + 1_000);
  assert.equal(await result(recovers), 2);
  assert.deepEqual(progress.filter(([id]) => id === recovers.id).map(([, attempt]) => attempt), [0, 1, 2]);
  await waitFor("the failure is reported", () => failed.get(fails.id) === "out of order");
  assert.deepEqual((await queue.getFailed()).map((job) => [job.id, job.attemptsMade]), [[fails.id, 3]]);
  await queue.retryJobs();
  assert.equal(await result(fails), 3);

  for (const text of LARGE_JOB_BYTES.map((bytes) => randomBytes(bytes / 2).toString("hex"))) {
    const opts = { ...retries, delay: 200 };
    const jobs = await queue.addBulk([0, 1, 3].map((failures) => ({ name: "flaky", data: { text, failures }, opts })));
    await waitFor("the large job has failed", () => failed.has(jobs[2].id));
    await queue.retryJobs();
    for (const job of jobs) assert((await result(job)) === text);
  }

  await queue.upsertJobScheduler("tick", { every: 300, limit: 3 }, { name: "clock" });
  const total = JOBS + 9 + 3 * LARGE_JOB_BYTES.length;
  await waitFor("every job is complete", () => completed.size === total);
  await Promise.all(workers.map((worker) => worker.close()));
  assert.deepEqual(squared.sort((a, b) => a - b), range(JOBS));
  const counts = await queue.getJobCounts("completed", "failed", "active", "delayed", "prioritized");
  assert.deepEqual(counts, { completed: total, failed: 0, active: 0, delayed: 0, prioritized: 0 });
  assert.equal((await queue.clean(0, 10, "completed")).length, 10);
  await queue.obliterate();
  assert.equal(await queue.getCompletedCount(), 0);
});
