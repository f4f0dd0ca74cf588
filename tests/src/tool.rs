//! Runs other programs to their end: `cc`, `ip`, `tar` and the like.

use std::io;
use std::process::{Child, Command, Stdio};

/// Runs a program with its arguments, and returns its standard output.
///
/// # Errors
/// If it cannot be started or fails; the error includes its standard error.
pub fn run_tool(words: &[&str]) -> io::Result<String> {
    let output = Command::new(words[0]).args(&words[1..]).stdin(Stdio::null()).output();
    let output =
        output.map_err(|error| io::Error::other(format!("{} cannot be started: {error}", words[0])))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{}: {}: {}", words.join(" "), output.status, stderr.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Sends the signal called `name`, as in `TERM`. The child must not have been reaped, or its id may be another process's.
///
/// # Errors
/// If `kill` fails.
pub fn signal(child: &Child, name: &str) -> io::Result<()> {
    run_tool(&["kill", &format!("-{name}"), &child.id().to_string()]).map(drop)
}
