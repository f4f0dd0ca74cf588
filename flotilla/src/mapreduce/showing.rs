//! What people are told of jobs.

use super::about;
use crate::escape;
use crate::kv::Failure;
use crate::output::{write_line, write_text};
use crate::terminal::{columns, human_time};
use service_mapreduce::{Jobs, Seen};
use service_work::State as Task;
use std::fmt::Write;

pub(super) fn say(text: &str) -> Result<(), Failure> {
    Ok(write_text(text)?)
}

pub(super) async fn list(jobs: &Jobs) -> Result<(), Failure> {
    let mut rows = vec![["JOB", "STATE", "WHAT", "OUTPUT"].map(str::to_owned).to_vec()];
    rows.extend(jobs.list().await?.into_iter().map(|Seen { id, job, state, .. }| {
        vec![id, state.word().to_owned(), job.title(), job.output.display().to_string()]
    }));
    say(&columns(&rows))
}

pub(super) async fn show(jobs: &Jobs, id: &str) -> Result<(), Failure> {
    let seen = jobs.look(id).await?.ok_or(client::Error::NotFound).map_err(|error| about(id, error))?;
    let mut text = format!("job {id}: {}, {}\n", escape::line(seen.job.title()), seen.state.word());
    let mut add =
        |line: std::fmt::Arguments<'_>| writeln!(text, "{line}").expect("text can be written to a string");
    if let Some(why) = &seen.why {
        add(format_args!("{}", escape::line(why)));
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
    let mut rows = Vec::new();
    for task in jobs.tasks(id).await? {
        let about = match &task.state {
            Task::Running { worker, .. } => worker.clone(),
            Task::Failed { why } => why.clone(),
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

pub(super) async fn logs(jobs: &Jobs, id: &str, wanted: Option<&str>) -> Result<(), Failure> {
    let tasks = jobs.tasks(id).await?;
    if tasks.is_empty() {
        return Err(about(id, client::Error::NotFound));
    }
    for task in tasks {
        let name = &task.order.name;
        if wanted.is_some_and(|wanted| wanted != name) {
            continue;
        }
        for attempt in 1..=task.attempt {
            for line in jobs.log(id, name, attempt, 0).await? {
                write_line(&format!("{name} {attempt}: {}", line.text))?;
            }
        }
    }
    Ok(())
}
