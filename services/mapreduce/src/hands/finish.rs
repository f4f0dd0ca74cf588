//! The last phase of a job: renames the committed output files, or removes all output. Both are idempotent, so they can be
//! repeated after a worker is lost.
//!
//! After the renames, a transaction marks the output complete, unless the job was cancelled first. Until then the [staging
//! folder](Record::aside) exists, and the renames can be rolled back.

use super::{Attempt, Failure};
use crate::depot;
use crate::engine::error::Error;
use crate::engine::stop::Stop;
use crate::record::{Made, Output, Plan, Record, Runs};
use crate::store::Kept;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

/// Hadoop's marker file for complete output.
const DONE: &str = "_SUCCESS";

impl Attempt {
    pub(super) async fn finish(&self) -> Result<Made, Failure> {
        let outputs = self.store.kept::<Output>(&self.id, Kept::Outputs).await?;
        let runs = self.store.kept::<Runs>(&self.id, Kept::Maps).await?;
        let record = self.record.clone();
        self.on_thread(move |_, stop| name(&record, &outputs, stop)).await?;
        if !self.store.becomes_whole(&self.id, || self.turn.transaction()).await? {
            return Err(Error::Over.into());
        }
        let (record, id, attempt) = (self.record.clone(), self.id.clone(), self.turn.folder().to_owned());
        self.on_thread(move |_, _| {
            let output = record.output();
            File::create(output.join(DONE)).map_err(Error::at(&output))?;
            sync(&output)?;
            depot::remove(&record.aside());
            depot::clear(&attempt, &id, &record);
            // Other workers on this machine may keep their folders elsewhere.
            runs.values().filter_map(|runs| runs.folder.parent()).for_each(depot::remove);
            Ok(())
        })
        .await?;
        Ok(Made::default())
    }

    /// Removes the data of a failed or cancelled job. The output folder stays if it contains other files.
    pub(super) async fn tidy(&self) -> Result<Made, Failure> {
        let (record, id, attempt) = (self.record.clone(), self.id.clone(), self.turn.folder().to_owned());
        let files = self.what.plan.map_or(0, Plan::files);
        self.on_thread(move |_, _| {
            take_back(&record, files);
            depot::clear(&attempt, &id, &record);
            Ok(())
        })
        .await?;
        Ok(Made::default())
    }
}

/// Moves the output files to their final names.
fn name(record: &Record, outputs: &BTreeMap<u32, Output>, stop: &Stop) -> Result<(), Error> {
    let (output, aside) = (record.output(), record.aside());
    for (number, Output { name, .. }) in outputs {
        stop.check()?;
        let path = output.join(Output::final_name(*number));
        match fs::rename(aside.join(name), &path) {
            Err(error) if error.kind() == ErrorKind::NotFound && path.exists() => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let why = format!("the staged file was removed before it could become {}", path.display());
                return Err(Error::Never(why));
            }
            renamed => renamed.map_err(Error::at(&path))?,
        }
    }
    sync(&output)
}

/// Syncs a folder, which makes renames in it durable.
fn sync(folder: &Path) -> Result<(), Error> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(Error::at(folder))
}

/// Removes an incomplete job's output, of which up to `files` files may already have been renamed.
fn take_back(record: &Record, files: u32) {
    let (output, aside) = (record.output(), record.aside());
    if !aside.exists() {
        return;
    }
    let names = (0..files).map(Output::final_name).chain([DONE.to_owned()]);
    for path in names.map(|name| output.join(name)) {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::debug!(%error, "{} stays", path.display());
            }
            _ => {}
        }
    }
    depot::remove(&aside);
    if let Err(error) = fs::remove_dir(&output) {
        tracing::debug!(%error, "the output's folder stays");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{Job, Map};

    /// The partly renamed output of a cancelled or failed job is rolled back; other files stay.
    #[test]
    fn output_is_whole_or_not_there() {
        let folder = tempfile::tempdir().unwrap();
        let output = folder.path().join("out");
        let job = Job::new(Map::Lines, None, vec!["in".to_owned()], &output);
        let record = Record {
            job,
            secret: "0123456789".to_owned(),
            since_ms: 0,
            cluster_ms: None,
            is_whole: false,
            end: None,
        };
        let outputs: BTreeMap<u32, Output> = (0..3)
            .map(|number| (number, Output { name: format!("made-{number}"), counters: BTreeMap::new() }))
            .collect();
        let make = || {
            fs::create_dir_all(record.aside()).unwrap();
            outputs.values().for_each(|made| fs::write(record.aside().join(&made.name), "").unwrap());
        };
        let left = || {
            let left = fs::read_dir(&output).unwrap().map(|entry| entry.unwrap().file_name());
            left.collect::<Vec<_>>()
        };
        make();
        fs::create_dir(output.join("part-00001")).unwrap();
        name(&record, &outputs, &Stop::default()).unwrap_err();
        assert!(output.join("part-00000").exists(), "it was named in part");
        take_back(&record, 3);
        assert_eq!(left(), ["part-00001"]);
        fs::remove_dir(output.join("part-00001")).unwrap();
        make();
        name(&record, &outputs, &Stop::default()).unwrap();
        name(&record, &outputs, &Stop::default()).unwrap();
        assert_eq!(left().len(), 4);
        depot::remove(&record.aside());
        take_back(&record, 3);
        assert_eq!(left().len(), 3, "what is whole stays");
    }
}
