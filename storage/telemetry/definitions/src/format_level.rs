//! What must wait for format level 4, because a node of level 3 would ignore it, or store other series for it.

use proto::{Code, Error, FormatLevel};
use service_host::Host;

const LEVEL: FormatLevel = FormatLevel(4);

/// False also while the cluster's level is unknown.
pub fn has_level_4(host: &Host) -> bool {
    host.chunks().and_then(|chunks| chunks.format_level()).is_ok_and(|level| level >= LEVEL)
}

/// `what` is the subject of the error's sentence.
pub fn require_level_4(host: &Host, what: &str) -> Result<(), Error> {
    if host.chunks()?.format_level()? >= LEVEL {
        return Ok(());
    }
    let why = format!("{what} needs format {LEVEL}: upgrade every node, then run `flotilla upgrade finish`");
    Err(Error::new(Code::Unavailable, why))
}
