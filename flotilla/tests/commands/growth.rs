//! A small, short run of `flotilla bench growth` on its own clusters: checks the report, not the measured values.

use crate::{flotilla, run, stdout};
use serde_json::Value;

/// A data point is measured, killed, recovered and reported; one that exceeds memory is reported too; the page has plots
/// with captions, and nothing else is left behind.
#[test]
fn clusters_are_measured_and_gone() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let page = dir.path().join("growth.html");
    let mut growth = flotilla().command();
    growth.args(["bench", "growth", "--series", "data-set", "--keys", "300,1000000000", "--seconds", "1"]);
    let stdout =
        stdout(run(growth.args(["--output", "json", "--dir"]).arg(dir.path()).arg("--html").arg(&page)));
    let objects: Vec<Value> = stdout.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    let of = |kind: &str| objects.iter().filter(|object| object["kind"] == kind).collect::<Vec<_>>();
    let [row] = of("row")[..] else { panic!("one row: {stdout}") };
    let figures = ["/puts/ops_per_s", "/gets/ops_per_s", "/memory_peak_bytes", "/recovery/answers_s"];
    for figure in figures.map(|path| row.pointer(path).expect(path).as_f64().expect(path)) {
        assert!(figure > 0.0, "{row}");
    }
    let [left_out] = of("left-out")[..] else { panic!("one is left out: {stdout}") };
    assert_eq!((&left_out["series"], &left_out["at"]), (&"data-set".into(), &1_000_000_000.into()));
    assert!(
        of("shape").iter().any(|shape| shape["plot"] == "data set: memory of all nodes, MiB"),
        "{stdout}"
    );
    let html = std::fs::read_to_string(&page).expect("the page was written");
    assert!(html.contains("<svg") && html.contains("<p>At 300 keys, puts came to "), "{html}");
    assert_eq!(std::fs::read_dir(dir.path()).expect("the directory").count(), 1, "only the page is left");
}
