//! Replaces a server's process by a new one with the same id, arguments and environment.

use service_cli::Failure;
use std::env;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// How long mimalloc keeps freed pages, in milliseconds. It reads this before `main`, and has no safe function to change it.
const PURGE_DELAY_VARIABLE: &str = "MIMALLOC_PURGE_DELAY";

/// With the default of a second, a node that loads a snapshot takes about 100 MiB more at its peak.
const PURGE_DELAY_MS_WITHIN_LIMIT: &str = "10";

/// mimalloc's variables under a memory limit. What they save would grow while a full node deletes its data, which no brake may stop.
const ALLOCATOR_OPTIONS: [(&str, &str); 4] = [
    (PURGE_DELAY_VARIABLE, PURGE_DELAY_MS_WITHIN_LIMIT),
    // A thread that frees a block takes its page back. What other threads free there is lost to them until that thread collects it.
    ("MIMALLOC_PAGE_MAX_RECLAIM", "4"),
    ("MIMALLOC_GENERIC_COLLECT", "1000"),
    // sled asks for 6 MiB of zeroes per table and hardly touches them. mimalloc must clear reused memory, but not a new mapping.
    ("MIMALLOC_ARENA_MAX_OBJECT_SIZE", "2048KiB"),
];

/// Starts anew. Returns only on failure, with `why` in the error.
pub(crate) fn restart(why: &str) -> Failure {
    crate::logging::flush_stderr_queue();
    let error = own_command().exec();
    Failure::Failed(format!("{why}; nor can it start again by itself: {error}"))
}

/// Starts anew with an allocator that keeps little memory if the node has a limit of its own, unless the environment sets a purge delay.
///
/// # Errors
/// If the program cannot be executed. The process must then end: the attempt has reset its handling of `SIGPIPE`.
pub(crate) fn configure_allocator(memory_bytes_max: u64) -> Result<(), Failure> {
    if !kvserver::has_own_memory_limit(memory_bytes_max) || env::var_os(PURGE_DELAY_VARIABLE).is_some() {
        return Ok(());
    }
    let options = ALLOCATOR_OPTIONS.into_iter().filter(|(name, _)| env::var_os(name).is_none());
    let error = own_command().envs(options).exec();
    Err(Failure::Failed(format!(
        "the node cannot execute itself ({error}): start it with {PURGE_DELAY_VARIABLE}={PURGE_DELAY_MS_WITHIN_LIMIT}"
    )))
}

fn own_command() -> Command {
    let mut command = Command::new(own_program());
    let mut arguments = env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments);
    command
}

/// This program's file, even if it has been replaced or deleted.
pub(crate) fn own_program() -> PathBuf {
    env::current_exe().ok().filter(|program| program.exists()).unwrap_or_else(|| "/proc/self/exe".into())
}
