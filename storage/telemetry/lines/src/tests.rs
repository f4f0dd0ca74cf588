//! The stored formats and the search, from a batch through a segment and back. `tests/chunk-simulation` tests the store as a whole.

use crate::batch::LineBatch;
use crate::block::LineBlock;
use crate::builder::{EncodedSegment, SegmentBuilder};
use crate::clock::LineClock;
use crate::directory::{BlockIndexEntry, Directory, SegmentLayout, SegmentSummary};
use crate::encoding::decompress;
use crate::filter::{STRIPES, stripe_of};
use crate::identity::{IdentityRecords, IdentityWindow, identity_of};
use crate::line::{LINE_BYTES_MAX, NewLine};
use crate::matcher::LineMatcher;
use crate::position::LinePosition;
use crate::query::LineQuery;
use crate::severity::Severity;
use bytes::Bytes;
use common::btree::CollectBTree;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use service_segments::PAYLOAD_BYTES_MAX;

const GOLDEN_PAYLOAD: &[u8] = b"\x01\x12\x04web1\x03app\x00\x00\x00\x05k=\"v\"\
    \x09\x13\x00\x0c\x04\x00\x2e\x01\x02\x05\x11\
    \n<11>10.1.2.3\n\xff\n\n";
/// A block, the stripes and the directory.
const GOLDEN_SEGMENT: &str = "\
    28b52ffd2036b10100010ede0f00020112047765623103617070000000056b3d2276220913000c04002e010205110a3c31313e31302e312e322e330aff0a0a\
    fcfb0000810000afed7f00bf00f700eb\
    28b52ffd20252901000204776562310361707000000107000701fbef03fbef030236003f00010702000301010601";
const GOLDEN_SUMMARY: &str = "010007000701fbef03fbef0302363f0125";
/// The summary, then the segment.
const GOLDEN_IDENTITIES: &str =
    "0101070007fcfffffffffbef03fbef03011407ef0701d38fa1d083c43b28f40b0347ee4fc940";

fn golden_lines() -> [NewLine<'static>; 2] {
    let first =
        NewLine { raw: b"<11>10.1.2.3", message: 4..12, host: "web1", program: "app", ..NewLine::default() };
    let second = NewLine { raw: b"\xff\n", message: 0..2, labels: "k=\"v\"", ..NewLine::default() };
    [
        NewLine { severity: Severity::Error, ..first },
        NewLine { sent_ns: Some(-3), is_numbered: true, ..second },
    ]
}

fn from_hex(text: &str) -> Bytes {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

fn batch_of(lines: &[NewLine<'_>]) -> LineBatch {
    let mut batch = LineBatch::new();
    lines.iter().for_each(|line| batch.push(line).unwrap());
    batch
}

/// A journal entry with a payload for every `lines_per_batch` lines.
fn entry_of(lines: &[NewLine<'_>], lines_per_batch: usize, sequence: u64) -> LineBlock {
    let payloads =
        lines.chunks(lines_per_batch).flat_map(|lines| Vec::from_iter(batch_of(lines).into_payloads()));
    let bytes = Vec::from_iter(payloads.map(|(payload, _)| payload)).concat();
    LineBlock::from_payloads(bytes.into(), sequence, 1_000 + sequence).unwrap()
}

fn lines_of(block: &LineBlock) -> Vec<NewLine<'_>> {
    let lines = block.lines.iter().map(|line| block.fields(line)).map(|fields| {
        let [host, program, labels] = fields.source.map(|name| str::from_utf8(name).unwrap());
        let (severity, sent_ns, is_numbered) = (fields.severity, fields.sent_ns, fields.is_numbered);
        NewLine {
            raw: fields.raw,
            message: fields.message,
            host,
            program,
            severity,
            labels,
            sent_ns,
            is_numbered,
        }
    });
    lines.collect()
}

fn matcher_of(text: &str) -> LineMatcher {
    LineMatcher::new(&LineQuery { text: text.into(), ..LineQuery::default() }, LineClock::Arrival).unwrap()
}

struct SealedSegment {
    bytes: Bytes,
    layout: SegmentLayout,
    directory: Directory,
}

impl SealedSegment {
    fn build<'a>(entries: impl IntoIterator<Item = &'a LineBlock>) -> Self {
        let mut builder = SegmentBuilder::default();
        entries.into_iter().for_each(|entry| builder.push(entry).unwrap());
        Self::open(builder.finish().unwrap().unwrap())
    }

    fn open(EncodedSegment { bytes, summary }: EncodedSegment) -> Self {
        let (summary, _) = SegmentSummary::from_bytes(&summary).unwrap();
        let SegmentSummary::Lines(_, layout) = summary else { panic!("{summary:?}") };
        let directory = Directory::from_frame(&bytes[layout.directory_start() as usize..], layout).unwrap();
        Self { bytes, layout, directory }
    }

    fn decode(&self, block: &BlockIndexEntry) -> LineBlock {
        let frame = &self.bytes[block.frame.start as usize..block.frame.end as usize];
        LineBlock::from_sealed(decompress(frame, block.extent.bytes).unwrap().into()).unwrap()
    }

    /// The number of blocks that the filters let through, and the matching lines in them.
    fn search(&self, text: &str) -> (usize, Vec<LinePosition>) {
        let (matcher, mut found) = (matcher_of(text), Vec::new());
        let stripe = |key: u64| self.layout.stripe(stripe_of(key));
        let stripe = |key: u64| &self.bytes[stripe(key).start as usize..stripe(key).end as usize];
        let passes = |block: &&BlockIndexEntry| {
            let has_all =
                |keys: &Vec<u64>| keys.iter().all(|key| block.filter.may_contain(stripe(*key), *key));
            matcher.keys.iter().all(|spellings| spellings.iter().any(has_all))
        };
        let candidates = Vec::from_iter(self.directory.blocks.iter().filter(passes));
        for mut block in candidates.iter().map(|block| self.decode(block)) {
            matcher.retain(&mut block, &mut Vec::new());
            found.extend(block.lines.iter().map(|line| line.position));
        }
        (candidates.len(), found)
    }

    fn filter_percent(&self) -> usize {
        100 * STRIPES * self.layout.stripe_bytes as usize / self.bytes.len()
    }
}

#[test]
fn the_stored_payload_stays_readable() {
    assert_eq!(Vec::from_iter(batch_of(&golden_lines()).into_payloads()), [(GOLDEN_PAYLOAD.into(), 2)]);
    assert_eq!(lines_of(&LineBlock::from_payloads(GOLDEN_PAYLOAD.into(), 7, 0).unwrap()), golden_lines());
    let newer = LineBlock::from_payloads([&[2], &GOLDEN_PAYLOAD[1..]].concat().into(), 7, 0).unwrap_err();
    assert!(newer.message.ends_with("format version 2"), "{newer}");
}

#[test]
fn the_stored_segment_stays_readable() {
    let summary = from_hex(GOLDEN_SUMMARY);
    let segment = SealedSegment::open(EncodedSegment { bytes: from_hex(GOLDEN_SEGMENT), summary });
    let [entry] = &segment.directory.blocks[..] else { panic!("{:?}", segment.directory) };
    let expected = (SegmentSummary::Lines(entry.extent, segment.layout), None);
    assert_eq!(SegmentSummary::from_bytes(&from_hex(GOLDEN_SUMMARY)).unwrap(), expected);
    assert_eq!(segment.directory.times, [entry.extent.arrivals()]);
    assert_eq!((entry.extent.last, entry.extent.newest_ms), (LinePosition { sequence: 7, index: 1 }, 1_007));
    assert_eq!(lines_of(&segment.decode(entry)), golden_lines());
    assert_eq!(segment.search("10.1.2.3 web1 app"), (1, vec![LinePosition::start_of(7)]));
    assert_eq!(segment.search("10.1.2.3 absent"), (0, vec![]));
    let errors =
        LineQuery { host: Some("web*".into()), severity_max: Some(Severity::Error), ..LineQuery::default() };
    assert_eq!(
        Vec::from_iter(
            LineMatcher::new(&errors, LineClock::Arrival).unwrap().count_by_block(&segment.directory)
        ),
        [1]
    );
}

/// Spans follow the records that builds of level 3 read, and only a line that this build has marked is dated.
#[test]
fn dated_lines_keep_their_format() {
    const ARRIVAL_MS: u64 = 1_798_311_600_000;
    let line = NewLine { sent_ns: Some(1_000_000_000_000_000_000), ..NewLine::default() };
    let (payload, _) = batch_of(&[line]).into_payloads().next().unwrap();
    assert_eq!(payload, from_hex("01030000000c6600008080a0f6f4acdbe01b020a0a"));
    let entry = LineBlock::from_payloads(payload.clone(), 7, ARRIVAL_MS).unwrap();
    let mut builder = SegmentBuilder::default();
    builder.push(&entry).unwrap();
    let summary = builder.finish().unwrap().unwrap().summary;
    let (record, times) = SegmentSummary::from_bytes(&summary).unwrap();
    assert_eq!(summary, [record.to_bytes(None), from_hex("01fd0000c84e676dc11bfd7e84e64e676dc11b")].concat());
    assert_eq!(times, Some(entry.times()));

    let mut unmarked = payload.to_vec();
    unmarked[6] &= !crate::payload::MAY_BE_DATED;
    let entry = LineBlock::from_payloads(unmarked.into(), 7, ARRIVAL_MS).unwrap();
    assert_eq!(entry.times().bounds_ms(), Some((ARRIVAL_MS, ARRIVAL_MS)));
}

/// A field's name and value find a stream's label and the columns, also behind the filters.
#[test]
fn fields_find_labels_and_columns() {
    let line = NewLine { raw: b"a", host: "web-1", program: "shop", ..NewLine::default() };
    let other =
        NewLine { host: "web-10", severity: Severity::Error, labels: r#"namespace="prod""#, ..line.clone() };
    let segment = SealedSegment::build([&entry_of(&[line, other], 2, 1)]);
    for (text, expected) in [
        ("namespace=prod", &[1][..]),
        ("host=web-1", &[0]),
        ("host=web* program:shop", &[0, 1]),
        ("level=error", &[1]),
        ("-level=error", &[0]),
    ] {
        assert_eq!(Vec::from_iter(segment.search(text).1.iter().map(|it| it.index)), expected, "{text}");
    }
}

#[test]
fn the_stored_identities_stay_readable() {
    let (entry, mut records) = (entry_of(&golden_lines(), 2, 7), IdentityRecords::default());
    records.push(&entry);
    let segment = records.finish().unwrap();
    assert_eq!([segment.summary.clone(), segment.bytes.clone()].concat(), from_hex(GOLDEN_IDENTITIES));
    let identity = identity_of(&entry.fields(&entry.lines[1]), &mut Vec::new());
    for (first_sequence, is_known) in [(7, true), (8, false)] {
        let mut window = IdentityWindow::default();
        window.load(&segment.bytes, first_sequence).unwrap();
        assert_eq!(window.is_resend(&identity, 1_007), is_known);
    }
}

#[test]
fn lines_that_differ_in_any_part_have_different_identities() {
    let line = NewLine { raw: b"a", ..NewLine::default() };
    let lines = [
        NewLine { raw: b"b", ..line.clone() },
        NewLine { host: "a", raw: b"", ..line.clone() },
        NewLine { host: "a", ..line.clone() },
        NewLine { program: "a", ..line.clone() },
        NewLine { labels: "a", ..line.clone() },
        NewLine { sent_ns: Some(0), ..line.clone() },
        NewLine { sent_ns: Some(1), ..line.clone() },
        line,
    ];
    let entry = entry_of(&lines, 3, 1);
    let identities = entry.lines.iter().map(|line| identity_of(&entry.fields(line), &mut Vec::new()));
    assert_eq!(identities.collect_set().len(), lines.len());
}

#[test]
fn a_batch_of_the_longest_lines_is_split_to_fit_the_journal() {
    let text = "é".repeat(LINE_BYTES_MAX / 2);
    let line = NewLine { raw: text.as_bytes(), host: &text, labels: &text, ..NewLine::default() };
    let mut batch = batch_of(&[NewLine { labels: "", ..line.clone() }, line.clone(), line.clone()]);
    let refusal = batch.push(&NewLine { raw: &[0; LINE_BYTES_MAX + 1], ..line }).unwrap_err();
    assert_eq!((refusal.bytes, batch.len(), batch.is_full()), (LINE_BYTES_MAX + 1, 3, true));
    assert_eq!(Vec::from_iter(batch.clone().into_payloads().map(|(_, lines)| lines)), [2, 1]);
    for (payload, _) in batch.into_payloads() {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX);
        assert_eq!(lines_of(&LineBlock::from_payloads(payload, 1, 0).unwrap())[0].host, &text[..254]);
    }
    assert_eq!(LineBatch::new().into_payloads().count(), 0);
}

fn seal_texts(texts: &[String]) -> SealedSegment {
    let lines = texts.iter().map(|text| NewLine {
        raw: text.as_bytes(),
        message: 0..text.len(),
        ..NewLine::default()
    });
    SealedSegment::build([&entry_of(&Vec::from_iter(lines), 1_000, 1)])
}

/// Each group of these addresses occurs in every block.
#[test]
fn an_order_or_address_is_found_in_few_blocks() {
    let scramble = |number: u64| twox_hash::XxHash64::oneshot(1, &number.to_le_bytes());
    let order = |number| format!("order={:012x}", scramble(number) >> 16);
    let address = |number| {
        format!("10.{0}.{1}.{2}", number % 40, number / 40 % 40, scramble(number) % 40 + number / 1_600 * 40)
    };
    let text = |number| {
        format!(
            "<14>Dec 26 19:00:00 web1 shop[811]: paid {} from {}:443 in {} ms",
            order(number),
            address(number),
            number % 97
        )
    };
    let segment = seal_texts(&Vec::from_iter((0..30_000).map(text)));
    assert!(
        segment.directory.blocks.len() >= 10 && segment.filter_percent() <= 25,
        "{} %",
        segment.filter_percent()
    );
    let mut blocks_read = 0;
    for number in (0..30_000).step_by(1_500) {
        for text in [order(number), address(number)] {
            let (blocks, found) = segment.search(&text);
            assert_eq!(found, [LinePosition { sequence: 1, index: number as u32 }], "{text}");
            blocks_read += blocks;
        }
    }
    assert!(blocks_read <= 50, "40 searches read {blocks_read} blocks");
}

#[test]
fn filters_stay_small_beside_lines_that_compress_to_almost_nothing() {
    let segment = seal_texts(&Vec::from_iter(
        (0..10_000).map(|n| format!("a{n} b{n} c{n} d{n} e{n} f{n} g{n} h{n} i{n} j{n}")),
    ));
    assert!(segment.filter_percent() <= 33, "{} %", segment.filter_percent());
    assert_eq!(segment.search("e9999").1, [LinePosition { sequence: 1, index: 9_999 }]);
}

/// Parts of lines, chosen to meet every rule of `words.rs`.
const PIECES: &[&str] = &[
    "a", "B", "n", "m", "10", "1", "0a", "012", "31m", "error", ".", ".", ":", " ", "=", "\\", "#", "[", ";",
    "\n", "1.2.", "10.1.2.3", "0a:1b:", "\\n", "#012", "[31m", "é", "É", "ЖУК", "жук", "错误", "错", "🙂",
];

fn texts(pieces_max: usize) -> impl Strategy<Value = String> {
    vec(select(PIECES), 0..pieces_max).prop_map(|pieces| pieces.concat())
}

fn raw_lines() -> impl Strategy<Value = Vec<u8>> {
    let bad_bytes = select(vec![&b""[..], b"", b"\xff", b"\xc3", b"\x89", b"\xe9\x94"]);
    vec((texts(7), bad_bytes), 1..3)
        .prop_map(|parts| parts.iter().flat_map(|(text, bytes)| [text.as_bytes(), bytes].concat()).collect())
}

/// Whether `term` occurs in `text`, by the documented rules and with none of the store's code.
fn occurs(term: &str, is_open: [bool; 2], text: &[u8]) -> bool {
    let (term, text) = (term.to_lowercase(), String::from_utf8_lossy(text).to_lowercase());
    let is_word = |letter: char| letter.is_ascii_alphanumeric();
    let ends_in_escape = |before: &str| {
        let colour =
            before.strip_suffix('m').map(|rest| (rest, rest.trim_end_matches(|c: char| c.is_ascii_digit())));
        ["\\n", "\\r", "\\t", "#011", "#012", "#015"].iter().any(|escape| before.ends_with(escape))
            || colour.is_some_and(|(all, rest)| {
                (1..=3).contains(&(all.len() - rest.len())) && rest.ends_with(['[', ';'])
            })
    };
    text.char_indices().map(|(at, _)| text.split_at(at)).any(|(before, rest)| {
        rest.strip_prefix(&term).is_some_and(|after| {
            (is_open[0] || !term.starts_with(is_word) || !before.ends_with(is_word) || ends_in_escape(before))
                && (is_open[1] || !term.ends_with(is_word) || !after.starts_with(is_word))
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    /// The journal, and a segment behind its filter, give what a naive scan gives, for any excerpt of a line.
    #[test]
    fn a_search_agrees_with_a_naive_scan(
        lines in vec((raw_lines(), texts(4)), 1..4),
        excerpts in vec((any::<Index>(), any::<Index>(), 1..12_usize, any::<[bool; 3]>()), 20),
    ) {
        let new_lines = lines.iter().map(|(raw, labels)| NewLine { raw, labels, ..NewLine::default() });
        let entry = entry_of(&Vec::from_iter(new_lines), 2, 1);
        // Filler that compresses badly leaves the filter its full size, so a missing key shows.
        let filler = Vec::from_iter((0..3_000_u32).map(|n| b"!$%&()+,/<>?@^_~"[twox_hash::XxHash64::oneshot(0, &n.to_le_bytes()) as usize % 16]));
        let segment = SealedSegment::build([&entry, &entry_of(&[NewLine { raw: &filler, ..NewLine::default() }], 1, 2)]);
        for (line, start, length, [is_open_at_start, is_open_at_end, is_excluded]) in excerpts {
            let (raw, labels) = line.get(&lines);
            let letters = Vec::from_iter(String::from_utf8_lossy(raw).chars().chain(labels.chars()).chain(['a']));
            let term = String::from_iter(letters[start.index(letters.len())..].iter().take(length)).replace('\u{fffd}', "é");
            let mark = |is_set: bool, mark: &'static str| if is_set { mark } else { "" };
            let is_excluded = is_excluded && length % 3 == 0;
            let text = format!("{}{}\"{term}\"{}", mark(is_excluded, "-"), mark(is_open_at_start, "*"), mark(is_open_at_end, "*"));
            let has_term = |text: &[u8]| occurs(&term, [is_open_at_start, is_open_at_end], text);
            let expected = (0..).zip(&lines).filter(|(_, (raw, labels))| (has_term(raw) || has_term(labels.as_bytes())) != is_excluded);
            let expected = Vec::from_iter(expected.map(|(index, _)| LinePosition { sequence: 1, index }));

            let mut unsealed = LineBlock::from_payloads(entry.bytes.clone(), 1, 0).unwrap();
            matcher_of(&text).retain(&mut unsealed, &mut Vec::new());
            prop_assert_eq!(&Vec::from_iter(unsealed.lines.iter().map(|line| line.position)), &expected, "{}", text);
            let sealed = segment.search(&text).1.into_iter().filter(|position| position.sequence == 1);
            prop_assert_eq!(Vec::from_iter(sealed), expected, "{}", text);
        }
    }

    /// Every field, position and time survives a seal that leaves some lines out.
    #[test]
    fn a_seal_keeps_lines_and_positions(
        fields in vec((raw_lines(), select(PIECES), select(PIECES), 0..8_u8, any::<Option<i64>>(), any::<bool>(), any::<Index>()), 1..12),
        hidden in any::<u16>(),
    ) {
        let lines = Vec::from_iter(fields.iter().map(|(raw, host, labels, severity, sent_ns, is_numbered, start)| NewLine {
            raw,
            message: start.index(raw.len() + 1) / 2..start.index(raw.len() + 1),
            host,
            program: "app",
            severity: Severity::from_code(*severity),
            labels,
            sent_ns: *sent_ns,
            is_numbered: *is_numbered,
        }));
        let mut entries = [entry_of(&lines, 5, 1 << 60), entry_of(&lines, 1, (1 << 60) + 9)];
        prop_assert_eq!(lines_of(&entries[0]), lines);
        entries[0].lines.retain(|line| hidden >> line.position.index & 1 == 0);
        let segment = SealedSegment::build(&entries);
        let sealed = segment.decode(&segment.directory.blocks[0]);
        let places = |block: &LineBlock| Vec::from_iter(block.lines.iter().map(|line| (line.position, line.time_ms)));
        prop_assert_eq!(lines_of(&sealed), entries.each_ref().map(lines_of).concat());
        prop_assert_eq!(places(&sealed), entries.each_ref().map(places).concat());
        let counted: u64 = matcher_of("").count_by_block(&segment.directory).sum();
        prop_assert_eq!(counted, sealed.lines.len() as u64);
    }

    /// Damaged bytes and odd queries give an error or an answer.
    #[test]
    fn nothing_panics(damage in vec((any::<Index>(), any::<u8>()), 1..4), text in "[-*\" a\u{a0}é]{0,12}") {
        let damaged = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            damage.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
            Bytes::from(bytes)
        };
        let sealed = [b"\x01\x0e\x02\x00\x02", GOLDEN_PAYLOAD].concat();
        let blocks = [LineBlock::from_payloads(damaged(GOLDEN_PAYLOAD), 1, 0), LineBlock::from_sealed(damaged(&sealed))];
        for mut block in blocks.into_iter().flatten() {
            if let Ok(matcher) = LineMatcher::new(&LineQuery { text: text.clone(), ..LineQuery::default() }, LineClock::Distinct) {
                matcher.retain(&mut block, &mut Vec::new());
            }
            SegmentBuilder::default().push(&block).unwrap();
        }
        drop(SegmentSummary::from_bytes(&damaged(&from_hex(GOLDEN_SUMMARY))));
        drop(IdentityWindow::default().load(&damaged(&from_hex(&GOLDEN_IDENTITIES[36..])), u64::MAX));
    }
}

/// Composed and decomposed text find each other, through filters that know only the stored form.
#[test]
fn unicode_spellings_find_each_other() {
    let texts = [
        "Caf\u{e9} \u{c9}cole \u{d55c}\u{ae00}",
        "Cafe\u{301} E\u{301}cole \u{1112}\u{1161}\u{11ab}\u{1100}\u{1173}\u{11af}",
    ];
    for stored in texts {
        let line = NewLine { raw: stored.as_bytes(), ..NewLine::default() };
        let segment = SealedSegment::build([&entry_of(&[line], 1, 0)]);
        for word in texts.iter().flat_map(|text| text.split(' ')).chain(["\"\u{e9} \u{e9}cole\""]) {
            assert_eq!(segment.search(word).1.len(), 1, "{word} in {stored}");
            assert_eq!(segment.search(&format!("-{word}")).1, []);
        }
        assert_eq!(segment.search("caf\u{e8}").1, []);
    }
}
