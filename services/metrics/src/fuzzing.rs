//! A body from anybody to the routes that take samples, and a page from any endpoint. Nothing panics, and a sample that is written as
//! text is read back as it was.

use crate::pushed_samples::test_meter;
use crate::pushgateway::{GroupingKey, PushedFamilies, decode_delimited, decode_text};
use crate::remote_write::decode_write_request;
use service_metrics_scrape::{ExpositionFormat, parse_page, write_sample_line};
use service_series::Labels;

/// Recorded from client_golang 1.14: a counter, a summary and a histogram.
pub(crate) const GO_PUSH: &str = "\
    3e0a0c6f72646572735f746f74616c120e4f72646572730a736f206661722e1800221c0a0f0a046369747912075ac3bc72696368\
    1a09090000000000001c40320a0473697a65120553697a652e18022221221f08011100000000000010401a1209000000000000e0\
    3f1100000000000010402b0a04776169741205576169742e1804221a3a180802110000000000000c401a0b080111000000000000\
    f03f";

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    let meter = test_meter(64 << 20);
    drop(decode_write_request(input, &meter));
    drop(GroupingKey::parse(&String::from_utf8_lossy(input)));
    let key = GroupingKey::parse("job/a").expect("the path is valid");
    for decode in [decode_text, decode_delimited] {
        let mut families = PushedFamilies::new(&key, &meter);
        drop(decode(input, &mut families).and_then(|()| families.finish()));
    }
    for mut sample in parse_page(input, ExpositionFormat::OpenMetrics).flatten() {
        sample.normalize_bound();
        let (series, mut line) = (Labels::from_pairs(sample.label_pairs()), String::new());
        write_sample_line(&mut line, &series, sample.value);
        let read = parse_page(line.as_bytes(), ExpositionFormat::Prometheus).flatten();
        let read = Vec::from_iter(read.map(|sample| Labels::from_pairs(sample.label_pairs())));
        // Names that differ only in NUL and its replacement become one.
        assert!(read == [series] || input.contains(&0), "{line}");
    }
}

/// A page, a push in protobuf, a remote write request and a group's path.
pub fn samples() -> Vec<Vec<u8>> {
    let page = "# HELP a A\\n.\n# TYPE a histogram\na_bucket{le=\"1\",\"b.c\"=\"\\\"\"} 2 3 # {d=\"e\"} 4\na_count 2\n{\"f.g\"} NaN\n";
    let write_request = b"\n\x1c\n\r\n\x08__name__\x12\x01a\x12\x0b\t\0\0\0\0\0\0\xf0?\x10\x01";
    let push = common::hex::decode(GO_PUSH).expect("the sample is hexadecimal");
    vec![page.into(), push, write_request.into(), "job/a/b@base64/Yw==".into()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    /// No damage to a sample shows a fault.
    #[test]
    fn damaged_bodies_are_decoded_or_refused() {
        let mut random = StdRng::seed_from_u64(1);
        for sample in samples() {
            for _ in 0..1_000 {
                let mut input = sample.clone();
                for _ in 0..random.random_range(1..4) {
                    let (at, other) =
                        (random.random_range(0..input.len()), random.random_range(0..input.len()));
                    input[at] = if random.random() { random.random() } else { input[other] };
                }
                check(&input);
            }
        }
    }
}
