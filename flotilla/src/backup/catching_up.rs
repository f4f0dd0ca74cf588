//! Brings copies close to what is written meanwhile: piece by piece, side by side, until little remains of each.
//!
//! Must let no copy wait for long without a question, whatever the others take: its replica would end it, and it would begin anew.

use super::pace::{self, Pace};
use super::setback::Setback;
use futures_util::future::join_all;
use indicatif::ProgressBar;
use service_cli::Failure;
use std::time::Duration;
use tokio::time::Instant;

/// About how much is asked for at once: the replica's machine is held for less than a millisecond.
pub(super) const PIECE_BYTES: u32 = 128 << 10;

/// A copy has caught up once no more than this remains of it.
const LITTLE_BYTES: u64 = 256 << 10;

/// A copy that has not been asked for so long has its turn. Replicas end one after a minute, in which a question to another node
/// may be late as well.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// What is copied may be so many times what was there at first, and so much more.
const TIMES_MAX: u64 = 10;
const MORE_BYTES: u64 = 1 << 30;

/// A copy that comes in pieces.
pub(super) trait Piecewise {
    /// About how many bytes are to come.
    fn remaining(&self) -> u64;

    /// When it was asked for a piece last.
    fn asked(&self) -> Instant;

    /// Takes in the next piece, of about so many bytes but of one record at least, and says how many they were.
    async fn advance(&mut self, bytes_max: u32) -> Result<usize, Setback>;
}

fn is_far<C: Piecewise>(copy: &C) -> bool {
    copy.remaining() > LITTLE_BYTES
}

fn has_waited<C: Piecewise>(copy: &C) -> bool {
    copy.asked().elapsed() >= SILENCE_MAX
}

/// How far a backup has come.
pub(super) struct Way {
    bytes: u64,
    /// It may take so many.
    bytes_max: u64,
    pace: Pace,
    /// Whether the pace may be raised: nobody has said one.
    may_hurry: bool,
    pass: Pass,
    progress: ProgressBar,
}

/// As many bytes are copied as there were to copy when it began. Others have been written meanwhile.
#[derive(Default)]
struct Pass {
    found: u64,
    /// It is over when so many are copied in all.
    end: u64,
}

impl Way {
    pub(super) fn new(rate: Option<u64>, progress: ProgressBar) -> Self {
        let pace = Pace::new(rate.unwrap_or(pace::PER_SECOND));
        Self { bytes: 0, bytes_max: 0, pace, may_hurry: rate.is_none(), pass: Pass::default(), progress }
    }

    /// So many bytes are there to copy.
    fn begin(&mut self, total: u64) {
        self.bytes_max = self.bytes_max.max(TIMES_MAX * total + MORE_BYTES);
        self.pass = Pass { found: total, end: self.bytes + total };
        self.progress.set_length(self.progress.position() + total);
    }

    /// So many bytes are `left`. Where a pass leaves more than three quarters of what it found, the next ones are twice as fast:
    /// else the copy may reach its bound before its end.
    fn look_back(&mut self, left: u64) {
        if self.bytes < self.pass.end {
            return;
        }
        if self.may_hurry && left > self.pass.found / 4 * 3 {
            self.pace.double();
        }
        self.pass = Pass { found: left, end: self.bytes + left };
    }

    /// Has each of `copies` take in a piece of about so many bytes.
    async fn turn<'c, C: Piecewise + 'c>(
        &mut self,
        copies: impl Iterator<Item = &'c mut C>,
        bytes_max: u32,
    ) -> Result<(), Setback> {
        let pieces = join_all(copies.map(|copy| copy.advance(bytes_max))).await;
        let bytes = pieces.into_iter().sum::<Result<usize, Setback>>()? as u64;
        self.progress.inc(bytes);
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            let why =
                "keys are written faster than they are copied: a higher --rate, or a quieter hour, may help";
            return Err(Failure::Failed(why.to_owned()).into());
        }
        self.pace.charge(bytes);
        Ok(())
    }

    /// Asks for the copies that have waited for long, and for as little as can be.
    ///
    /// # Errors
    /// Where one of them does not answer.
    pub(super) async fn keep<C: Piecewise>(&mut self, copies: &mut [C]) -> Result<(), Setback> {
        self.turn(copies.iter_mut().filter(|copy| has_waited(*copy)), 1).await
    }

    /// Copies until little remains of each.
    ///
    /// # Errors
    /// Where a piece did not come, or the copy gets nowhere.
    pub(super) async fn catch_up<C: Piecewise>(&mut self, copies: &mut [C]) -> Result<(), Setback> {
        let left = |copies: &[C]| copies.iter().map(C::remaining).sum::<u64>();
        self.begin(left(copies));
        loop {
            // Those of which little remains wait for the others, so that they are not asked for every change.
            let all_near = !copies.iter().any(is_far);
            let turn = copies.iter_mut().filter(|copy| all_near || is_far(*copy) || has_waited(*copy));
            self.turn(turn, PIECE_BYTES).await?;
            while !self.pace.is_due_within(SILENCE_MAX).await {
                self.keep(copies).await?;
            }
            if !all_near {
                self.look_back(left(copies));
            } else if !copies.iter().any(is_far) {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A replica that ends its copy after a minute without a question, and is written to.
    struct Replica {
        remaining: u64,
        written_per_second: u64,
        asked: Instant,
    }

    impl Replica {
        fn new(remaining: u64, written_per_second: u64) -> Self {
            Self { remaining, written_per_second, asked: Instant::now() }
        }
    }

    impl Piecewise for Replica {
        fn remaining(&self) -> u64 {
            self.remaining
        }

        fn asked(&self) -> Instant {
            self.asked
        }

        async fn advance(&mut self, bytes_max: u32) -> Result<usize, Setback> {
            let silence = std::mem::replace(&mut self.asked, Instant::now()).elapsed();
            if silence >= Duration::from_secs(60) {
                return Err(Setback::Passing(format!("nobody has asked for {silence:?}")));
            }
            let written = (silence.as_secs_f64() * self.written_per_second as f64) as u64;
            let piece = (self.remaining + written).min(bytes_max.into());
            self.remaining = self.remaining + written - piece;
            Ok(piece as usize)
        }
    }

    async fn copy(rate: Option<u64>, mut replicas: Vec<Replica>) -> Result<(), Setback> {
        Way::new(rate, ProgressBar::hidden()).catch_up(&mut replicas).await
    }

    /// A copy comes to an end though keys are written faster than it goes at first, unless somebody has said how fast it may be.
    #[tokio::test(start_paused = true)]
    async fn a_copy_keeps_up() {
        let groups = |written| (0..32).map(|_| Replica::new(128 * MIB, written * MIB / 32)).collect();
        for written in [0, 8, 15, 16, 23, 28] {
            copy(None, groups(written)).await.unwrap_or_else(|why| panic!("{written}: {why:?}"));
        }
        copy(Some(32 * MIB), groups(24)).await.expect("it is fast enough");
        copy(Some(16 * MIB), groups(24)).await.expect_err("nobody lets it go faster");
    }

    /// A small group's copy outlasts that of a large one, which takes many minutes; and all of them do where the pace has each
    /// wait for longer than a replica does.
    #[tokio::test(start_paused = true)]
    async fn no_copy_is_forgotten() {
        let groups = vec![Replica::new(MIB, 100), Replica::new(8_192 * MIB, 100), Replica::new(0, 0)];
        copy(None, groups).await.expect("the small ones are not forgotten");
        let groups = (0..100).map(|_| Replica::new(MIB, 0)).collect();
        copy(Some(100 << 10), groups).await.expect("a round takes more than two minutes");
    }
}
