//! The map stage: parses source records and runs them through a job's steps, some of which may be external programs.

use crate::fields::{RecordFields, RecordFormat, TEXT};
use crate::plan::{CompiledMapStep, SourcePlan, StreamJobPlan};
use crate::run::MapStageOutput;
use crate::source::{SourceItem, SourceReadResult, SourceRecord};
use crate::steps::BuiltinMapStep;
use futures_util::future::try_join3;
use serde_json::Value;
use service_work_engine::{AttemptError, ProgramEnvironment};
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

/// The field that holds the key of a record read from a key's value.
const KEY: &str = "_key";

/// The maximum output of a program for one source batch, in bytes.
const WRITTEN_BYTES_MAX: u64 = 256 << 20;

/// How much of a program's standard error is read at a time.
const STDERR_CHUNK_BYTES: usize = 8 << 10;

/// The working directory, environment and stderr sink of map programs.
#[derive(Clone, Copy)]
pub(crate) struct MapProgramContext<'w> {
    pub(crate) folder: &'w Path,
    pub(crate) environment: &'w ProgramEnvironment,
    pub(crate) log_stderr: &'w (dyn Fn(&[u8]) + Send + Sync),
}

/// Maps a source batch to the entries for one part of a job.
pub(crate) async fn map_source_batch(
    plan: &StreamJobPlan,
    part: u32,
    mut portion: SourceReadResult,
    workshop: MapProgramContext<'_>,
) -> Result<VecDeque<MapStageOutput>, AttemptError> {
    // A line's order is its offset, and a source batch comes from one file.
    let first_line = portion.items.iter().enumerate().find_map(|(place, item)| match item {
        SourceItem::Record(record) if record.order == 0 => Some((place, &record.bytes)),
        _ => None,
    });
    if let (SourcePlan::Files(_) | SourcePlan::ClusterFiles(_), Some((place, line))) =
        (&plan.source, first_line)
        && plan.format.is_header(line).map_err(AttemptError::Never)?
    {
        portion.items.remove(place);
    }
    if plan.steps.iter().any(|step| matches!(step, CompiledMapStep::Program { .. })) {
        return map_with_programs(plan, part, portion, workshop).await;
    }
    let mut entries = VecDeque::with_capacity(portion.items.len());
    for item in portion.items {
        match item {
            SourceItem::Record(record) => {
                let (split, order) = (record.split, record.order);
                let steps = plan.steps.iter().filter_map(|step| match step {
                    CompiledMapStep::Step(step) => Some(step),
                    CompiledMapStep::Program { .. } => None,
                });
                match parse_source_record(&plan.format, record)
                    .and_then(|fields| apply_steps(steps, vec![fields]))
                {
                    Ok(all) => entries.extend(
                        all.into_iter().filter_map(|one| plan.record_to_entry(one, split, order, part)),
                    ),
                    Err(why) => entries.extend(unreadable_entry(part, why)),
                }
            }
            other => entries.extend(control_entry(part, other)),
        }
    }
    Ok(entries)
}

fn parse_source_record(format: &RecordFormat, record: SourceRecord) -> Result<RecordFields, String> {
    let mut fields = format.parse_record(&record.bytes)?;
    if let Some(key) = record.key {
        fields.0.insert(KEY.to_owned(), key.into());
    }
    Ok(fields)
}

fn apply_steps<'s>(
    steps: impl Iterator<Item = &'s BuiltinMapStep>,
    mut records: Vec<RecordFields>,
) -> Result<Vec<RecordFields>, String> {
    for step in steps {
        let mut next = Vec::with_capacity(records.len());
        for record in records {
            next.extend(step.apply_to_record(record)?);
        }
        records = next;
    }
    Ok(records)
}

/// Only the first part counts unreadable records.
fn unreadable_entry(part: u32, why: String) -> Option<MapStageOutput> {
    (part == 0).then_some(MapStageOutput::Unreadable(why))
}

fn control_entry(part: u32, item: SourceItem) -> Option<MapStageOutput> {
    match item {
        SourceItem::Unreadable(why) => unreadable_entry(part, why),
        SourceItem::Position(mark) => Some(MapStageOutput::Position(mark)),
        SourceItem::HasMore(split, has_more) => Some(MapStageOutput::HasMore(split, has_more)),
        SourceItem::Record(_) => None,
    }
}

/// A program's output lines cannot be traced to input records, so the position advances once, after the whole source batch.
async fn map_with_programs(
    plan: &StreamJobPlan,
    part: u32,
    portion: SourceReadResult,
    workshop: MapProgramContext<'_>,
) -> Result<VecDeque<MapStageOutput>, AttemptError> {
    let (mut records, mut entries, mut behind) = (Vec::new(), VecDeque::new(), Vec::new());
    let (mut split, mut order) = (0, 0);
    for item in portion.items {
        match item {
            SourceItem::Record(record) => {
                (split, order) = (record.split, record.order);
                match parse_source_record(&plan.format, record) {
                    Ok(fields) => records.push(fields),
                    Err(why) => entries.extend(unreadable_entry(part, why)),
                }
            }
            // The split holds the watermark back from now on.
            SourceItem::HasMore(split, true) => entries.push_back(MapStageOutput::HasMore(split, true)),
            SourceItem::Unreadable(why) => entries.extend(unreadable_entry(part, why)),
            other => behind.extend(control_entry(part, other)),
        }
    }
    for step in &plan.steps {
        let mut next = Vec::with_capacity(records.len());
        match step {
            CompiledMapStep::Step(step) => {
                for record in records {
                    match step.apply_to_record(record) {
                        Ok(all) => next.extend(all),
                        Err(why) => entries.extend(unreadable_entry(part, why)),
                    }
                }
            }
            CompiledMapStep::Program { .. } if records.is_empty() => {}
            CompiledMapStep::Program { command, format } => {
                for line in run_map_program(command, format, &records, workshop).await? {
                    match format.parse_record(&line) {
                        Ok(fields) => next.push(fields),
                        Err(why) => entries.extend(unreadable_entry(part, why)),
                    }
                }
            }
        }
        records = next;
    }
    entries.extend(records.into_iter().filter_map(|one| plan.record_to_entry(one, split, order, part)));
    entries.extend(behind);
    Ok(entries)
}

/// Pipes records through a program and returns its output lines.
async fn run_map_program(
    command: &[String],
    format: &RecordFormat,
    records: &[RecordFields],
    workshop: MapProgramContext<'_>,
) -> Result<Vec<Vec<u8>>, AttemptError> {
    let name = &command[0];
    let path = if name.contains('/') { workshop.folder.join(name) } else { Path::new(name).to_owned() };
    let mut program = Command::new(path);
    workshop.environment.surround(program.as_std_mut());
    let mut child = program
        .args(&command[1..])
        .current_dir(workshop.folder)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| {
            let why = format!("cannot start {name}: {error}");
            match error.kind() {
                ErrorKind::NotFound | ErrorKind::PermissionDenied => AttemptError::Never(why),
                _ => AttemptError::Again(why),
            }
        })?;
    let (Some(mut stdin), Some(stdout), Some(mut stderr)) =
        (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err(AttemptError::Again(format!("cannot talk to {name}")));
    };
    let mut text = Vec::new();
    records.iter().for_each(|record| write_record_line(format, record, &mut text));
    let write_input = async {
        // A program may exit before it has read all input; its exit code decides whether that is an error.
        drop(stdin.write_all(&text).await);
        drop(stdin);
        Ok(())
    };
    let hear = async {
        let mut lines = Vec::new();
        let mut stdout = BufReader::new(stdout.take(WRITTEN_BYTES_MAX + 1));
        loop {
            let mut line = Vec::new();
            if stdout.read_until(b'\n', &mut line).await? == 0 {
                return match stdout.get_ref().limit() {
                    0 => Err(AttemptError::Never(format!(
                        "{name} wrote more than {WRITTEN_BYTES_MAX} bytes for one portion"
                    ))),
                    _ => Ok(lines),
                };
            }
            line.pop_if(|last| *last == b'\n');
            if !line.is_empty() {
                lines.push(line);
            }
        }
    };
    let complaints = async {
        let mut piece = vec![0; STDERR_CHUNK_BYTES];
        loop {
            match stderr.read(&mut piece).await? {
                0 => return Ok::<_, AttemptError>(()),
                count => (workshop.log_stderr)(&piece[..count]),
            }
        }
    };
    let ((), lines, ()) = try_join3(write_input, hear, complaints).await?;
    let status = child.wait().await?;
    match status.success() {
        true => Ok(lines),
        false => Err(AttemptError::Again(format!("{name} failed: {status}"))),
    }
}

/// Appends a record as one line.
fn write_record_line(format: &RecordFormat, record: &RecordFields, text: &mut Vec<u8>) {
    match (format, record.find_field(TEXT)) {
        (RecordFormat::Text, Some(Value::String(line))) => text.extend(line.bytes().map(|byte| match byte {
            b'\n' => b' ',
            byte => byte,
        })),
        _ => text.extend(Value::Object(record.0.clone()).to_string().bytes()),
    }
    text.push(b'\n');
}
