//! The last phase of a job: renames the committed output files, or removes all output. Both are idempotent, so they can be
//! repeated after a worker is lost.
//!
//! After the renames, a transaction marks the output complete, unless the job was cancelled first. Until then the [staging
//! folder](JobRecord::staging_folder) exists, and the renames can be rolled back.

use super::{MapReduceAttempt, TaskExecutionError};
use crate::engine::cancel::CancelToken;
use crate::engine::error::Error;
use crate::record::{
    JobPlan, JobRecord, MapOutputLocation, PhaseTaskResult, SUCCESS_MARKER, StagedOutputFile,
};
use crate::run_store;
use crate::store::TaskOutputKind;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

impl MapReduceAttempt {
    pub(super) async fn run_finish(&self) -> Result<PhaseTaskResult, TaskExecutionError> {
        let outputs =
            self.store.load_committed_outputs::<StagedOutputFile>(&self.id, TaskOutputKind::Outputs).await?;
        let runs =
            self.store.load_committed_outputs::<MapOutputLocation>(&self.id, TaskOutputKind::Maps).await?;
        let (record, cluster_folder) = (self.record.clone(), self.record.job.output_url());
        if record.job.has_local_output() {
            let outputs = outputs.clone();
            self.run_blocking(move |_, stop| publish_outputs(&record, &outputs, stop)).await?;
        } else if cluster_folder.is_some() && !record.is_whole {
            self.complete_uploads(&outputs).await?;
        }
        if !self.store.mark_output_complete(&self.id, || self.context.transaction()).await? {
            return Err(Error::Cancelled.into());
        }
        if let Some(folder) = &cluster_folder {
            self.mark_cluster_folder(folder).await?;
        }
        if let Some(topic) = self.record.job.output_topic() {
            self.publish_records(&topic, &outputs).await?;
        }
        let (record, id, attempt) = (self.record.clone(), self.id.clone(), self.context.folder().to_owned());
        self.run_blocking(move |_, _| {
            if record.job.has_local_output() {
                let output = record.output_folder();
                File::create(output.join(SUCCESS_MARKER)).map_err(Error::with_path(&output))?;
                sync_folder(&output)?;
                run_store::remove_folder(&record.staging_folder());
            }
            run_store::remove_job_data(&attempt, &id, &record);
            // Other workers on this machine may keep their folders elsewhere.
            runs.values().filter_map(|runs| runs.folder.parent()).for_each(run_store::remove_folder);
            Ok(())
        })
        .await?;
        Ok(PhaseTaskResult::default())
    }

    /// Removes the data of a failed or cancelled job. The output folder stays if it contains other files.
    pub(super) async fn run_cleanup(&self) -> Result<PhaseTaskResult, TaskExecutionError> {
        let (record, id, attempt) = (self.record.clone(), self.id.clone(), self.context.folder().to_owned());
        let files = self.params.plan.map_or(0, JobPlan::output_file_count);
        self.run_blocking(move |_, _| {
            if record.job.has_local_output() {
                roll_back_output(&record, files);
            }
            run_store::remove_job_data(&attempt, &id, &record);
            Ok(())
        })
        .await?;
        if let Some(folder) = self.record.job.output_url() {
            self.roll_back_cluster_folder(&folder).await?;
        }
        Ok(PhaseTaskResult::default())
    }
}

/// Moves the output files to their final names.
fn publish_outputs(
    record: &JobRecord,
    outputs: &BTreeMap<u32, StagedOutputFile>,
    stop: &CancelToken,
) -> Result<(), Error> {
    let (output, aside) = (record.output_folder(), record.staging_folder());
    for (number, StagedOutputFile { name, .. }) in outputs {
        stop.check_cancelled()?;
        let path = output.join(StagedOutputFile::final_name(*number));
        match fs::rename(aside.join(name), &path) {
            Err(error) if error.kind() == ErrorKind::NotFound && path.exists() => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let why = format!("the staged file was removed before it could become {}", path.display());
                return Err(Error::Permanent(why));
            }
            renamed => renamed.map_err(Error::with_path(&path))?,
        }
    }
    sync_folder(&output)
}

/// Syncs a folder, which makes renames in it durable.
fn sync_folder(folder: &Path) -> Result<(), Error> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(Error::with_path(folder))
}

/// Removes an incomplete job's output, of which up to `files` files may already have been renamed.
fn roll_back_output(record: &JobRecord, files: u32) {
    let (output, aside) = (record.output_folder(), record.staging_folder());
    if !aside.exists() {
        return;
    }
    let names = (0..files).map(StagedOutputFile::final_name).chain([SUCCESS_MARKER.to_owned()]);
    for path in names.map(|name| output.join(name)) {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::debug!(%error, "{} stays", path.display());
            }
            _ => {}
        }
    }
    run_store::remove_folder(&aside);
    if let Err(error) = fs::remove_dir(&output) {
        tracing::debug!(%error, "the output's folder stays");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{Job, Map};
    use common::btree::CollectBTree;

    /// The partly renamed output of a cancelled or failed job is rolled back; other files stay.
    #[test]
    fn output_is_whole_or_not_there() {
        let folder = tempfile::tempdir().unwrap();
        let output = folder.path().join("out");
        let job = Job::new(Map::Lines, None, vec!["in".to_owned()], &output);
        let record = JobRecord {
            job,
            secret: "0123456789".to_owned(),
            since_ms: 0,
            cluster_ms: None,
            pinned_inputs: [].into(),
            output_topic_id: None,
            is_whole: false,
            end: None,
        };
        let outputs: BTreeMap<u32, StagedOutputFile> = (0..3)
            .map(|number| (number, StagedOutputFile::new(format!("made-{number}"), BTreeMap::new())))
            .collect_map();
        let make = || {
            fs::create_dir_all(record.staging_folder()).unwrap();
            outputs
                .values()
                .for_each(|made| fs::write(record.staging_folder().join(&made.name), "").unwrap());
        };
        let left = || {
            let left = fs::read_dir(&output).unwrap().map(|entry| entry.unwrap().file_name());
            left.collect::<Vec<_>>()
        };
        make();
        fs::create_dir(output.join("part-00001")).unwrap();
        publish_outputs(&record, &outputs, &CancelToken::default()).unwrap_err();
        assert!(output.join("part-00000").exists(), "it was named in part");
        roll_back_output(&record, 3);
        assert_eq!(left(), ["part-00001"]);
        fs::remove_dir(output.join("part-00001")).unwrap();
        make();
        publish_outputs(&record, &outputs, &CancelToken::default()).unwrap();
        publish_outputs(&record, &outputs, &CancelToken::default()).unwrap();
        assert_eq!(left().len(), 4);
        run_store::remove_folder(&record.staging_folder());
        roll_back_output(&record, 3);
        assert_eq!(left().len(), 3, "what is whole stays");
    }
}
