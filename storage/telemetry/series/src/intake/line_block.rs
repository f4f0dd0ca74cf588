//! Hands the lines of a text protocol to a parser, without copying them, and counts those that it rejects.

use service_segments::SenderCounters;

/// Why a line was not stored, as the sender counters name it.
pub type DropReason = &'static str;

/// Whole lines of one sender. The last one needs no terminator.
#[derive(Clone, Copy, Debug)]
pub struct LineBlock<'a> {
    /// The sender's name.
    pub sender: &'a str,
    /// The lines, separated by LF or CR LF.
    pub bytes: &'a [u8],
}

impl<'a> LineBlock<'a> {
    /// Calls `accept` for each line that is not blank, without the white space around it.
    pub fn parse_lines(
        self,
        senders: &SenderCounters,
        mut accept: impl FnMut(&'a str) -> Result<(), DropReason>,
    ) {
        // Counted here first, because a flood of bad lines must not take the counters' lock for each.
        let mut drops: Vec<(DropReason, u64)> = Vec::new();
        // Validating a block at once is several times faster than validating its lines.
        let text = std::str::from_utf8(self.bytes).ok();
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', self.bytes).chain([self.bytes.len()]) {
            let line = match text {
                Some(text) => Ok(&text[start..end]),
                None => std::str::from_utf8(&self.bytes[start..end]).map_err(|_| "malformed"),
            };
            start = end + 1;
            let accepted = line.map(str::trim_ascii).and_then(|line| match line {
                "" => Ok(()),
                line => accept(line),
            });
            if let Err(reason) = accepted {
                match drops.iter_mut().find(|(known, _)| *known == reason) {
                    Some((_, lines)) => *lines += 1,
                    None => drops.push((reason, 1)),
                }
            }
        }
        for (reason, lines) in drops {
            senders.count_dropped(self.sender, reason, lines);
        }
    }

    /// Counts all lines as dropped.
    pub fn drop_lines(self, senders: &SenderCounters, reason: DropReason) {
        self.parse_lines(senders, |_| Err(reason));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line that is rejected or is not UTF-8 is counted, and its neighbours are still parsed.
    #[test]
    fn bad_lines_affect_no_other() {
        let (senders, mut seen) = (SenderCounters::new("samples"), Vec::new());
        let block = LineBlock { sender: "web1", bytes: b"a 1\r\n\n\xff\nbad\n  b 2" };
        block.parse_lines(&senders, |line| {
            seen.push(line);
            if line == "bad" { Err("malformed") } else { Ok(()) }
        });
        assert_eq!(seen, ["a 1", "bad", "b 2"]);
        assert_eq!((&*senders.list()[0].sender, senders.totals().dropped["malformed"]), ("web1", 2));
    }
}
