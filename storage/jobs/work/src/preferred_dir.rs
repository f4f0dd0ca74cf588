//! The preferred working directory of a program: the directory in which a schedule was created, which not every worker has.
//!
//! It is passed as a variable because workers of older releases reject unknown fields; they run the program in the attempt's
//! folder.

use crate::attempt_context::AttemptContext;
use crate::task::UploadedFile;
use std::path::Path;

/// The variable of a program that names the absolute directory in which it starts, if the worker has that directory.
pub const WORKDIR_VARIABLE: &str = "FLOTILLA_WORKDIR";

/// Checks that a command can run in `directory`: the worker can enter it, and it has the same files that were sent beside the program.
/// If it has the same program too, `command` names that one, so that a script finds the files next to itself.
///
/// # Errors
/// A note for the user on why the program runs in the attempt's folder.
pub(crate) async fn prepare_workdir(
    directory: &str,
    command: &mut [String],
    turn: &AttemptContext,
) -> Result<(), String> {
    let note = |problem: String| format!("ran in a temporary folder, as worker {} {problem}", turn.worker());
    let path = Path::new(directory);
    // The dot fails unless this is a directory that the worker may enter.
    if !path.is_absolute() || tokio::fs::metadata(path.join(".")).await.is_err() {
        return Err(note(format!("has no directory {directory} that it can enter")));
    }
    let mut local_program = None;
    for file in &turn.order().files {
        let is_program = command.first().and_then(|program| program.strip_prefix("./")) == Some(&file.name);
        match (has_identical_copy(path, file, turn).await, is_program) {
            (true, true) => local_program = Some(path.join(&file.name).to_string_lossy().into_owned()),
            (false, false) => return Err(note(format!("has no identical {} in {directory}", file.name))),
            _ => {}
        }
    }
    if let Some((program, local)) = command.first_mut().zip(local_program) {
        *program = local;
    }
    Ok(())
}

/// Whether `directory` has a readable file with the name and the bytes of one that was sent.
async fn has_identical_copy(directory: &Path, file: &UploadedFile, turn: &AttemptContext) -> bool {
    let local = directory.join(&file.name);
    if !tokio::fs::metadata(&local).await.is_ok_and(|found| found.is_file() && found.len() == file.bytes) {
        return false;
    }
    let (local, sent) = (tokio::fs::read(local).await, tokio::fs::read(turn.folder().join(&file.name)).await);
    matches!((local, sent), (Ok(local), Ok(sent)) if local == sent)
}
