//! What people are told of jobs.

use crate::delay_notice::note;
use crate::escape;
use crate::kv::Failure;
use crate::output::{write_bytes, write_text};
use crate::terminal::{columns, human_time};
use client::{Client, Code, Error};
use service_mapreduce::{Jobs, Seen};
use service_work::{Orders, State as Task};
use std::fmt::Write;

pub(super) fn say(text: &str) -> Result<(), Failure> {
    Ok(write_text(text)?)
}

/// The job with this id, or with the name that `mapreduce list`, `work`, `hadoop jar` or a program's environment gives it.
pub(super) async fn find(jobs: &Jobs, name: &str) -> Result<Seen, Failure> {
    let prefixed = ["job_0_", "job_", "mapreduce "].iter().filter_map(|prefix| name.strip_prefix(prefix));
    for id in [name].into_iter().chain(prefixed.map(|id| id.trim_start_matches('0'))) {
        match jobs.look(id).await {
            Ok(Some(seen)) => return Ok(seen),
            // The name may be no valid id.
            Ok(None) | Err(Error::Rejected { code: Code::BadRequest, .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let is_named = |seen: &Seen| seen.job.title() == name || escape::line(seen.job.title()) == name;
    let ids: Vec<String> = jobs.list().await?.into_iter().filter(is_named).map(|seen| seen.id).collect();
    let found = match ids.as_slice() {
        [] => None,
        [id] => jobs.look(id).await?,
        ids => {
            return Err(Failure::Failed(format!(
                "several jobs are named {name}; give one of their ids: {}",
                ids.join(" ")
            )));
        }
    };
    found.ok_or_else(|| Failure::Failed(format!("there is no job {name}")))
}

pub(super) async fn list(jobs: &Jobs) -> Result<(), Failure> {
    let mut rows = vec![["JOB", "STATE", "WHAT", "OUTPUT", "REASON"].map(str::to_owned).to_vec()];
    rows.extend(jobs.list().await?.into_iter().map(|seen| {
        let (status, output) = (seen.status().to_owned(), seen.job.output.display().to_string());
        vec![seen.id, status, seen.job.title(), output, seen.why.unwrap_or_default()]
    }));
    // The last column is shown only if a job has a reason.
    if rows[1..].iter().all(|row| row.last().is_some_and(String::is_empty)) {
        rows.iter_mut().for_each(|row| drop(row.pop()));
    }
    say(&columns(&rows))
}

pub(super) async fn show(client: &Client, seen: &Seen) -> Result<(), Failure> {
    let (jobs, id) = (Jobs::new(client), &seen.id);
    let mut text = format!("job {id}: {}, {}\n", escape::line(seen.job.title()), seen.status());
    let mut add =
        |line: std::fmt::Arguments<'_>| writeln!(text, "{line}").expect("text can be written to a string");
    if let Some(why) = &seen.why {
        add(format_args!("{}", escape::line(why)));
    }
    for line in jobs.skipped(seen).await? {
        add(format_args!("{}", escape::line(line)));
    }
    for (what, share) in [("mapped", seen.maps), ("reduced", seen.reduces)] {
        if let Some(share) = share {
            add(format_args!("{what}: {} of {} tasks, {:.0}%", share.done, share.all, 100.0 * share.part));
        }
    }
    if let Some(left_ms) = seen.left_ms {
        add(format_args!("time left: about {}", human_time(left_ms)));
    }
    for (name, amount) in &seen.counters {
        add(format_args!("{amount:>16}  {}", escape::line(name)));
    }
    let (mut rows, roster) = (Vec::new(), Orders::new(client).roster().await?);
    for task in jobs.tasks(id).await? {
        let about = match &task.state {
            Task::Running { worker, .. } => worker.clone(),
            Task::Failed { why } => why.clone(),
            Task::Waiting => roster.status(&task),
            _ => task.why.clone().unwrap_or_default(),
        };
        rows.push(vec![
            task.order.name,
            task.state.word().to_owned(),
            format!("attempt {}", task.attempt),
            about,
        ]);
    }
    say(&(text + &columns(&rows)))
}

/// Prints the logs of all tasks, or of those that `wanted` names: `map/00007/1`, `map/00007` or `map`.
pub(super) async fn logs(jobs: &Jobs, id: &str, wanted: Option<&str>) -> Result<(), Failure> {
    let mut tasks = jobs.tasks(id).await?;
    if let Some(wanted) = wanted {
        tasks.retain(|task| format!("{}/", task.order.name).starts_with(&format!("{wanted}/")));
        if tasks.is_empty() {
            return Err(Failure::Failed(format!(
                "job {id} has no task {wanted}; `flotilla mapreduce show {id}` lists them"
            )));
        }
    }
    for task in tasks {
        for attempt in 1..=task.attempt {
            let (prefix, output) =
                (format!("{} {attempt}: ", task.order.name), jobs.output(&task, attempt).await?);
            for line in output.bytes(None).split_inclusive(|byte| *byte == b'\n') {
                write_bytes(&[prefix.as_bytes(), line.strip_suffix(b"\n").unwrap_or(line), b"\n"].concat())?;
            }
            output.notices().iter().for_each(|notice| note(&format!("{prefix}{notice}")));
        }
    }
    Ok(())
}
