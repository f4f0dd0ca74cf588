//! The entries of a backup's files.
#![no_main]

#[expect(dead_code, reason = "what else backups do with them")]
#[path = "../../../flotilla/src/backup/entry.rs"]
mod entry;
#[expect(dead_code, reason = "its samples are the seeds' business")]
#[path = "../../../flotilla/src/backup/hostile.rs"]
mod hostile;

libfuzzer_sys::fuzz_target!(|input: &[u8]| hostile::read_entries(input));
