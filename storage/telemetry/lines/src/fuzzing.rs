//! Any bytes as a line, as its labels and as a search.

use crate::json_line::JsonLine;
use crate::labels::read_labels;
use crate::search_text::search_for_argument;
use crate::term::SearchTerm;
use crate::text_header::LineHeader;

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    if let Some(line) = JsonLine::new().parse(input) {
        assert!(line.raw.get(line.message).is_some() && read_labels(line.labels).next().is_none());
    }
    std::hint::black_box(LineHeader::of_line(input));
    let text = String::from_utf8_lossy(input);
    assert!(read_labels(&text).all(|label| label.value.len() < text.len()));
    for search in [&*text, &search_for_argument(&text)] {
        for term in SearchTerm::parse_all(search).into_iter().flatten() {
            assert!(term.spellings.iter().all(|spelling| spelling.bytes() > 0));
            std::hint::black_box(term.keys());
        }
    }
}

/// The inputs that a search begins with.
pub fn samples() -> Vec<Vec<u8>> {
    let samples = [
        r#"{"level":400,"level_name":"ERROR","time":1798311600.5,"msg":"é\n","record":{"level":{"name":"x"}}}"#,
        "[2026-12-26T19:00:00.5+01:00] \x1b[31mshop.ERROR: [26/Dec/2026:19:00:00 +0000]",
        r#"ts=2026-12-26T19:00:00Z a="é\"" level=warn  b="c""#,
        r#"a|b* OR host='é f' -"c d"* {e="f"}"#,
    ];
    samples.map(Vec::from).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn damaged_samples_show_no_fault() {
        let (mut random, samples) = (StdRng::seed_from_u64(1), samples());
        let alphabet = samples.concat();
        for round in 0..20_000 {
            let mut input = samples[round % samples.len()].clone();
            for _ in 0..random.random_range(1..5) {
                let at = random.random_range(0..input.len());
                let end = (at + random.random_range(0..12)).min(input.len());
                input.splice(at..end, [alphabet[random.random_range(0..alphabet.len())]]);
            }
            check(&input);
        }
    }
}
