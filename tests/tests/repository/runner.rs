//! How `tests/run` runs nextest.

use crate::probe::ProbePackage;
use crate::read;

const FAILS_ONCE: &str = r#"#[test] fn fails_once() { assert!(std::fs::File::create_new("ran").is_err()) }"#;

/// A failed test fails the run although a second try would pass, and each test's CPU time is recorded.
#[test]
fn no_failure_is_retried_into_green() {
    assert!(!read(".config/nextest.toml").contains("retries"));
    let package = ProbePackage::new(&[("src/lib.rs", FAILS_ONCE)]);
    if !package.try_run("cargo", &["nextest", "--version"]).status.success() {
        return println!("skipped: nextest is not installed");
    }
    for status in [100, 0] {
        let run =
            package.try_run(&test_support::in_package("test-support/runner/run_nextest.py"), &["target"]);
        assert_eq!(run.code(), Some(status), "{}", run.stderr);
        assert!(read(package.path("target/test-cpu.tsv")).ends_with("\tprobe\tfails_once\n"));
    }
}
