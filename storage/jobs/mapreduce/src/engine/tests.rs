//! Tests the whole engine on one machine, against a naive implementation on random text.

use super::cancel::CancelToken;
use super::error::Error;
use super::keys::KeyFieldSettings;
use super::map::MapTask;
use super::merge::RunPartitionLocation;
use super::partitioner::{Partitioner, range_split_points};
use super::program::UserProgram;
use super::reduce::ReduceTask;
use super::report::TaskReporter;
use super::run::read_index;
use super::skips::LineSkipBudget;
use super::source::InputOpener;
use super::split::InputSplit;
use crate::job::{Map, Reduce};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use service_work_engine::ProgramEnvironment;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

/// A job without a cluster.
struct LocalJob<'a> {
    map: Map,
    combine: Option<&'a str>,
    reduce: Reduce,
    spread: Partitioner,
    partitions: u32,
    memory: usize,
    split_bytes: u64,
    skips_max: u64,
}

impl Default for LocalJob<'_> {
    fn default() -> Self {
        Self {
            map: Map::Words,
            combine: None,
            reduce: Reduce::Count,
            spread: Partitioner::Hash,
            partitions: 3,
            memory: 0,
            split_bytes: 1 << 20,
            skips_max: 0,
        }
    }
}

impl LocalJob<'_> {
    /// Runs the job and returns each reducer's output.
    fn run(&self, text: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
        let folder = tempfile::tempdir().unwrap();
        let (report, stop) = (TaskReporter::new(|_| {}), CancelToken::default());
        let path = folder.path().join("text");
        std::fs::write(&path, text).unwrap();
        let mut environment = ProgramEnvironment::default();
        environment.set("LC_ALL", "C");
        let program = UserProgram { command: String::new(), folder: folder.path().to_owned(), environment };
        let mut pieces = vec![Vec::new(); self.partitions as usize];
        let mut begin = 0;
        while begin < text.len() as u64 {
            let end = (begin + self.split_bytes).min(text.len() as u64);
            let mapping = MapTask {
                map: &self.map,
                program: &program,
                combine: self.combine,
                opener: &InputOpener::default(),
                parts: &[InputSplit { path: path.clone(), begin, end, is_keyed: false, version: None }],
                partitioner: &self.spread,
                partitions: self.partitions,
                memory: self.memory,
                skips: LineSkipBudget::new(self.skips_max),
                base: folder.path(),
                controls: (&report, &stop),
            };
            let runs = folder.path().join(format!("runs-{begin}"));
            std::fs::create_dir(&runs).unwrap();
            for run in mapping.write_sorted_runs(&runs)? {
                for (partition, extent) in read_index(&mut File::open(&run)?)?.into_iter().enumerate() {
                    pieces[partition].push(RunPartitionLocation { path: run.clone(), extent });
                }
            }
            begin = end;
        }
        let reduce = |pieces| self.reduce(pieces, &program, folder.path(), (&report, &stop));
        pieces.into_iter().map(reduce).collect()
    }

    fn reduce(
        &self,
        pieces: Vec<RunPartitionLocation>,
        program: &UserProgram,
        folder: &Path,
        surroundings: (&TaskReporter, &CancelToken),
    ) -> Result<Vec<u8>, Error> {
        let path = folder.join("out");
        let (keys, memory) = (self.spread.key_settings(), self.memory);
        let reducing = ReduceTask {
            reduce: &self.reduce,
            program,
            keys,
            pieces,
            memory,
            folder,
            controls: surroundings,
        };
        reducing.write_output(&path)?;
        Ok(std::fs::read(path)?)
    }
}

/// Words of all lengths, some of them frequent, in bytes that need not be UTF-8.
fn random_text(seed: u64, words: usize, different: u32) -> Vec<u8> {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut text = Vec::new();
    for _ in 0..words {
        let word = dice.random_range(0..different).min(dice.random_range(0..different));
        let mut letters = StdRng::seed_from_u64(word.into());
        let length = letters.random_range(1..14);
        text.extend((0..length).map(|_| letters.random_range(b'!'..=b'\xff')));
        text.push(if dice.random_bool(0.1) { b'\n' } else { b' ' });
    }
    text
}

fn count_lines<'a>(lines: impl Iterator<Item = &'a [u8]>) -> BTreeMap<Vec<u8>, u64> {
    let mut counts = BTreeMap::new();
    lines.for_each(|line| *counts.entry(line.to_vec()).or_default() += 1);
    counts
}

fn format_counts(counts: &BTreeMap<Vec<u8>, u64>) -> Vec<Vec<u8>> {
    counts.iter().map(|(word, count)| [word, &b"\t"[..], count.to_string().as_bytes()].concat()).collect()
}

fn sorted_lines(outputs: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut lines: Vec<Vec<u8>> =
        outputs.iter().flat_map(|output| super::lines::lines(output)).map(<[u8]>::to_vec).collect();
    lines.sort();
    lines
}

/// Word counts are right with many or few duplicates, also with many spills.
#[test]
fn words_are_counted() {
    for (seed, words, different) in [(1, 20_000, 50), (2, 150_000, u32::MAX), (3, 100_000, 50_000), (4, 0, 1)]
    {
        let text = random_text(seed, words, different);
        let outputs = LocalJob::default().run(&text).unwrap();
        let wanted = format_counts(&count_lines(super::words::split_words(&text)));
        assert!(sorted_lines(&outputs) == wanted, "seed {seed}");
        // Each reducer's own are in order.
        for output in &outputs {
            assert!(super::lines::lines(output).map(super::bytes::line_key).is_sorted(), "seed {seed}");
        }
    }
}

/// With range partitioning, the concatenated outputs are the sorted input, including duplicates.
#[test]
fn ranges_sort_the_whole() {
    for seed in 0..4 {
        let text = random_text(seed, 20_000, 1 << (4 * seed + 4));
        let lines: Vec<Vec<u8>> = super::lines::lines(&text).map(<[u8]>::to_vec).collect();
        let sample = lines.iter().step_by(100).cloned().collect();
        let spread = Partitioner::Ranges(range_split_points(sample, 4));
        let sort = LocalJob {
            map: Map::Lines,
            reduce: Reduce::Lines,
            spread,
            partitions: 4,
            split_bytes: 100_000,
            ..LocalJob::default()
        };
        let mut wanted = lines;
        wanted.sort();
        let last = text.iter().rposition(|byte| *byte == b'\n').unwrap();
        if last + 1 < text.len() {
            wanted.push(text[last + 1..].to_vec());
            wanted.sort();
        }
        let wanted: Vec<u8> = wanted.into_iter().flat_map(|line| [line, b"\n".to_vec()].concat()).collect();
        assert!(sort.run(&text).unwrap().concat() == wanted, "seed {seed}");
    }
}

/// Programs read all lines in order, and a combiner does not change the totals.
#[test]
fn programs_map_and_reduce() {
    let text = random_text(7, 5_000, 300);
    let wanted = format_counts(&count_lines(super::words::split_words(&text)));
    let awk = "awk -F '\\t' '{ sum[$1] += $2 } END { for (key in sum) print key \"\\t\" sum[key] }'";
    for combine in [None, Some(awk)] {
        let job = LocalJob {
            map: Map::Program("tr -s '[:space:]' '\\n' | sed 's/$/\\t1/'".to_owned()),
            combine,
            reduce: Reduce::Program(awk.to_owned()),
            split_bytes: 10_000,
            ..LocalJob::default()
        };
        assert!(sorted_lines(&job.run(&text).unwrap()) == wanted, "{combine:?}");
    }
}

/// A failing program is reported with its exit code and last stderr line; one that stops reading does not fail; a line that
/// fails the mapper is skipped if the job allows that.
#[test]
fn programs_fail() {
    let run = |map: &str, skips_max| {
        let job = LocalJob {
            map: Map::Program(map.to_owned()),
            reduce: Reduce::Lines,
            partitions: 1,
            skips_max,
            ..LocalJob::default()
        };
        job.run(b"one\ntwo\nbad\nthree\n").map(|outputs| String::from_utf8(outputs.concat()).unwrap())
    };
    let why = run("echo no >&2; exit 3", 0).unwrap_err().to_string();
    assert!(why.ends_with("ended with exit code 3; its last words: no"), "{why}");
    assert_eq!(run("head -1", 0).unwrap(), "one\n");
    let picky = "while read -r line; do [ $line != bad ] || exit 1; echo $line; done";
    run(picky, 0).unwrap_err();
    assert_eq!(run(picky, 1).unwrap(), "one\nthree\ntwo\n");
    run("exit 1", 3).unwrap_err();
}

/// The skip budget covers all files of a task, and a failed run's counters are discarded.
#[test]
fn bad_lines_count_for_the_task() {
    let folder = tempfile::tempdir().unwrap();
    let part = |(name, text): (&str, &str)| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        InputSplit { path, begin: 0, end: text.len() as u64, is_keyed: false, version: None }
    };
    let parts = [("first", "one\nbad\ntwo\n"), ("second", "bad\nthree\n")].map(part);
    let picky = "while read -r line; do echo reporter:counter:lines,read,1 >&2; [ $line != bad ] || exit 1; echo $line; done";
    let environment = ProgramEnvironment::default();
    let program = UserProgram { command: String::new(), folder: folder.path().to_owned(), environment };
    let run = |skips_max| {
        let (report, stop) = (TaskReporter::new(|_| {}), CancelToken::default());
        let mapping = MapTask {
            map: &Map::Program(picky.to_owned()),
            program: &program,
            combine: None,
            opener: &InputOpener::default(),
            parts: &parts,
            partitioner: &Partitioner::Hash,
            partitions: 1,
            memory: 0,
            skips: LineSkipBudget::new(skips_max),
            base: folder.path(),
            controls: (&report, &stop),
        };
        mapping.write_output(&folder.path().join("out")).map(|()| report.counters())
    };
    run(1).unwrap_err();
    let counted = run(2).unwrap();
    assert_eq!((counted["lines,read"], counted["left out lines"]), (3, 2), "{counted:?}");
    assert_eq!(std::fs::read(folder.path().join("out")).unwrap(), b"one\ntwo\nthree\n");
}

/// Merging many runs in several passes gives the same result.
#[test]
fn many_runs_are_merged() {
    let text = random_text(9, 30_000, 500);
    let job = LocalJob { split_bytes: 500, partitions: 1, ..LocalJob::default() };
    assert!(
        sorted_lines(&job.run(&text).unwrap())
            == format_counts(&count_lines(super::words::split_words(&text)))
    );
}

/// The index lists each file that contains a word once.
#[test]
fn words_are_indexed() {
    let job = LocalJob {
        map: Map::Index,
        reduce: Reduce::Index,
        partitions: 1,
        split_bytes: 4,
        ..LocalJob::default()
    };
    let output = job.run(b"b a b\nc b\n").unwrap().concat();
    assert_eq!(String::from_utf8(output).unwrap(), "a\ttext\nb\ttext\nc\ttext\n");
}

/// Key settings hold through several map tasks and a combiner: one reducer gets all lines of a first field, in the comparator's order.
#[test]
fn key_fields_reach_the_reducer() {
    let settings = [
        ("stream_map_output_field_separator", ","),
        ("stream_num_map_output_key_fields", "2"),
        ("stream_reduce_input_field_separator", ","),
        ("mapreduce_map_output_key_field_separator", ","),
        ("mapreduce_partition_keypartitioner_options", "-k1,1"),
        ("mapreduce_partition_keycomparator_options", "-k1,1 -k2,2nr"),
        ("mapreduce_output_textoutputformat_separator", ";"),
    ];
    let keys =
        KeyFieldSettings::new(&settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    let spread = Partitioner::KeyFields(Box::new(keys.unwrap()));
    for combine in [None, Some("cat")] {
        let job = LocalJob {
            map: Map::Lines,
            combine,
            reduce: Reduce::Program("sed 's/,/\\t/'".to_owned()),
            spread: spread.clone(),
            partitions: 2,
            split_bytes: 14,
            ..LocalJob::default()
        };
        let outputs = job.run(b"a,9,x\nb,1,y\na,100,z\nb,20,w\na,10,v\n").unwrap();
        assert_eq!(outputs, [&b"b;20,w\nb;1,y\n"[..], b"a;100,z\na;10,v\na;9,x\n"], "{combine:?}");
    }
}
