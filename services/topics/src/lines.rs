//! A page's values as escaped lines. An escape takes up to six bytes, so the text is made a frame at a time.

use crate::cursor::TopicRecordPage;
use bytes::Bytes;
use service_cli::escape::escape_line;
use std::collections::VecDeque;

/// A frame ends once it has this size, and a longer value is escaped in pieces of it.
const FRAME_BYTES: usize = 16 << 10;

/// The iterator holds the page's reservation.
pub(crate) fn into_line_frames(page: TopicRecordPage) -> impl Iterator<Item = String> {
    let TopicRecordPage { records, memory, .. } = page;
    let mut values = records.into_iter().map(|(_, _, record)| record.value.unwrap_or_default()).collect();
    std::iter::from_fn(move || {
        let _memory = &memory;
        next_frame(&mut values)
    })
}

fn next_frame(values: &mut VecDeque<Bytes>) -> Option<String> {
    let mut frame = String::new();
    while frame.len() < FRAME_BYTES
        && let Some(value) = values.front_mut()
    {
        // A character has at most three continuation bytes.
        let continuation =
            value.iter().skip(FRAME_BYTES).take(3).take_while(|byte| **byte & 0xc0 == 0x80).count();
        frame += &escape_line(value.split_to(value.len().min(FRAME_BYTES + continuation)));
        if value.is_empty() {
            frame.push('\n');
            values.pop_front();
        }
    }
    (!frame.is_empty()).then_some(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A long value leaves in small frames, which split no character.
    #[test]
    fn frames_add_up_to_the_lines() {
        let long = "🙂\0".repeat(FRAME_BYTES);
        let mut values = VecDeque::from(["".into(), long.clone().into(), "end".into()]);
        let frames = Vec::from_iter(std::iter::from_fn(|| next_frame(&mut values)));
        assert!(frames.iter().all(|frame| frame.len() < 3 * FRAME_BYTES));
        assert!(frames.concat() == format!("\n{}\nend\n", escape_line(long)));
    }
}
