//! Converts a command line or a MapReduce job file into a target that behaves on a worker as it would in this shell.

use super::files::{directory_text, read_text};
use crate::schedule::ProgramTarget;
use common::btree::CollectBTree;
use service_cli::Failure;
use service_cli::escape::shell_quote;
use service_cli::program::is_on_path;
use service_cli::terminal::print_note;
use service_mapreduce_engine::{Job, Map, Reduce};
use service_work_engine::{UploadedFile, WORKDIR_VARIABLE, WorkClient, shebang_problem};
use service_work_ui::{JobUploadFiles, read_file};
use std::path::{Component, Path, PathBuf};

/// Arguments that were most likely meant for a shell.
const OPERATORS: [&str; 8] = ["|", "||", "&&", ">", ">>", "<", "2>", "2>&1"];

/// Builds the program that `words` mean in `directory`, and uploads its files.
pub(super) async fn build_program(
    orders: &WorkClient,
    words: &[String],
    files: &[PathBuf],
    directory: &Path,
) -> Result<ProgramTarget, Failure> {
    let mut program = parse_command_line(words, directory);
    program.env.insert(WORKDIR_VARIABLE.to_owned(), directory_text(directory)?);
    if let Some(operator) = words.iter().find(|word| OPERATORS.contains(&word.as_str())) {
        print_note(&format!(
            "warning: {operator} is passed as an argument; quote the whole command line to run it in a shell"
        ));
    }
    for file in files {
        program.files.push(upload_file(orders, file, &file_name(file)?).await?);
    }
    let Some(first) = program.command.first_mut() else { return Ok(program) };
    let path = directory.join(&*first);
    let is_sent = program.files.iter().any(|file| first.strip_prefix("./") == Some(&file.name));
    if !first.contains('/') || first.starts_with('/') {
        if !is_on_path(first) {
            print_note(&format!("warning: this machine has no program {first}; the worker must have it"));
        }
    } else if path.is_file() && !is_sent {
        // Files of --send are placed next to the program. Without any, the program keeps its relative path, where a worker
        // may find it too.
        let name = normalize_relative_path(first)
            .filter(|_| files.is_empty())
            .map_or_else(|| file_name(&path), Ok)?;
        let sent = upload_file(orders, &path, &name).await?;
        if !sent.is_executable {
            print_note(&format!(
                "warning: {first} is not executable, so its runs will fail; use chmod +x and add it again"
            ));
        }
        *first = format!("./{name}");
        program.files.push(sent);
    } else if !is_sent && directory.is_dir() {
        return Err(Failure::Failed(format!("there is no program {first} in {}", directory.display())));
    }
    Ok(program)
}

/// A single word with shell syntax is a shell command line, unless a file has that name. Otherwise the words are the program
/// and its arguments, after any `NAME=VALUE`.
fn parse_command_line(words: &[String], directory: &Path) -> ProgramTarget {
    if let [line] = words
        && !line.is_empty()
        && shell_quote(line) != *line
        && !directory.join(line).is_file()
    {
        return ProgramTarget {
            command: vec!["/bin/sh".to_owned(), "-c".to_owned(), line.clone()],
            ..ProgramTarget::default()
        };
    }
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let assignments: Vec<_> =
        words.iter().map_while(|word| word.split_once('=').filter(|(name, _)| is_name(name))).collect();
    let env = assignments.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect_map();
    ProgramTarget { command: words[assignments.len()..].to_vec(), env, ..ProgramTarget::default() }
}

/// A relative path without its `./`; `None` if it leaves the directory.
fn normalize_relative_path(path: &str) -> Option<String> {
    let parts = Path::new(path).components().filter(|part| *part != Component::CurDir);
    let names = parts.map(|part| if let Component::Normal(name) = part { name.to_str() } else { None });
    Some(names.collect::<Option<Vec<_>>>()?.join("/"))
}

fn file_name(file: &Path) -> Result<String, Failure> {
    let name = file.file_name().ok_or_else(|| Failure::Failed("a file needs a name".to_owned()))?;
    Ok(name.to_string_lossy().into_owned())
}

async fn upload_file(orders: &WorkClient, file: &Path, name: &str) -> Result<UploadedFile, Failure> {
    let (bytes, is_executable) = read_file(file).await?;
    if let Some(problem) = shebang_problem(name, &bytes) {
        print_note(&format!("warning: {problem}"));
    }
    Ok(orders.send(name, bytes, is_executable).await?)
}

/// The job that `file` describes, as `mapreduce run` would submit it in `directory`: relative paths start there, and the
/// files that its commands name are uploaded.
pub(super) async fn load_mapreduce_job(
    orders: &WorkClient,
    file: &Path,
    directory: &Path,
) -> Result<Job, Failure> {
    let job = serde_json::from_str::<Job>(&read_text(Some(file))?).map(Job::normalize_schemes);
    let mut job = job.map_err(|why| Failure::Failed(format!("{}: {why}", file.display())))?;
    job.folder = directory.join(&job.folder).components().collect();
    for input in &job.input {
        let is_path = !input.starts_with("job:")
            && !input.starts_with("space:")
            && !input.starts_with(client::files::FileUrl::SCHEME)
            && !input.starts_with(service_work_engine::TopicUrl::SCHEME)
            && !input.contains(['*', '?', '[', '{']);
        if is_path && !job.folder.join(input).exists() {
            print_note(&format!(
                "warning: this machine has no input {input}; the workers must have it at each run"
            ));
        }
    }
    // A job that lists its files has already uploaded them.
    if job.files.is_empty() {
        let mut files = JobUploadFiles::new(&job.folder);
        let map = if let Map::Program(command) = &mut job.map { Some(command) } else { None };
        let reduce = if let Some(Reduce::Program(command)) = &mut job.reduce { Some(command) } else { None };
        for command in [map, job.combine.as_mut(), reduce].into_iter().flatten() {
            *command = files.add_command_files(command)?;
        }
        job.files = files.upload_all(orders).await?;
    }
    Ok(job)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A quoted command line goes to a shell; separate words, and a file's name, do not.
    #[test]
    fn shell_syntax_is_recognised() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("my job"), "").unwrap();
        let parsed = |words: &[&str]| {
            parse_command_line(
                &words.iter().map(|word| word.to_string()).collect::<Vec<_>>(),
                directory.path(),
            )
        };
        for line in ["date >out", "a|b", "$HOME/job", "~/job", "A=1 job"] {
            assert_eq!(parsed(&[line]).command, ["/bin/sh", "-c", line]);
        }
        for words in [&["./my job"][..], &["date"], &["grep", "a|b", "A=1"]] {
            assert_eq!(parsed(words).command, words);
        }
        let assigned = parsed(&["A=1 2", "job"]);
        assert_eq!((assigned.command, &*assigned.env["A"]), (vec!["job".to_owned()], "1 2"));
    }
}
