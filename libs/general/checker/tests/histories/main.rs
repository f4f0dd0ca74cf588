//! The checkers and the recorder, on histories whose verdicts are known.

mod known;
mod lists;
mod oracle;
mod partitioned_log;
mod published;
mod recorder;
