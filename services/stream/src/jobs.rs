//! The client for stream jobs: start, inspect, stop and remove them. Any program with a cluster client can use it.

use crate::counts::RecordCounts;
use crate::description::Description;
use crate::hand::What;
use crate::machine::{Cell, CellKey, Stage};
use crate::names::{self, JOBS, Layer, Place};
use crate::plan::{Drain, Origin, Plan, check_name};
use crate::run::{Aside, Head};
use crate::source::is_kept;
use crate::store::remove;
use crate::{KIND, SPACE, moment, result, view};
use client::{Client, Code, Error, Range, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};
use service_host::{Failure, ensure_service_space};
use service_recipes::{or_empty, scan_prefix, to_json};
use service_work::{Known, Order, Orders, Sent, State, Trouble, shebang_problem};
use std::collections::BTreeMap;
use std::path::{Component, Path};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The number of attempts after which a part's task fails and must be reopened; see [`Jobs::keep`].
const ATTEMPTS_MAX: u32 = 1_000;

/// How often exhausted tasks are reopened.
const KEEP_PACE: Duration = Duration::from_secs(60);

/// The interval between polls for a worker.
const PAUSE: Duration = Duration::from_millis(200);

/// The default number of results shown.
pub(crate) const SHOWN: usize = 100;

/// How a job processes its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// All existing input, once.
    Batch,
    /// New input, at this interval.
    Every(Duration),
    /// Record by record.
    Stream,
}

/// A client for a cluster's stream jobs. Clones are cheap.
#[derive(Clone, Debug)]
pub struct Jobs {
    root: Client,
    space: Client,
    orders: Orders,
}

/// The stored record of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Job {
    description: Description,
    /// How often it was started, which numbers its batches.
    begun: u64,
}

/// Why an operation on a job failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The description or the request is invalid, with the reason.
    Wrong(String),
    /// There is no job of that name.
    Unknown(String),
    /// A cluster request failed.
    Failed(Error),
}

/// A summary of a job.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "JobSummary")]
pub struct Glance {
    /// Its name.
    pub name: String,
    /// `running`, `waiting` for a worker, `failed`, `stopped` or `done`.
    pub state: String,
    /// Why it failed, what it waits for, or the error after which it is retrying.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// Its mode: `batch` or `stream`.
    pub pace: String,
    /// The progress of each part.
    pub parts: Vec<Part>,
}

/// The progress of one part of a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, JsonSchema)]
pub struct Part {
    /// The worker that runs it.
    pub worker: Option<String>,
    /// The number of the current attempt.
    pub attempt: u32,
    /// How many records were processed, as of the last commit.
    pub records: u64,
    /// How many of them were late.
    pub late: u64,
    /// How many could not be parsed.
    pub unread: u64,
    /// The last parse error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unread_why: Option<String>,
    /// How many were deleted from their topic before they were read.
    pub missing: u64,
    /// The event time before which no more records are expected.
    pub watermark: Option<String>,
    /// The number of unread records, or bytes for files, if known.
    pub lag: Option<u64>,
    /// The source position of the next record.
    pub position: Json,
}

/// A job with its results.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "JobStatus")]
pub struct Shown {
    /// The job's summary.
    #[serde(flatten)]
    pub glance: Glance,
    /// The job's description.
    pub description: Json,
    /// The results' fields in order: group key, window and aggregates.
    pub columns: Vec<String>,
    /// The last batch's results, merged with those of later records. The latest windows come first.
    pub results: Vec<Map<String, Json>>,
    /// Whether there are more.
    pub has_more: bool,
}

/// A job that was started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "StartedJob")]
pub struct Begun {
    /// Its name.
    pub name: String,
    /// The names of its tasks, among those of [`tasks`](Jobs::tasks).
    pub tasks: Vec<String>,
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Wrong(why) => f.write_str(why),
            Self::Unknown(name) => write!(f, "there is no job {name}"),
            Self::Failed(error) => write!(f, "{error}"),
        }
    }
}

impl std::error::Error for Refusal {}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

fn wrong(why: impl Into<String>) -> Refusal {
    Refusal::Wrong(why.into())
}

impl Jobs {
    /// Creates a job client for `client`'s cluster.
    pub fn new(client: &Client) -> Self {
        Self { root: client.clone(), space: client.space(SPACE), orders: Orders::new(client) }
    }

    /// Whether a worker for stream jobs exists or registers within this time.
    ///
    /// # Errors
    /// As any read.
    pub async fn has_worker(&self, within: Duration) -> Result<bool, Error> {
        let until = Instant::now() + within;
        let mut is_first = true;
        loop {
            if self.orders.workers().await?.iter().any(|worker| worker.kinds.contains(KIND)) {
                return Ok(true);
            }
            // Workers cannot register until the work service's space exists.
            if std::mem::take(&mut is_first) {
                ensure_service_space(&self.root, service_work::SPACE).await?;
            }
            if Instant::now() >= until {
                return Ok(false);
            }
            sleep(PAUSE).await;
        }
    }

    /// Uploads the files of a job's programs; their paths are relative to `folder`.
    ///
    /// # Errors
    /// If a file cannot be read or the upload fails.
    pub async fn send(&self, description: &Description, folder: &Path) -> Result<Vec<Sent>, Failure> {
        let mut all = BTreeMap::new();
        for step in &description.map {
            let own =
                step.program.first().filter(|program| program.contains('/') && !program.starts_with('/'));
            for name in step.files.iter().chain(own) {
                let is_program = Some(name) == own;
                let is_plain = |part: &Component<'_>| matches!(part, Component::Normal(_));
                let name: std::path::PathBuf = Path::new(name).components().filter(is_plain).collect();
                let (bytes, is_executable) = service_work::command::read_file(&folder.join(&name)).await?;
                let is_executable = is_executable || bytes.starts_with(b"#!");
                let name = name.to_string_lossy().into_owned();
                if let Some(problem) = shebang_problem(&name, &bytes).filter(|_| is_program) {
                    return Err(problem.into());
                }
                all.insert(name.clone(), self.orders.send(&name, bytes, is_executable).await?);
            }
        }
        Ok(all.into_values().collect())
    }

    /// Starts a job, or resumes a stopped one.
    ///
    /// # Errors
    /// [`Refusal::Wrong`] if the description is invalid, the job is already running, or its name has another description.
    pub async fn begin(
        &self,
        description: &Description,
        pace: Pace,
        files: &[Sent],
    ) -> Result<Begun, Refusal> {
        let plan = Plan::of(description).map_err(Refusal::Wrong)?;
        let name = &description.name;
        self.check_source(&plan).await?;
        if pace == Pace::Batch {
            self.check_spaces(&plan).await?;
        }
        let batch = self.note(description, &plan, pace).await?;
        self.forget_old(name).await?;
        let kind = if pace == Pace::Batch { "batch" } else { "stream" };
        let orders = (0..description.parts).map(|part| {
            let every_ms = match pace {
                Pace::Every(every) => Some(u64::try_from(every.as_millis()).unwrap_or(u64::MAX).max(1)),
                Pace::Batch | Pace::Stream => None,
            };
            let what = What {
                description: description.clone(),
                part,
                batch: (pace == Pace::Batch).then_some(batch),
                every_ms,
            };
            Order {
                files: files.to_vec(),
                attempts_max: ATTEMPTS_MAX,
                on: description.on.clone(),
                ..Order::new(names::tasks(name), format!("{kind}-{batch}.{part}"), KIND, json!(what))
            }
        });
        let orders: Vec<Order> = orders.collect();
        self.orders.hand_in(&orders).await?;
        Ok(Begun { name: name.clone(), tasks: orders.into_iter().map(|order| order.name).collect() })
    }

    /// A stream waits for a space to be created; a batch must end.
    async fn check_spaces(&self, plan: &Plan) -> Result<(), Refusal> {
        let source =
            if let Origin::Keys { space, .. } = &plan.source { Some(("source", space)) } else { None };
        let sink = if let Drain::Keys { space, .. } = &plan.drain { Some(("sink", space)) } else { None };
        for (field, space) in source.into_iter().chain(sink) {
            match self.root.space(space).get("any key").await {
                Err(Error::Rejected { code: Code::UnknownSpace, .. }) => {
                    return Err(wrong(format!("{field}.space: there is no space {space}")));
                }
                found => drop(found?),
            }
        }
        Ok(())
    }

    async fn check_source(&self, plan: &Plan) -> Result<(), Refusal> {
        let Origin::Topic(topic) = &plan.source else { return Ok(()) };
        match is_kept(&self.root, topic).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(wrong(format!(
                "source.topic: {topic} is not kept, so its messages are not stored; PUT /v1/pubsub/settings/{topic} makes it durable"
            ))),
            Err(Trouble::Again(last) | Trouble::Never(last)) => {
                Err(Refusal::Failed(Error::Unavailable { attempts: 1, last }))
            }
        }
    }

    /// Records a start of the job and returns its sequence number.
    async fn note(&self, description: &Description, plan: &Plan, pace: Pace) -> Result<u64, Refusal> {
        let key = names::job(&description.name);
        loop {
            let found = match self.space.get(&key).await {
                Err(Error::Rejected { code: Code::UnknownSpace, .. }) => {
                    ensure_service_space(&self.root, SPACE).await?;
                    continue;
                }
                found => found?,
            };
            let known = found.as_ref().map(|found| serde_json::from_slice::<Job>(&found.bytes));
            let known = known.transpose().map_err(|error| wrong(format!("{key} holds no job: {error}")))?;
            if let Some(known) = &known {
                let name = &description.name;
                if known.description != *description {
                    return Err(wrong(format!(
                        "there is a job {name} with another description: remove it, or give this one another name"
                    )));
                }
                let tasks = self.tasks(name).await?;
                let mut running = tasks.iter().filter(|task| !task.state.is_over());
                let is_batch = |task: &Known| task.order.name.starts_with("batch");
                // A file sink allows one writer at a time; with other sinks a batch may run beside its stream.
                let is_alone = matches!(plan.drain, Drain::File(_));
                if running.any(|task| is_alone || is_batch(task) == (pace == Pace::Batch)) {
                    return Err(wrong(format!("{name} runs already: it can be stopped first")));
                }
            }
            let begun = known.map_or(0, |known| known.begun) + 1;
            let job = Job { description: description.clone(), begun };
            match self.space.put_if(&key, to_json(&job), Value::unchanged(found.as_ref())).await {
                Ok(_) => return Ok(begun),
                // A concurrent start won; retry.
                Err(Error::VersionMismatch { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Deletes the finished tasks of earlier starts. Those of the last start stay, because a client may be waiting for them
    /// or their failure reason.
    async fn forget_old(&self, name: &str) -> Result<(), Error> {
        let tasks = self.tasks(name).await?;
        let number = |task: &Known| begun_as(task).map(|(_, number)| number);
        let last = tasks.iter().filter_map(number).max();
        for task in tasks.iter().filter(|task| task.state.is_over() && number(task) < last) {
            self.orders.forget_one(&names::tasks(name), &task.order.name).await?;
        }
        Ok(())
    }

    /// The tasks of a job.
    ///
    /// # Errors
    /// As any read.
    pub async fn tasks(&self, name: &str) -> Result<Vec<Known>, Error> {
        self.orders.look(&names::tasks(name)).await
    }

    /// Waits until a job's tasks differ from `seen`.
    ///
    /// # Errors
    /// If the cluster rejects the request.
    pub async fn changed(&self, name: &str, seen: &[Known]) -> Result<Vec<Known>, Error> {
        self.orders.changed(&names::tasks(name), seen).await
    }

    /// The summaries of all jobs, by name.
    ///
    /// # Errors
    /// As any read.
    pub async fn list(&self) -> Result<Vec<Glance>, Refusal> {
        let mut all = Vec::new();
        for job in self.all().await? {
            all.push(self.glance(&job).await?);
        }
        Ok(all)
    }

    async fn all(&self) -> Result<Vec<Job>, Error> {
        let found = scan_prefix(&self.space, JOBS).await?;
        Ok(found.iter().filter_map(|record| serde_json::from_slice(&record.value).ok()).collect())
    }

    async fn job(&self, name: &str) -> Result<Job, Refusal> {
        check_name(name).map_err(Refusal::Wrong)?;
        let found = or_empty(self.space.get(names::job(name)).await)?;
        let found = found.ok_or_else(|| Refusal::Unknown(name.to_owned()))?;
        serde_json::from_slice(&found.bytes).map_err(|error| wrong(format!("{name} is no job: {error}")))
    }

    async fn glance(&self, Job { description, .. }: &Job) -> Result<Glance, Error> {
        let name = &description.name;
        let tasks = self.tasks(name).await?;
        let (last, of_last) = last_begun(&tasks);
        let (state, why) = state_of(&of_last);
        let why = if why.is_some() { why } else { self.delay(&of_last).await? };
        let mut parts = Vec::new();
        for part in 0..description.parts {
            let base = view::base_of(&self.space, name, part).await?;
            let layer = match last {
                Some((true, number)) => Layer::Batch(number),
                _ => Layer::Since(base),
            };
            let head = view::read_checkpoint(&self.space, &Place { job: name.clone(), part, layer }).await?;
            let task = of_last.iter().find(|task| task.order.name.ends_with(&format!(".{part}")));
            let part = Part::of(head, task.copied());
            // Without a time field the watermark is only a sequence number.
            let watermark = part.watermark.filter(|_| description.window.time.is_some());
            parts.push(Part { watermark, ..part });
        }
        let pace = if matches!(last, Some((true, _))) { "batch" } else { "stream" }.to_owned();
        Ok(Glance { name: name.clone(), state, why, pace, parts })
    }

    /// Why some of these tasks make no progress: one waits for a worker, or is retrying after an error.
    ///
    /// # Errors
    /// As any read.
    pub async fn delay(&self, tasks: &[&Known]) -> Result<Option<String>, Error> {
        if let Some(task) = tasks.iter().find(|task| task.state == State::Waiting) {
            return Ok(Some(self.orders.roster().await?.status(task)));
        }
        let mut running = tasks.iter().filter(|task| !task.state.is_over());
        Ok(running.find_map(|task| task.progress["retrying"].as_str()).map(|why| format!("retrying: {why}")))
    }

    /// Describes what the results of [`show`](Self::show) lack, one sentence for each reason.
    ///
    /// # Errors
    /// As [`show`](Self::show).
    pub async fn skipped(&self, name: &str) -> Result<Vec<String>, Refusal> {
        let mut counts = RecordCounts::default();
        for part in 0..self.job(name).await?.description.parts {
            for layer in view::layers(view::base_of(&self.space, name, part).await?) {
                let place = Place { job: name.to_owned(), part, layer };
                if let Some(head) = view::read_checkpoint(&self.space, &place).await? {
                    // Every part reads the whole topic, and misses the same messages.
                    let missing = if part == 0 { head.counts.missing } else { 0 };
                    counts.merge(RecordCounts { missing, ..head.counts });
                }
            }
        }
        Ok(counts.describe())
    }

    /// A job with its results, the latest `limit` of them, of all groups or of the one with these values.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] if the job does not exist.
    pub async fn show(&self, name: &str, group: &[String], limit: usize) -> Result<Shown, Refusal> {
        let job = self.job(name).await?;
        let plan = Plan::of(&job.description).map_err(Refusal::Wrong)?;
        let groups = match group.len() {
            0 => String::new(),
            count if count == plan.key().len() => json!(group).to_string(),
            count => return Err(wrong(format!("a group has {} values, not {count}", plan.key().len()))),
        };
        let mut cells: Vec<(CellKey, Cell)> = Vec::new();
        for part in 0..job.description.parts {
            let base = view::base_of(&self.space, name, part).await?;
            let mut layers = Vec::new();
            for layer in view::layers(base) {
                let place = Place { job: name.to_owned(), part, layer };
                layers.extend(view::cells(&self.space, &place, &groups).await?);
            }
            cells.extend(view::together(plan.window, layers));
        }
        let has_more = cells.len() > limit;
        cells.sort_by(|((left, begin), _), ((right, other), _)| (other, left).cmp(&(begin, right)));
        let results = cells.into_iter().take(limit).map(|((group, from), cell)| {
            let mut result = result::result(&plan, &group, (from, cell.until), &cell.partials);
            if cell.stage == Stage::Open && cell.until < i64::MAX {
                result.insert("complete".to_owned(), false.into());
            }
            result
        });
        let results = results.collect();
        let (columns, description) = (result::columns(&plan), json!(job.description));
        Ok(Shown { glance: self.glance(&job).await?, description, columns, results, has_more })
    }

    /// The most recent late records that each part has set aside.
    ///
    /// # Errors
    /// As [`show`](Self::show).
    pub async fn late(&self, name: &str) -> Result<Vec<Json>, Refusal> {
        let job = self.job(name).await?;
        let mut all = Vec::new();
        for part in 0..job.description.parts {
            let layer = Layer::Since(view::base_of(&self.space, name, part).await?);
            let place = Place { job: name.to_owned(), part, layer };
            for record in self.space.scan(Range::prefix(place.asides())).collect(usize::MAX).await? {
                if let Ok(Aside { time, windows, record }) = serde_json::from_slice(&record.value) {
                    let windows: Vec<String> = windows.into_iter().map(moment::shown).collect();
                    all.push(json!({ "time": moment::shown(time), "windows": windows, "record": record }));
                }
            }
        }
        Ok(all)
    }

    /// Stops a job. Its checkpoint stays, so it can be resumed.
    ///
    /// # Errors
    /// As [`show`](Self::show).
    pub async fn stop(&self, name: &str) -> Result<(), Refusal> {
        self.job(name).await?;
        match self.orders.cancel(&names::tasks(name), None).await {
            Ok(()) | Err(Error::NotFound) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Stops the tasks of one start: a batch, but not the stream beside it.
    ///
    /// # Errors
    /// If some tasks may still be running.
    pub async fn stop_tasks(&self, begun: &Begun) -> Result<(), Error> {
        for task in &begun.tasks {
            self.orders.cancel(&names::tasks(&begun.name), Some(task)).await?;
        }
        Ok(())
    }

    /// Resumes a stopped or failed job in the mode of its last start.
    ///
    /// # Errors
    /// [`Refusal::Wrong`] if there is nothing to resume.
    pub async fn go_on(&self, name: &str) -> Result<(), Refusal> {
        self.job(name).await?;
        let tasks = self.tasks(name).await?;
        let (_, last) = last_begun(&tasks);
        let ended =
            last.into_iter().filter(|task| matches!(task.state, State::Failed { .. } | State::Cancelled));
        let ended: Vec<&Known> = ended.collect();
        if ended.is_empty() {
            return Err(wrong(format!("{name} was not stopped and has not failed")));
        }
        for task in ended {
            self.orders.again(&names::tasks(name), Some(&task.order.name)).await?;
        }
        Ok(())
    }

    /// Periodically reopens stream tasks that have used up their attempts, because a stream must run until it is stopped.
    pub(crate) async fn keep(&self) -> Result<(), Failure> {
        loop {
            for Job { description, .. } in self.all().await? {
                for task in self.tasks(&description.name).await?.iter().filter(|task| is_used_up(task)) {
                    // Since it was read, another node may have reopened it, and a user stopped or removed it.
                    match self.orders.again_if_unchanged(task).await {
                        Ok(()) | Err(Error::NotFound) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
            }
            sleep(KEEP_PACE).await;
        }
    }

    /// Removes a job and its state. What it has written to its sink stays.
    ///
    /// # Errors
    /// As [`show`](Self::show).
    pub async fn remove(&self, name: &str) -> Result<(), Refusal> {
        self.stop(name).await?;
        // Attempts can no longer write once their tasks are gone.
        self.orders.forget(&names::tasks(name)).await?;
        for prefix in names::all(name) {
            remove(&self.space, &prefix).await?;
        }
        // Delete this last, so that a retry finds any leftovers.
        match self.space.delete(names::job(name)).await {
            Ok(_) | Err(Error::NotFound) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Parses a task's name into whether it is a batch and its start number: `stream-7.0` is the first part of the seventh
/// start.
fn begun_as(task: &Known) -> Option<(bool, u64)> {
    let (kind, rest) = task.order.name.split_once('-')?;
    Some((kind == "batch", rest.split('.').next()?.parse().ok()?))
}

/// The start that determines a job's state, and its tasks: an active stream, else an active batch, else the last start.
fn last_begun(tasks: &[Known]) -> (Option<(bool, u64)>, Vec<&Known>) {
    let begun = tasks.iter().filter_map(|task| Some((begun_as(task)?, !task.state.is_over())));
    let last = begun.max_by_key(|((is_batch, number), goes_on)| (*goes_on, *goes_on && !is_batch, *number));
    let last = last.map(|(begun, _)| begun);
    (last, tasks.iter().filter(|task| last.is_some() && begun_as(task) == last).collect())
}

/// Whether a stream's task failed because it used up its attempts.
fn is_used_up(task: &Known) -> bool {
    let is_stream = begun_as(task).is_some_and(|(is_batch, _)| !is_batch);
    let is_last = task.attempt > 0 && task.attempt.is_multiple_of(ATTEMPTS_MAX);
    is_stream && is_last && matches!(task.state, State::Failed { .. })
}

/// The combined state of all parts, and the reason if one has failed.
fn state_of(tasks: &[&Known]) -> (String, Option<String>) {
    let why = tasks.iter().find_map(|task| match &task.state {
        State::Failed { why } => Some(why.clone()),
        _ => None,
    });
    let is = |word: &str| tasks.iter().any(|task| task.state.word() == word);
    let word = match () {
        () if why.is_some() => "failed",
        () if is("waiting") => "waiting",
        () if is("running") => "running",
        () if is("cancelled") || tasks.is_empty() => "stopped",
        () => "done",
    };
    (word.to_owned(), why)
}

impl Part {
    fn of(head: Option<Head>, task: Option<&Known>) -> Self {
        let mut part = Self::default();
        if let Some(task) = task {
            part.attempt = task.attempt;
            part.lag = task.progress["lag"].as_u64();
            if let State::Running { worker, .. } = &task.state {
                part.worker = Some(worker.clone());
            }
        }
        if let Some(Head { counts, clock, position, .. }) = head {
            (part.records, part.late, part.unread) = (counts.records, counts.late, counts.unread);
            (part.unread_why, part.missing) = (counts.why, counts.missing);
            part.watermark = clock.mark().filter(|mark| mark.unsigned_abs() < 1 << 53).map(moment::shown);
            part.position = json!(position);
        }
        part
    }
}
