//! Reads of all jobs that take one scan, and look at no task.

use crate::job::Job;
use crate::record::JobState;
use crate::store::JobStore;
use client::{Client, Error};
use common::sort::SortIndirect;
use std::cmp::Reverse;

/// Each job's id and definition, the latest first.
pub async fn list_submissions(client: &Client) -> Result<Vec<(String, Job)>, Error> {
    let mut jobs = JobStore::new(client).list_jobs().await?;
    jobs.sort_indirect_by_key(|(_, record)| Reverse(record.submission_order()));
    Ok(jobs.into_iter().map(|(id, record)| (id, record.job)).collect())
}

/// The id of each job that failed after `since_ms` and was not submitted again, with the recorded reason.
pub async fn find_unrepeated_failures(
    client: &Client,
    since_ms: u64,
) -> Result<Vec<(String, Option<String>)>, Error> {
    let jobs = JobStore::new(client).list_jobs().await?;
    let failures = jobs.iter().filter_map(|(id, record)| {
        let end = record.end.as_ref().filter(|end| end.state == JobState::Failed && end.at_ms > since_ms)?;
        let is_repeated = jobs.iter().any(|(_, other)| {
            other.submission_order() > record.submission_order() && other.job == record.job
        });
        (!is_repeated).then(|| (id.clone(), end.why.clone()))
    });
    Ok(failures.collect())
}
