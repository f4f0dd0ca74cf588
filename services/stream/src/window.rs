//! Assigns records to event-time windows.

/// The kind of windowing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowKind {
    /// No windows: running totals.
    None,
    /// Windows of `size` ms that start every `every` ms; tumbling if both are equal.
    Every { size: i64, every: i64 },
    /// Session windows: records at most `gap` ms apart share one.
    Session { gap: i64 },
}

/// A window's start (inclusive) and end (exclusive).
pub(crate) type WindowBounds = (i64, i64);

impl WindowKind {
    /// The windows that contain `time`, earliest first. For sessions, the window of this record alone.
    pub(crate) fn windows_containing(self, time: i64) -> Vec<WindowBounds> {
        match self {
            Self::None => vec![(0, i64::MAX)],
            Self::Session { gap } => vec![(time, time.saturating_add(gap))],
            Self::Every { size, every } => {
                let last = time - time.rem_euclid(every);
                let count = (last + size - time - 1) / every;
                (0..=count).rev().map(|back| last - back * every).map(|start| (start, start + size)).collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A time is in every window that begins at or before it and ends after it, and in no other, also before 1970.
    #[test]
    fn windows_hold_their_times() {
        for (size, every) in [(10, 10), (10, 5), (10, 3), (7, 1)] {
            for time in -25..25 {
                let expected: Vec<WindowBounds> = (-10..=10)
                    .map(|number| number * every)
                    .filter(|start| (*start..start + size).contains(&time))
                    .map(|start| (start, start + size))
                    .collect();
                if (-10 * every + size..10 * every).contains(&time) {
                    assert_eq!(
                        WindowKind::Every { size, every }.windows_containing(time),
                        expected,
                        "{size} {every} {time}"
                    );
                }
            }
        }
    }
}
