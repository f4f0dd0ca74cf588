//! All services under wrong clocks and pauses.

use crate::child::{command, run};
use simulation::report::{Check, Report};
use simulation::services::SEALED;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

/// A seed with one data group, which takes the least time, and with an early pause.
const SHORT_SEED: u64 = 7;

/// The shortest duration that the model accepts, in seconds.
const SHORT_SECONDS: u64 = 24;

/// Starts the short run, which prints its trace and then its verdict.
fn start_short_run() -> Child {
    command(SHORT_SEED, SHORT_SECONDS)
        .env(SEALED, "1")
        .args(["--services", "--trace"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the program can be started")
}

fn lines(process: &mut Child) -> impl Iterator<Item = String> + use<> {
    let output = process.stdout.take().expect("the output is piped");
    BufReader::new(output).lines().map(|line| line.expect("the output is text"))
}

/// The model finds no violation in a short run, and a second process repeats that run byte for byte through the first pause
/// and the first clock step after it.
#[test]
fn services_keep_their_promises() {
    let mut first = start_short_run();
    let output: Vec<String> = lines(&mut first).collect();
    let status = first.wait().expect("it has ended");
    let report = serde_json::from_str(output.last().map_or("", String::as_str));
    let mut report: Report = report.unwrap_or_else(|error| panic!("no verdict, {status}: {error}"));
    // What a seed does changes with the product, and a short run may then check too little of something.
    if !status.success() && report.violations.iter().all(|violation| violation.check == Check::Coverage) {
        report = run(SHORT_SEED, 60, &["--services"]);
    }
    assert_eq!(report.violations, [], "seed {SHORT_SEED}");

    let model_start = output.iter().position(|line| line.ends_with("the model starts")).expect("a start");
    let find = |from: usize, end: &str| {
        from + output[from..].iter().position(|line| line.ends_with(end)).expect(end)
    };
    let prefix = &output[..=find(find(model_start, "resumes"), "clock step")];
    let mut second = start_short_run();
    let repeated: Vec<String> = lines(&mut second).take(prefix.len()).collect();
    second.kill().expect("it is this test's process");
    second.wait().expect("it has ended");
    assert_eq!(prefix.iter().zip(&repeated).find(|(one, other)| one != other), None);
    assert_eq!(repeated.len(), prefix.len());
}

/// With three nodes and with five, and with pauses of up to a minute, the model finds no violation, and a run that logs is the
/// same to the last event.
#[test]
#[ignore = "takes about ten minutes"]
fn long_runs_of_services_pass_and_repeat() {
    for seed in [3, 4] {
        let first = run(seed, 120, &["--services"]);
        assert!(first.violations.is_empty(), "seed {seed}: {:?}", first.violations);
        assert_eq!(first, run(seed, 120, &["--services", "--log", "warn,service_host=debug"]), "seed {seed}");
    }
}
