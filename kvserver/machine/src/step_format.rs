//! The bytes of a transaction step. Its message is released and cannot grow, so what level 5 adds to a commit precedes it.
//!
//! ```text
//!   step    receipt, if any · 0xAC, if the one write of the shard's own part is an append · message of TransactionStep
//! ```

use super::receipt_format::split_receipt;
use proto::{APPEND_STEP_MARK, TransactionStep};

/// What a part's writes do with their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteMode {
    Replace,
    Append,
}

/// The mode of the shard's own part, and the step's message.
#[inline]
pub(super) fn split_write_mode(step: &[u8]) -> (WriteMode, &[u8]) {
    match split_receipt(step).1 {
        [APPEND_STEP_MARK, message @ ..] => (WriteMode::Append, message),
        message => (WriteMode::Replace, message),
    }
}

/// # Errors
/// The reason why this build cannot apply the step.
pub fn decode_step(bytes: &[u8]) -> Result<TransactionStep<'_>, String> {
    let (mode, message) = split_write_mode(bytes);
    let step: TransactionStep<'_> = proto::decode(message).map_err(|error| error.to_string())?;
    if matches!(step, TransactionStep::Prepare { .. }) && message.len() < bytes.len() {
        return Err("only a commit has a receipt or appends".to_owned());
    }
    if mode == WriteMode::Append && step.part().effects.len() != 1 {
        return Err("a commit that appends has one write".to_owned());
    }
    Ok(step)
}
