//! Removes the secrets of tokens from text before a log stores it.
//!
//! Users paste a token where its name belongs, and the paste may be percent-encoded, in capitals, cut short, wrapped or mistyped.
//! A secret is therefore recognised by its shape and not by a lookup: a long run of hexadecimal digits, which may have small gaps.

use crate::token::{NAME_BYTES_MAX, PREFIX};
use std::borrow::Cow;
use std::ops::Range;

/// The placeholder that replaces a secret.
const PLACEHOLDER: &str = "[redacted]";

/// The shortest run that is redacted from the node's log. Request ids, trace ids and UUIDs have 32 digits, and stay.
const LOG_DIGITS_MIN: usize = 48;

/// The shortest run that is redacted from the audit log. Its entries carry no ids.
const AUDIT_DIGITS_MIN: usize = 24;

/// The shortest run after `fl_name_` that is redacted from every log.
const PREFIXED_DIGITS_MIN: usize = 8;

/// A gap of one character never ends a run. Between two groups of `LONG_GROUP_DIGITS` or more, a gap of `WIDE_GAP_MAX` does not.
const WIDE_GAP_MAX: usize = 4;
const LONG_GROUP_DIGITS: usize = 8;

/// A group of fewer digits at the edge of a run belongs to the neighbouring word, if the run is long enough without it.
const EDGE_GROUP_DIGITS_MIN: usize = 4;

/// `text` without anything that looks like a token's secret, or like most of one. The token's name stays.
pub fn redact_secrets(text: &str) -> Cow<'_, str> {
    redact_with_min_digits(text, LOG_DIGITS_MIN)
}

/// As [`redact_secrets`], and also without shorter parts of a secret.
pub fn redact_audit_entry(text: &str) -> Cow<'_, str> {
    redact_with_min_digits(text, AUDIT_DIGITS_MIN)
}

/// Text without its percent-encoding, in lowercase.
struct PercentDecodedText {
    bytes: Vec<u8>,
    /// Where each of `bytes` starts in the original text, and then the length of that text.
    offsets: Vec<usize>,
}

/// Consecutive hexadecimal digits, as positions in [`PercentDecodedText::bytes`].
type DigitGroup = Range<usize>;

fn redact_with_min_digits(text: &str, digits_min: usize) -> Cow<'_, str> {
    let PercentDecodedText { bytes, offsets } = percent_decode_lowercase(text);
    let groups = find_digit_groups(&bytes);
    let is_prefixed = |group: &DigitGroup| ends_with_token_prefix(&bytes[..group.start]);
    let (mut redacted, mut copied) = (String::new(), 0);
    for run in groups.chunk_by(|left, right| is_same_digit_run(left, right) && !is_prefixed(right)) {
        let secret = match is_prefixed(&run[0]) && count_digits(run) >= PREFIXED_DIGITS_MIN {
            true => run,
            false if looks_like_secret(&bytes, run, digits_min) => trim_edge_groups(run, digits_min),
            false => continue,
        };
        redacted.push_str(&text[copied..offsets[secret[0].start]]);
        redacted.push_str(PLACEHOLDER);
        copied = offsets[secret[secret.len() - 1].end];
    }
    if redacted.is_empty() { Cow::Borrowed(text) } else { Cow::Owned(redacted + &text[copied..]) }
}

fn percent_decode_lowercase(text: &str) -> PercentDecodedText {
    let mut decoded = PercentDecodedText { bytes: Vec::new(), offsets: Vec::new() };
    let mut rest = text.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        decoded.offsets.push(text.len() - rest.len());
        let mut byte = first;
        rest = tail;
        // A loop, because each proxy on the way may encode the percent sign again.
        while byte == b'%'
            && let [high, low, tail @ ..] = rest
            && let (Some(high), Some(low)) = (char::from(*high).to_digit(16), char::from(*low).to_digit(16))
        {
            (byte, rest) = ((high << 4 | low) as u8, tail);
        }
        decoded.bytes.push(byte.to_ascii_lowercase());
    }
    decoded.offsets.push(text.len());
    decoded
}

fn find_digit_groups(bytes: &[u8]) -> Vec<DigitGroup> {
    let mut groups: Vec<DigitGroup> = Vec::new();
    for at in (0..bytes.len()).filter(|at| bytes[*at].is_ascii_hexdigit()) {
        match groups.last_mut() {
            Some(group) if group.end == at => group.end += 1,
            _ => groups.push(at..at + 1),
        }
    }
    groups
}

fn is_same_digit_run(left: &DigitGroup, right: &DigitGroup) -> bool {
    let gap = right.start - left.end;
    gap == 1 || (gap <= WIDE_GAP_MAX && left.len().min(right.len()) >= LONG_GROUP_DIGITS)
}

/// Whether `bytes` end in `fl_name_`.
fn ends_with_token_prefix(bytes: &[u8]) -> bool {
    let Some(bytes) = bytes.strip_suffix(b"_") else { return false };
    let is_of_name = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'-';
    let name_bytes = bytes.iter().rev().take(NAME_BYTES_MAX).take_while(is_of_name).count();
    bytes[..bytes.len() - name_bytes].ends_with(PREFIX.as_bytes())
}

fn count_digits(run: &[DigitGroup]) -> usize {
    run.iter().map(DigitGroup::len).sum()
}

/// Random digits are a mix of numerals and letters. Lists of numbers and addresses are not, and neither is prose.
fn looks_like_secret(bytes: &[u8], run: &[DigitGroup], digits_min: usize) -> bool {
    let digits = count_digits(run);
    let numerals = run.iter().cloned().flatten().filter(|at| bytes[*at].is_ascii_digit()).count();
    let is_mixed = numerals.min(digits - numerals) >= digits / 8;
    digits >= digits_min && (is_mixed || run.iter().any(|group| group.len() >= digits_min))
}

fn trim_edge_groups(mut run: &[DigitGroup], digits_min: usize) -> &[DigitGroup] {
    let is_edge =
        |edge: &DigitGroup, next: &DigitGroup| edge.len() < EDGE_GROUP_DIGITS_MIN && next.len() >= digits_min;
    if let [edge, next, ..] = run
        && is_edge(edge, next)
    {
        run = &run[1..];
    }
    if let [.., next, edge] = run
        && is_edge(edge, next)
    {
        run = &run[..run.len() - 1];
    }
    run
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::SECRET_BYTES;
    use sha2::{Digest, Sha256};

    fn secrets() -> impl Iterator<Item = String> {
        (0..200_u8).map(|seed| common::hex::encode(&Sha256::digest([seed])))
    }

    fn in_groups(secret: &str, digits: usize, separator: &str) -> String {
        let groups = secret.as_bytes().chunks(digits).map(String::from_utf8_lossy);
        groups.collect::<Vec<_>>().join(separator)
    }

    fn encoded(text: &str, percent: &str) -> String {
        text.bytes().map(|byte| format!("{percent}{byte:02X}")).collect()
    }

    /// Redaction removes a secret in each form that a paste can take, and keeps the text around it.
    #[test]
    fn mangled_secrets_are_redacted() {
        for secret in secrets() {
            let (head, tail) = secret.split_at(SECRET_BYTES);
            for (prefix, pasted) in [
                ("fl_ci_", secret.clone()),
                ("fl_cafe_", secret.clone()),
                ("FL_CI_", secret.to_uppercase()),
                ("fl%5Fci%5f", secret[..12].to_owned()),
                ("fl_ci_", head.to_owned()),
                ("ci-", secret.clone()),
                ("", secret[..50].to_owned()),
                ("", secret.repeat(2)),
                ("", encoded(&secret, "%")),
                ("", encoded(&secret, "%25")),
                ("", format!("{head}O{}", &tail[1..])),
                ("", format!("{head}%0D%0A{tail}")),
                ("", format!("{head}\\r\\n{tail}")),
                ("", format!("{head}\u{200b}{tail}")),
                ("", in_groups(&secret, 2, ":")),
                ("", in_groups(&secret, 8, "%20")),
            ] {
                let text = format!("POST /v1/tokens/{prefix}{pasted}/rotate ü");
                let expected = format!("POST /v1/tokens/{prefix}[redacted]/rotate ü");
                assert_eq!(redact_secrets(&text), expected);
                assert_eq!(redact_audit_entry(&text), expected);
            }
        }
    }

    /// Audit redaction also removes half a secret, and a secret without a mix of digits.
    #[test]
    fn the_audit_log_is_stricter() {
        for pasted in secrets().map(|secret| secret[..24].to_owned()).chain(["0".repeat(64), "a".repeat(64)])
        {
            let text = format!("put access/founded/{pasted}");
            assert_eq!(redact_audit_entry(&text), "put access/founded/[redacted]");
        }
    }

    /// Names, numbers, addresses and the ids by which operators search a log stay as they are.
    #[test]
    fn other_text_stays() {
        for text in [
            "",
            "100% of fl_name_… and nfl_team_standings, %zz %4",
            "POST /v1/tokens deface-a-faded-cafe --role write --keys app --lasts 7776000s",
            "delete access/audit/00000000000000000001, put balancer/{balancer}/revisions/0000000007",
            "node=10.0.0.1:7101,10.0.0.2:7101,10.0.0.3:7101,10.0.0.4:7101,10.0.0.5:7101,10.0.0.6:7101",
        ] {
            assert_eq!((&*redact_secrets(text), &*redact_audit_entry(text)), (text, text));
        }
        let line = "2026-03-01T18:29:24.123456Z  WARN id=0af7651916cd43dd8448eb211c80319c \
                    trace=b7ad6b7169203331b7ad6b7169203331 target=/v1/kv/550e8400-e29b-41d4-a716-446655440000";
        assert_eq!(redact_secrets(line), line);
    }
}
