//! Byte ranges: the `Range` of a read (RFC 9110, section 14), and the stricter one of a part's copy.

use crate::error::{ErrorCode, S3Error};
use axum::http::header::CONTENT_RANGE;
use std::ops::Range;

/// The bytes that `header` selects from an object of `size` bytes. Like S3, it ignores an invalid header and one with
/// several ranges.
pub(crate) fn parse_read_range(header: &str, size: u64) -> Result<Option<Range<u64>>, S3Error> {
    let Some((first, last)) = split_range(header) else { return Ok(None) };
    let range = match (parse_offset(first), parse_offset(last)) {
        (Some(first), Some(last)) if first <= last => first..size.min(last.saturating_add(1)),
        (Some(first), None) if last.is_empty() => first..size,
        (None, Some(count)) if first.is_empty() => size.saturating_sub(count)..size,
        _ => return Ok(None),
    };
    if range.is_empty() {
        return Err(beyond_the_end(size).with_header(CONTENT_RANGE, format!("bytes */{size}")));
    }
    Ok(Some(range))
}

/// The bytes that `x-amz-copy-source-range` selects; both ends must be given and lie inside the source.
pub(crate) fn parse_copy_range(header: &str, size: u64) -> Result<Range<u64>, S3Error> {
    match split_range(header).map(|(first, last)| (parse_offset(first), parse_offset(last))) {
        Some((Some(first), Some(last))) if first <= last && last < size => Ok(first..last + 1),
        Some((Some(first), Some(last))) if first <= last => Err(beyond_the_end(size)),
        _ => Err(S3Error::invalid_argument("x-amz-copy-source-range", "must have the form bytes=first-last")),
    }
}

fn split_range(header: &str) -> Option<(&str, &str)> {
    header.strip_prefix("bytes=")?.split_once('-')
}

fn parse_offset(digits: &str) -> Option<u64> {
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u64::MAX))
}

fn beyond_the_end(size: u64) -> S3Error {
    S3Error::new(ErrorCode::InvalidRange, format!("the range is outside the object, which has {size} bytes"))
        .with_detail("ActualObjectSize", size.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_read_range_is_clipped_ignored_or_refused() {
        for (header, expected) in [
            ("bytes=2-4", Ok(Some(2..5))),
            ("bytes=2-99999999999999999999", Ok(Some(2..10))),
            ("bytes=9-", Ok(Some(9..10))),
            ("bytes=-30", Ok(Some(0..10))),
            ("bytes=4-2", Ok(None)),
            ("bytes=0-1,3-4", Ok(None)),
            ("bytes=10-", Err(ErrorCode::InvalidRange)),
            ("bytes=-0", Err(ErrorCode::InvalidRange)),
        ] {
            assert_eq!(parse_read_range(header, 10).map_err(|error| error.code), expected, "{header}");
        }
    }

    proptest! {
        #[test]
        fn accepted_ranges_lie_inside_the_object(header in "bytes=[0-9]{0,2}[-,]{1,2}[0-9]{0,21}", size in 0..50_u64) {
            let accepted = [parse_read_range(&header, size).ok().flatten(), parse_copy_range(&header, size).ok()];
            for range in accepted.into_iter().flatten() {
                prop_assert!(range.start < range.end && range.end <= size);
            }
        }
    }
}
