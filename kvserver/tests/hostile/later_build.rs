//! Commands that this build can read, and not carry out.

use proto::{Command, MoveCommand, MoveStep, Operation, TransactionStep};

/// The formats of pieces of a copy that this build reads: without other spaces than `default`, with them, and with what shards
/// keep for themselves.
const FORMATS: [u8; 3] = [2, 3, 4];

/// Whether a command brings in a piece of a copy in another format, or a step of a transaction that is none. A machine stops
/// there, as at bytes that are no command.
pub fn is_of_a_later_build(command: &Command<'_>) -> bool {
    match command {
        Command::Move(MoveCommand { step: MoveStep::ImportPiece { bytes, .. }, .. }) => {
            bytes.first().is_some_and(|version| !FORMATS.contains(version))
        }
        Command::Write(write) | Command::WriteIn { write, .. } => {
            matches!(write.operation, Operation::Transact { step, .. } if proto::decode::<TransactionStep<'_>>(step).is_err())
        }
        _ => false,
    }
}
