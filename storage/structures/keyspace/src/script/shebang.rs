//! A script's optional first line: `#!lua flags=no-writes,allow-oom`.

use crate::error::{CommandError, reject_command};

pub(super) const NO_WRITES: &str = "no-writes";

/// The flags of scripts and functions. Only the first has an effect. The last three have none on a primary outside of cluster mode,
/// which every node is to its clients. With or without `allow-oom`, a script that would exceed a quota fails with `OOM`.
pub(super) const FLAGS: [&str; 5] =
    [NO_WRITES, "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// A script without its shebang.
pub(super) struct ShebangStrippedScript<'a> {
    /// Starts with the shebang's line feed, so that line numbers stay right.
    pub(super) code: &'a [u8],
    /// Whether the shebang allows writes; `None` without one.
    pub(super) declares_writes: Option<bool>,
}

pub(super) fn strip_shebang(script: &[u8]) -> Result<ShebangStrippedScript<'_>, CommandError> {
    if !script.starts_with(b"#!") {
        return Ok(ShebangStrippedScript { code: script, declares_writes: None });
    }
    let Some(end) = script.iter().position(|byte| *byte == b'\n') else {
        return reject_command("ERR Invalid script shebang");
    };
    let line = String::from_utf8_lossy(&script[..end]);
    let mut words = line.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return reject_command(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut declares_writes = true;
    for option in words {
        let Some(flags) = option.strip_prefix("flags=") else {
            return reject_command(format!("ERR Unknown lua shebang option: {option}"));
        };
        for flag in flags.split(',').filter(|_| !flags.is_empty()) {
            match flag {
                NO_WRITES => declares_writes = false,
                _ if FLAGS.contains(&flag) => {}
                _ => return reject_command(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok(ShebangStrippedScript { code: &script[end..], declares_writes: Some(declares_writes) })
}
