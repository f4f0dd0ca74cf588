//! `flotilla check`: the linearizability checker of our tests, for anybody's history.

pub(crate) mod text;

use crate::output_flags::{OutputFlags, print_json};
use checker::{Diagram, History, Limits, Verdict, html, jsonl};
use common::text::TextReader;
use serde::Serialize;
use service_cli::escape::escape_line;
use service_cli::terminal::{print_note, print_text};
use service_cli::{CliCommand, CommandHelpGroup, Failure};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::Instant;

/// Exit code 1 is a verdict, so no error may use it.
const EXIT_ERROR: u8 = 2;

/// Check whether a history of reads and writes is linearizable: whether a single copy of the data could have given its answers.
#[derive(clap::Args)]
#[command(after_help = r#"A history has one event on each line, in the order in which they happened:
  {"process":1,"type":"invoke","f":"put","key":"a","value":"x"}
  {"process":1,"type":"ok","f":"put"}
  {"process":2,"type":"invoke","f":"get","key":"a"}
  {"process":2,"type":"ok","f":"get","value":"x"}
type is invoke, and later ok, fail (no effect) or info (unknown outcome). f is get, put, append, cas, delete or scan.
`flotilla lab cap` records such a history; libs/general/checker/README.md has all fields.

Example:
  flotilla check history.jsonl --html failure.html

Exit codes: 0 linearizable, 1 not linearizable, 2 wrong command line or file, 3 undecided within the limits."#)]
struct CheckArgs {
    /// The history, as JSON Lines; - reads stdin.
    history: PathBuf,
    /// Draw the smallest failing part in this file.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
    /// Time limit for searching and for shrinking a failure, together.
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Memory limit of the search, in MiB.
    #[arg(long, value_name = "N", default_value_t = 512, value_parser = clap::value_parser!(u16).range(1..))]
    memo_mib: u16,
}

/// What `--output json` prints.
#[derive(Debug, Serialize)]
struct CheckReport {
    /// `null` if the search reached a limit.
    linearizable: Option<bool>,
    operations: usize,
    explanation: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The events of the smallest failing history that was found.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    smallest: Vec<serde_json::Value>,
}

pub(crate) fn command() -> CliCommand {
    let summary = "Check whether a recorded history is linearizable";
    CliCommand::new_standalone("check", CommandHelpGroup::GettingStarted, summary, |args: CheckArgs, _| {
        run(&args).map_err(|failure| failure.or_exit_code(EXIT_ERROR))
    })
}

/// The lines of a history's file, as JSON values.
pub(crate) fn history_events(history: &History) -> Result<Vec<serde_json::Value>, Failure> {
    let mut lines = Vec::new();
    jsonl::write(&mut lines, history).map_err(Failure::from_error)?;
    serde_json::Deserializer::from_slice(&lines)
        .into_iter()
        .collect::<Result<_, _>>()
        .map_err(Failure::from_error)
}

fn run(args: &CheckArgs) -> Result<ExitCode, Failure> {
    let history = match args.history == Path::new("-") {
        true => read_history(io::stdin().lock()),
        false => File::open(&args.history).map_err(|error| error.to_string()).and_then(read_history),
    };
    let history = history.map_err(|why| Failure::on_path("read", &args.history, escape_line(why)))?;
    let limits =
        Limits { time: Duration::from_secs(args.seconds), memo_bytes: usize::from(args.memo_mib) << 20 };
    let (report, text, page) = judge(&history, &limits, args.output.is_json() || args.html.is_some())?;
    let printed = match args.output.is_json() {
        true => print_json(&report),
        false => print_text(&text),
    };
    // The exit code carries the verdict also when the reader has left, as `head` does.
    printed.or_else(|failure| if matches!(failure, Failure::ClosedPipe) { Ok(()) } else { Err(failure) })?;
    match (&args.html, page) {
        (Some(path), Some(page)) => {
            std::fs::write(path, page).map_err(|error| Failure::on_path("write", path, error))?;
            print_note(&format!("the diagram is in {}", path.display()));
        }
        (Some(path), None) => {
            print_note(&format!("there is no failure to draw, so {} was not written", path.display()))
        }
        (None, _) => {}
    }
    Ok(ExitCode::from(report.linearizable.map_or(3, |is_linearizable| u8::from(!is_linearizable))))
}

fn read_history(input: impl Read) -> Result<History, String> {
    match jsonl::read(TextReader::new(input).map_err(|error| error.to_string())?) {
        // An empty file is more likely a recorder that failed than a proof.
        Ok(history) if history.entries().is_empty() => {
            Err("it has no events; --help shows their form".to_owned())
        }
        Ok(history) => Ok(history),
        Err(jsonl::ReadError::Io { line, source }) => Err(format!("line {line}: {source}")),
        Err(error) => Err(error.to_string()),
    }
}

/// The report, the same as text, and the page of a failure. Its events and its page take long if it could not be shrunk, so they
/// are left out unless `needs_events`.
fn judge(
    history: &History,
    limits: &Limits,
    needs_events: bool,
) -> Result<(CheckReport, String, Option<String>), Failure> {
    let began = Instant::now();
    let operations = history.calls().len();
    let report = |linearizable, explanation| CheckReport {
        linearizable,
        operations,
        explanation,
        key: None,
        smallest: Vec::new(),
    };
    let (linearizable, explanation) = match checker::check(history, limits) {
        Verdict::Linearizable => (
            Some(true),
            format!(
                "Linearizable: a single copy of the data could have given every answer. Operations: {operations}."
            ),
        ),
        Verdict::Unknown(exceeded) => (
            None,
            format!(
                "Undecided: {exceeded}. Raise --seconds or --memo-mib, or record fewer overlapping operations on each key."
            ),
        ),
        Verdict::NotLinearizable(failure) => {
            let rest = Limits { time: limits.time.saturating_sub(began.elapsed()), ..*limits };
            let (smallest, failure) = checker::shrink(history, &failure, &rest);
            let (diagram, key) =
                (Diagram::new(&smallest, &failure.key, Some(&failure.core)), escape_line(&failure.key));
            let verdict = format!(
                "Not linearizable: no single copy of the key \"{key}\" could have given these answers."
            );
            let fault = escape_line(text::explain_fault(&diagram).unwrap_or_default());
            let (kept, rows) = (diagram.operations.len(), text::format_diagram(&diagram));
            let text = format!(
                "{verdict}\nThe smallest failing part that was found, {kept} of {operations}:\n\n{rows}\n{fault}\n"
            );
            let report = report(Some(false), format!("{verdict} {fault}"));
            if !needs_events {
                return Ok((report, text, None));
            }
            let report = CheckReport { key: Some(key), smallest: history_events(&smallest)?, ..report };
            return Ok((report, text, Some(html::page(&smallest, &failure))));
        }
    };
    let text = format!("{explanation}\n");
    Ok((report(linearizable, explanation), text, None))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    const LINEARIZABLE: &str = include_str!("../../../examples/histories/linearizable.jsonl");
    const STALE_READ: &str = include_str!("../../../examples/histories/stale-read.jsonl");

    fn check(file: impl AsRef<[u8]>) -> Result<(CheckReport, String, Option<String>), String> {
        Ok(judge(&read_history(file.as_ref())?, &Limits::default(), true).unwrap())
    }

    #[test]
    fn a_stale_read_is_shown_and_its_smallest_history_fails_again() {
        assert_eq!(check(LINEARIZABLE).unwrap().0.linearizable, Some(true));
        let (report, text, page) = check(LINEARIZABLE.replace("light", "other") + STALE_READ).unwrap();
        let rows = "3 of 6:\n\n  client 1  [-]          put red → done\n  client 1      [-]      put green → done\n  \
                    client 2          [-]  get → red  <- no order explains this\n";
        assert!(text.contains(rows) && text.contains("by then the value was green"), "{text}");
        assert!(page.unwrap().contains("bar stuck"));
        let smallest = String::from_iter(report.smallest.iter().map(|event| format!("{event}\n")));
        assert_eq!(check(smallest).unwrap().0.linearizable, Some(false));
    }

    /// The reads could prove the fault too, but then the writes would stay in the picture without their answers.
    #[test]
    fn reads_that_were_right_are_left_out() {
        let read = |value| {
            let invoke = r#"{"process":3,"type":"invoke","f":"get","key":"light"}"#;
            format!(
                "{invoke}\n{}",
                serde_json::json!({"process": 3, "type": "ok", "f": "get", "value": value})
            )
        };
        let (red, green) = (read("red"), read("green"));
        let mut lines = Vec::from_iter(STALE_READ.lines());
        lines.insert(4, &green);
        lines.insert(2, &red);
        let (_, text, _) = check(lines.join("\n")).unwrap();
        assert_eq!(text.replace("3 of 5", "3 of 3"), check(STALE_READ).unwrap().1);
    }

    #[test]
    fn files_are_read_as_editors_save_them_and_errors_name_the_line() {
        let windows = format!("\u{feff}{}", STALE_READ.replace('\n', "\r\n \r\n"));
        assert_eq!(check(windows.trim_end()).unwrap().1, check(STALE_READ).unwrap().1);
        let error = check(windows.replace("\"get\"", "\"read\"")).unwrap_err();
        assert!(error.starts_with("line 9: unknown variant `read`") && !error.contains("line 1"), "{error}");
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(check(&utf16).unwrap().1, check(STALE_READ).unwrap().1);
        assert!(check(&utf16[..utf16.len() - 1]).unwrap_err().contains("UTF-16"));
        assert!(check("\u{feff}\r\n").unwrap_err().contains("no events"));
    }

    #[test]
    fn a_long_failure_is_cut_to_the_rows_around_its_fault() {
        let unanswered = |process| {
            format!(r#"{{"process":{process},"type":"invoke","f":"append","key":"light","value":"d"}}"#)
                + "\n"
        };
        let (_, text, _) = check(String::from_iter((10..50).map(unanswered)) + STALE_READ).unwrap();
        assert!(text.contains("23 more are not shown") && text.contains("no order explains this"), "{text}");
    }

    #[test]
    fn damaged_files_never_panic() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let mut file = STALE_READ.as_bytes().to_vec();
            let [from, to] = [(); 2].map(|()| random.random_range(0..file.len()));
            file[to] = if random.random() { file[from] } else { random.random() };
            assert!(check(file).err().is_none_or(|error| error.starts_with("line ")));
        }
    }
}
