//! Finds and splits the input. This runs on a worker, because nodes need not see the files.

use super::{MapReduceAttempt, TaskExecutionError};
use crate::engine::error::Error;
use crate::engine::partitioner::range_split_points;
use crate::engine::source::InputOpener;
use crate::input::{
    DiscoveredInputFiles, InputFile, KeyRangeSplit, MapTaskInput, OffsetRangeSplit, find_input_files,
    sample_lines, split_files, split_offset_ranges,
};
use crate::job::{Job, Map, Reduce};
use crate::json_bytes::JsonBytes;
use crate::record::{JobPlan, JobRecord, JobState, PhaseTaskResult, PinnedFile};
use client::files::FileUrl;
use client::{Code, Range};
use service_work_engine::TopicUrl;
use std::fs;
use std::path::PathBuf;

/// By default, a job has one reducer per this much input, up to this maximum.
const REDUCER_BYTES: u64 = 256 << 20;
const REDUCERS_MAX: u64 = 32;

/// The assumed compression ratio of gzip.
const GZIP_RATIO: u64 = 4;

/// One key in this many is sampled to choose the reducers' ranges.
const KEYS_STEP: usize = 100;
const LINE_BYTES_MAX: usize = 64;

/// Where the files of one input are.
enum InputLocation {
    /// A file, folder or pattern on the workers' machines.
    Local(PathBuf),
    Cluster(Vec<PinnedFile>),
}

/// A job's resolved input.
#[derive(Default)]
struct ResolvedInput {
    locations: Vec<InputLocation>,
    keys: Vec<KeyRangeSplit>,
    keys_bytes: u64,
    records: Vec<OffsetRangeSplit>,
    /// Lines sampled from keys and their values.
    sample: Vec<Vec<u8>>,
}

impl MapReduceAttempt {
    pub(super) async fn run_plan(&self) -> Result<PhaseTaskResult, TaskExecutionError> {
        let mut input = ResolvedInput::default();
        for (index, wanted) in self.record.job.input.iter().enumerate() {
            let is_pinned = self.record.pinned_inputs.contains(&index);
            if is_pinned && wanted.starts_with(TopicUrl::SCHEME) {
                input.records.extend(
                    self.store.load_pinned_input::<OffsetRangeSplit>(&self.id, &self.record, index).await?,
                );
            } else if is_pinned {
                let files = self.store.load_pinned_input(&self.id, &self.record, index).await?;
                input.locations.push(InputLocation::Cluster(files));
            } else if wanted.starts_with(FileUrl::SCHEME) || wanted.starts_with(TopicUrl::SCHEME) {
                return Err(not_pinned_error(wanted));
            } else if let Some(id) = wanted.strip_prefix("job:") {
                input.locations.push(InputLocation::Local(self.earlier_job_output(id).await?));
            } else if let Some(keys) = wanted.strip_prefix("space:") {
                self.split_key_range(keys, &mut input).await?;
            } else {
                input.locations.push(InputLocation::Local(self.record.job.folder.join(wanted)));
            }
        }
        if let Some(folder) = self.record.job.output_url() {
            self.claim_cluster_folder(&folder).await?;
        }
        let ResolvedInput { locations, keys, keys_bytes, records, mut sample } = input;
        if is_totally_sorted(&self.record.job) {
            sample.extend(self.sample_records(&records).await?);
        }
        let other_bytes = keys_bytes + records.iter().map(|range| range.bytes).sum::<u64>();
        let record = self.record.clone();
        let (((mut splits, reducers, borders), skipped), _) = self
            .run_with_input(move |opener, _, stop| {
                if record.job.has_local_output() {
                    prepare_output_folder(&record)?;
                }
                let mut found = DiscoveredInputFiles::default();
                locations.iter().try_for_each(|location| match location {
                    InputLocation::Local(path) => find_input_files(path, stop, &mut found),
                    InputLocation::Cluster(files) => {
                        files.iter().try_for_each(|file| found.add_pinned(opener, file))
                    }
                })?;
                Ok((plan_tasks(opener, &record.job, &found.files, other_bytes, sample)?, found.skipped))
            })
            .await?;
        splits.extend(
            keys.into_iter().map(|keys| MapTaskInput { keys: Some(keys), ..MapTaskInput::default() }),
        );
        let records = split_offset_ranges(&records, self.record.job.split_bytes).into_iter();
        splits.extend(
            records.map(|records| MapTaskInput { records: Some(records), ..MapTaskInput::default() }),
        );
        let attempt = self.context.attempt();
        self.store.save_plan(&self.id, attempt, &splits, &borders).await?;
        let maps = u32::try_from(splits.len()).unwrap_or(u32::MAX);
        self.context.say(&format!("{maps} map tasks, {reducers} reducers"));
        Ok(PhaseTaskResult {
            plan: Some(JobPlan { attempt, maps, reducers }),
            skipped,
            ..PhaseTaskResult::default()
        })
    }

    /// The output folder of an earlier job.
    async fn earlier_job_output(&self, id: &str) -> Result<PathBuf, TaskExecutionError> {
        match self.store.get_job(id).await? {
            Some(record) if record.job.output_url().is_some() => Err(not_pinned_error(&format!("job:{id}"))),
            Some(record) if record.job.output_topic().is_some() => {
                let topic = record.job.output.display();
                Err(Error::Permanent(format!("job {id} has no output folder; use the input {topic}")).into())
            }
            Some(record) if record.state() == JobState::Done => Ok(record.output_folder()),
            Some(record) => {
                Err(Error::Permanent(format!("job {id} has no output: {}", record.state().word())).into())
            }
            None => Err(Error::Permanent(format!("there is no job {id}")).into()),
        }
    }

    /// Splits the keys of `NAME/PREFIX`.
    async fn split_key_range(
        &self,
        wanted: &str,
        input: &mut ResolvedInput,
    ) -> Result<(), TaskExecutionError> {
        let (space, prefix) = wanted.split_once('/').unwrap_or((wanted, ""));
        let mut pages = self.context.client().space(space).scan(Range::prefix(prefix));
        let (mut after, mut bytes, mut count) = (None, 0, 0_usize);
        let mut add = |after: &mut Option<JsonBytes>, last: Option<JsonBytes>| {
            let keys = KeyRangeSplit {
                space: space.to_owned(),
                prefix: JsonBytes(prefix.into()),
                after: after.take(),
                last,
            };
            after.clone_from(&keys.last);
            input.keys.push(keys);
        };
        let unknown = |error| match error {
            client::Error::Rejected { code: Code::UnknownSpace, .. } => {
                TaskExecutionError::from(Error::Permanent(format!("there is no space {space}")))
            }
            error => error.into(),
        };
        while let Some(page) = pages.next_page().await.map_err(unknown)? {
            for found in &page.records {
                bytes += (found.key.len() + found.value.len()) as u64;
                if count.is_multiple_of(KEYS_STEP) {
                    let mut line = [&found.key[..], b"\t", &found.value].concat();
                    line.truncate(LINE_BYTES_MAX);
                    input.sample.push(line);
                }
                count += 1;
                if bytes >= self.record.job.split_bytes {
                    add(&mut after, Some(JsonBytes(found.key.to_vec())));
                    input.keys_bytes += std::mem::take(&mut bytes);
                }
            }
        }
        if count == 0 {
            return Err(Error::Permanent(format!("no keys match: {wanted}")).into());
        }
        add(&mut after, None);
        input.keys_bytes += bytes;
        Ok(())
    }
}

/// An older release submits `files://` or `topic://` input without listing it.
fn not_pinned_error(input: &str) -> TaskExecutionError {
    Error::Permanent(format!(
        "the input was not listed at submission; submit the job again with this release: {input}"
    ))
    .into()
}

/// Creates the output folder; fails if it is not empty.
fn prepare_output_folder(record: &JobRecord) -> Result<(), Error> {
    let (output, aside) = (record.output_folder(), record.staging_folder());
    let is_there = |why: &str| Error::Permanent(format!("the output's folder {why}: {}", output.display()));
    if output.exists() && !output.is_dir() {
        return Err(is_there("is a file"));
    }
    // An earlier attempt may have created it.
    fs::create_dir_all(&aside).map_err(|error| is_there(&format!("cannot be made, {error}")))?;
    for entry in fs::read_dir(&output).map_err(Error::with_path(&output))? {
        if entry?.path() != aside {
            fs::remove_dir(&aside).map_err(Error::with_path(&aside))?;
            return Err(is_there("is not empty"));
        }
    }
    Ok(())
}

/// Whether the output is sorted across its files, so that reducers need ranges.
fn is_totally_sorted(job: &Job) -> bool {
    job.reduce == Some(Reduce::Lines) && matches!(job.map, Map::Lines | Map::Grep(_))
}

/// Computes the map tasks' splits, the number of reducers, and their range split points. `other_bytes` is the size of the input
/// from keys and topics.
fn plan_tasks(
    opener: &InputOpener,
    job: &Job,
    files: &[InputFile],
    other_bytes: u64,
    mut lines: Vec<Vec<u8>>,
) -> Result<(Vec<MapTaskInput>, u32, Vec<JsonBytes>), Error> {
    let length = |file: &InputFile| file.bytes * if file.format.is_gzip { GZIP_RATIO } else { 1 };
    let bytes = other_bytes + files.iter().map(length).sum::<u64>();
    let reducers = match (&job.reduce, job.reducers) {
        (None, _) => 0,
        (Some(_), Some(reducers)) => reducers,
        (Some(_), None) => (1 + bytes / REDUCER_BYTES).min(REDUCERS_MAX) as u32,
    };
    let ranges = if is_totally_sorted(job) && reducers > 1 {
        lines.extend(sample_lines(opener, files)?);
        range_split_points(lines, reducers)
    } else {
        Vec::new()
    };
    Ok((split_files(files, job.split_bytes), reducers, ranges))
}
