//! What nodes have sent each other, kept as text so that a directed scenario can deliver it late or twice.

use std::sync::Arc;

/// A recording ends when it is this large. The scenario then misses its order of events.
const RECORDED_BYTES_MAX: usize = 16 << 20;

/// A message from one node to another.
#[derive(Clone)]
pub(crate) struct RecordedMessage {
    pub from: usize,
    pub to: usize,
    pub text: Arc<str>,
}

/// The default records nothing.
#[derive(Default)]
pub(crate) struct MessageRecording {
    /// In the order of sending.
    sent: Vec<RecordedMessage>,
    /// Those that were sent on a cut link, and have not been taken.
    held: Vec<RecordedMessage>,
    free_bytes: usize,
}

/// A moment in a recording.
#[derive(Clone, Copy)]
pub(crate) struct RecordingMark(usize);

impl RecordedMessage {
    /// Whether the text has this command, which ends with a number. A node that encodes its entries hides them from this.
    pub fn mentions(&self, command: &str) -> bool {
        self.text.split(command).skip(1).any(|rest| !rest.starts_with(|next: char| next.is_ascii_digit()))
    }

    fn is_on(&self, from: usize, to: usize) -> bool {
        (self.from, self.to) == (from, to)
    }
}

impl MessageRecording {
    pub fn start() -> Self {
        Self { free_bytes: RECORDED_BYTES_MAX, ..Self::default() }
    }

    pub fn record(&mut self, from: usize, to: usize, text: &str, is_cut: bool) {
        self.free_bytes = self.free_bytes.saturating_sub(text.len());
        if self.free_bytes > 0 {
            let message = RecordedMessage { from, to, text: text.into() };
            self.held.extend(is_cut.then(|| message.clone()));
            self.sent.push(message);
        }
    }

    pub fn mark(&self) -> RecordingMark {
        RecordingMark(self.sent.len())
    }

    /// The link's messages since `mark`, whether they arrived or not.
    pub fn sent_since(&self, mark: RecordingMark, from: usize, to: usize) -> Vec<RecordedMessage> {
        self.sent[mark.0..].iter().filter(|message| message.is_on(from, to)).cloned().collect()
    }

    pub fn holds(&self, from: usize, to: usize) -> bool {
        self.held.iter().any(|message| message.is_on(from, to))
    }

    /// Removes the link's held messages.
    pub fn take_held(&mut self, from: usize, to: usize) -> Vec<RecordedMessage> {
        self.held.extract_if(.., |message| message.is_on(from, to)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A message on a cut link can be taken once, and read again from a mark. A command is not found in a longer one.
    #[test]
    fn messages_are_held_by_link() {
        let mut recording = MessageRecording::start();
        recording.record(0, 1, "x1", false);
        let mark = recording.mark();
        recording.record(0, 1, r#"["x12"]"#, true);
        recording.record(1, 0, "x3", true);
        let held = recording.take_held(0, 1);
        assert!(held.len() == 1 && held[0].mentions("x12") && !held[0].mentions("x1"));
        assert!(!recording.holds(0, 1) && recording.holds(1, 0));
        assert_eq!(recording.sent_since(mark, 0, 1).len(), 1);
    }
}
