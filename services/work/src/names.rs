//! The key layout of tasks. All keys of a job are in one shard, which the job's name in braces selects.
//!
//! | Key | Exists | Holds |
//! |---|---|---|
//! | `jobs/{job}` | from the first task on | its submission time |
//! | `states/{job}/begun/NAME` | from the first attempt on | the last attempt |
//! | `states/{job}/progress/NAME` | once an attempt reports progress | its progress |
//! | `states/{job}/record/NAME` | always | the specification and the outcome |
//! | `states/{job}/running/NAME` | while a worker's lease lives | the claim, on which rests what the worker writes; another version of it once the task is called off, until that worker has ended what it had begun |
//! | `queue/{job}/open/NAME` | until the task is over | what workers need to know to choose it |
//! | `queue/{job}/taken/NAME` | as long as the claim, and while the task pauses | nothing |
//! | `holders/{name}` | as long as a holder needs files without a job | nothing |
//! | `logs/{job}/NAME/ATTEMPT/LINE` | until the job is forgotten | a [chunk](crate::piece) of output, from that entry on |
//!
//! Keys under `tasks/` belong to the service host. Workers watch only `queue/`, and a job's waiters watch `states/{job}/`. A
//! watch reports a transaction's changes in key order or in request order; in both, a task ends before its claim is deleted.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// Names may contain slashes, which separate the parts of a key.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'/').add(b'%');

pub(crate) const JOBS: &str = "jobs/";
pub(crate) const QUEUE: &str = "queue/";
pub(crate) const WORKERS: &str = "workers/";

/// Identifies a task, and builds its keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Place {
    pub(crate) job: String,
    pub(crate) name: String,
}

/// The kinds of keys that hold a task's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Begun,
    Progress,
    Record,
    Running,
}

impl Part {
    const ALL: [Self; 4] = [Self::Begun, Self::Progress, Self::Record, Self::Running];

    fn word(self) -> &'static str {
        match self {
            Self::Begun => "begun",
            Self::Progress => "progress",
            Self::Record => "record",
            Self::Running => "running",
        }
    }
}

/// The key of a holder, which retains files without a job.
pub(crate) fn holder(name: &str) -> String {
    format!("holders/{{{name}}}")
}

pub(crate) fn job(job: &str) -> String {
    format!("{JOBS}{{{job}}}")
}

/// The job that a key below [`JOBS`] stands for.
pub(crate) fn job_of(key: &[u8]) -> Option<String> {
    let key = str::from_utf8(key).ok()?;
    Some(key.strip_prefix(JOBS)?.strip_prefix('{')?.strip_suffix('}')?.to_owned())
}

/// The prefix of the state keys of a job's tasks.
pub(crate) fn states(job: &str) -> String {
    format!("states/{{{job}}}/")
}

/// The prefix of the [`states`] of all jobs whose names begin with `prefix`.
pub(crate) fn states_of_jobs(prefix: &str) -> String {
    format!("states/{{{prefix}")
}

/// The job and the part of a key below [`states`].
pub(crate) fn job_and_part(key: &[u8]) -> Option<(&str, Part)> {
    let (job, rest) = str::from_utf8(key).ok()?.strip_prefix("states/{")?.split_once("}/")?;
    Some((job, part_of(rest.as_bytes())?.0))
}

/// The prefixes of all of a job's keys except [`job`] itself, in deletion order. This order first stops new claims, then
/// fences off workers' writes, so that no deleted key is created again.
pub(crate) fn all(job: &str) -> [String; 4] {
    let (states, running) = (states(job), Part::Running.word());
    [format!("{QUEUE}{{{job}}}/"), format!("{states}{running}/"), states, format!("logs/{{{job}}}/")]
}

/// Parses the kind and task name of a key below [`states`], given without that prefix.
pub(crate) fn part_of(rest: &[u8]) -> Option<(Part, String)> {
    let (word, name) = str::from_utf8(rest).ok()?.split_once('/')?;
    let part = Part::ALL.into_iter().find(|part| part.word() == word)?;
    Some((part, decoded(name)?))
}

/// Parses a key below [`QUEUE`] into its task, and whether it is the `taken` key.
pub(crate) fn queued(key: &[u8]) -> Option<(Place, bool)> {
    let rest = str::from_utf8(key).ok()?.strip_prefix(QUEUE)?.strip_prefix('{')?;
    let (job, rest) = rest.split_once("}/")?;
    let (word, name) = rest.split_once('/')?;
    Some((Place { job: job.to_owned(), name: decoded(name)? }, word == "taken"))
}

fn encoded(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

fn decoded(name: &str) -> Option<String> {
    Some(percent_decode_str(name).decode_utf8().ok()?.into_owned())
}

impl Place {
    pub(crate) fn new(job: &str, name: &str) -> Self {
        Self { job: job.to_owned(), name: name.to_owned() }
    }

    pub(crate) fn part(&self, part: Part) -> String {
        format!("{}{}/{}", states(&self.job), part.word(), encoded(&self.name))
    }

    pub(crate) fn open(&self) -> String {
        format!("{QUEUE}{{{}}}/open/{}", self.job, encoded(&self.name))
    }

    pub(crate) fn taken(&self) -> String {
        format!("{QUEUE}{{{}}}/taken/{}", self.job, encoded(&self.name))
    }

    /// The prefix of all attempts' logs.
    pub(crate) fn logs(&self) -> String {
        format!("logs/{{{}}}/{}/", self.job, encoded(&self.name))
    }

    /// The prefix of an attempt's log; the number of a chunk's first line follows, see [`piece`].
    pub(crate) fn log(&self, attempt: u32) -> String {
        format!("{}{attempt:04}/", self.logs())
    }
}

/// The key suffix of the log chunk that starts with this line.
pub(crate) fn piece(line: u64) -> String {
    format!("{line:012}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys parse back to any names, and one task's log prefix never covers another's.
    #[test]
    fn keys_lead_back() {
        let place = Place::new("a/b c", "x/0001/ü%2F");
        assert_eq!(queued(place.open().as_bytes()), Some((place.clone(), false)));
        assert_eq!(queued(place.taken().as_bytes()), Some((place.clone(), true)));
        for part in Part::ALL {
            let key = place.part(part);
            let rest = key.strip_prefix(&states(&place.job)).unwrap();
            assert_eq!(part_of(rest.as_bytes()), Some((part, place.name.clone())));
        }
        assert_eq!(job_of(job(&place.job).as_bytes()), Some(place.job.clone()));
        assert!(!place.log(1).starts_with(&Place::new("a/b c", "x").log(1)));
        assert_eq!((queued(b"queue/x"), part_of(b"other/a"), job_of(b"jobs/a")), (None, None, None));
    }

    /// A watcher that applies changes key by key never sees a finishing task as unclaimed and unfinished.
    #[test]
    fn tasks_are_over_before_their_claims_are_gone() {
        let place = Place::new("a", "b");
        assert!(place.part(Part::Record) < place.part(Part::Running) && place.open() < place.taken());
    }
}
