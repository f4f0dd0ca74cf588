//! Which jobs belong on the Jobs page.

use client::Error;
use service_work_engine::{JobSummary, WorkClient};

/// The jobs that no other page shows, the latest first. MapReduce is the only service whose jobs' names have no slash.
pub(super) async fn list_own_jobs(work: &WorkClient) -> Result<Vec<JobSummary>, Error> {
    let mut jobs = work.list_user_jobs().await?;
    jobs.retain(|job| !job.name.starts_with("mapreduce "));
    Ok(jobs)
}
