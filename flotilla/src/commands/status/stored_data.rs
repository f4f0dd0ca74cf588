//! What the kinds of stored data report about the whole cluster, as `flotilla status` shows it.

use service_host::DataReport;

/// The chunks by their copies, if any were counted, then a line for each finding.
pub(super) fn to_text(report: &DataReport) -> String {
    let counts = report.chunks.by_copies.iter().enumerate().rev().filter(|(_, count)| **count > 0);
    let counts = Vec::from_iter(counts.map(|(copies, count)| match copies {
        0 => format!("{count} with no copy"),
        1 => format!("{count} with 1 copy"),
        _ => format!("{count} with {copies} copies"),
    }));
    let census = (!counts.is_empty()).then(|| format!("chunks at the last count: {}\n", counts.join(", ")));
    let findings =
        report.findings.iter().map(|it| format!("{}: {}\n", it.finding.problem, it.finding.advice));
    census.into_iter().chain(findings).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the numbers of copies that occur are shown, the most first.
    #[test]
    fn copies_and_findings_are_shown() {
        let json = r#"{"kinds":[],"findings":[{"kind":"chunks","is_loss":true,"problem":"gone","advice":"look"}],
            "chunks":{"by_copies":[2,1,0,7],"copies_wanted":3,"took_ms":1,"is_partial":false,"lost_chunks":2}}"#;
        assert_eq!(
            to_text(&serde_json::from_str(json).expect("a report")),
            "chunks at the last count: 7 with 3 copies, 1 with 1 copy, 2 with no copy\ngone: look\n"
        );
        assert_eq!(to_text(&DataReport::default()), "");
    }
}
