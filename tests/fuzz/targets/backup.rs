//! The entries of a backup's files.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[expect(dead_code, reason = "what else backups do with them")]
#[path = "../../../flotilla/src/backup/entry.rs"]
mod entry;
#[expect(dead_code, reason = "its samples are the seeds' business")]
#[path = "../../../flotilla/src/backup/hostile.rs"]
mod hostile;

fuzz::target!(hostile::read_entries);
