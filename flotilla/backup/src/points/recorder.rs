//! Records restore points: keeps the groups' copies open, and stores their changes at each interval.
//!
//! ```text
//!   list the folder ─▶ hold collection ─▶ fetch changes ─▶ pause writes ─▶ write ─▶ commit ─▶ empty the spools ─▶ wake compaction
//! ```
//!
//! Between points it fetches nothing, so a key that changes a thousand times is copied about once. This file decides when to try;
//! `attempt` makes one try, and `writer` turns its snapshot into files.

mod attempt;
mod inventory;
mod lost_chunks;
#[cfg(test)]
mod node_tests;
pub(crate) mod options;
#[cfg(test)]
mod tests;
mod throttle;
mod writer;

use super::compactor::BackgroundCompactor;
use crate::automation::pauses::may_prune_backups;
use crate::cluster::connector::Context;
use crate::error::Result;
use attempt::PointRecorder;
use futures_util::future::LocalBoxFuture;
use options::{RecordedPoint, RecorderEvent, RecorderOptions};
use proto::ErrorClass;
use std::time::Duration;
use throttle::FailedCopyThrottle;
use tokio::time::{Instant, sleep, timeout};

/// The wait after a failure. It doubles up to the interval.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);

/// After failures for this long, the copies are released. That frees the nodes' memory and the spools.
const OUTAGE_MAX: Duration = Duration::from_secs(600);

/// How long to wait for the controller to say whether pruning is paused.
const PRUNING_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// After this many attempts in a row with refused credentials, the recorder ends. It reads them only at its start, so its
/// supervisor must start it again.
const REFUSALS_MAX: u32 = 3;

/// How long to wait for a node to say whether it accepts the token. A refusal is quick, and an outage is none.
const TOKEN_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Records points until their count is reached, or the future is dropped.
///
/// # Errors
/// If the first point fails, or the store or the cluster keeps refusing the credentials. Other failures are events.
pub fn record_points<'a>(
    context: &'a Context,
    options: &'a RecorderOptions,
    mut on_event: impl FnMut(RecorderEvent) + 'a,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let mut recorder = PointRecorder::open(context, options).await?;
        let recorded = record_at_intervals(&mut recorder, &mut on_event).await;
        recorder.release_copies().await;
        if let Some(compactor) = recorded? {
            compactor.finish().await;
        }
        Ok(())
    })
}

async fn record_at_intervals(
    recorder: &mut PointRecorder<'_>,
    on_event: &mut dyn FnMut(RecorderEvent),
) -> Result<Option<BackgroundCompactor>> {
    let (context, options) = (recorder.context, recorder.options);
    let (mut compactor, mut count, mut delay) = (None::<BackgroundCompactor>, 0_u64, Duration::ZERO);
    let (mut retry_delay, mut failing_since) = (FIRST_RETRY_DELAY, None::<Instant>);
    let (mut throttle, mut has_warned_of_key) = (FailedCopyThrottle::default(), false);
    let mut refusals = 0;
    while options.count.is_none_or(|wanted| count < wanted) {
        sleep(delay).await;
        let attempt = attempt_point(recorder, &mut throttle).await;
        // Pruning may have been paused for a restore, which fails every point; and a full disk needs the removals.
        if let Some(compactor) = compactor.as_ref().filter(|_| !matches!(attempt, Ok(Ok(_)))) {
            compactor.wake(may_prune(context).await, recorder.client.clone());
        }
        let is_refused = matches!(attempt, Ok(Err(_))) && are_credentials_refused(recorder).await;
        refusals = if is_refused { refusals + 1 } else { 0 };
        match attempt {
            Ok(Ok(point)) => {
                let (duration, ended_at) = (point.duration, Instant::now());
                if point.backup.manifest.lacks_signing_key()
                    && !std::mem::replace(&mut has_warned_of_key, true)
                {
                    context.observer.warn(options::NO_RECOVERY_KEY_WARNING);
                }
                on_event(RecorderEvent::Recorded(Box::new(point)));
                let running = compactor.take().map_or_else(
                    || BackgroundCompactor::start(&recorder.folder, options.node_disk.clone()),
                    Ok,
                )?;
                compactor.insert(running).wake(may_prune(context).await, recorder.client.clone());
                // Without a gap between slow points, the nodes could never collect chunks.
                let gap = options.interval.min(duration / 4);
                delay = options.interval.saturating_sub(duration + ended_at.elapsed()).max(gap);
                (count, retry_delay, failing_since) = (count + 1, FIRST_RETRY_DELAY, None);
            }
            Ok(Err(error)) | Err(error) if count == 0 => return Err(error),
            Ok(Err(error)) if refusals >= REFUSALS_MAX => {
                return Err(error.into_unfinished(
                    "recording has stopped, because its credentials are refused: ",
                    "; start it again with valid ones",
                ));
            }
            Ok(Err(error)) => {
                on_event(RecorderEvent::Failed(error));
                if failing_since.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_MAX {
                    recorder.release_copies().await;
                }
                delay = retry_delay.min(options.interval);
                retry_delay = delay.saturating_mul(2);
            }
            Err(shortage) => {
                on_event(RecorderEvent::Failed(shortage));
                delay = options.interval;
                recorder.release_copies().await;
            }
        }
    }
    Ok(compactor)
}

/// The outer error is a shortage on the node's disk, which has interrupted the attempt.
async fn attempt_point(
    recorder: &mut PointRecorder<'_>,
    throttle: &mut FailedCopyThrottle,
) -> Result<Result<RecordedPoint>> {
    if let Some(refusal) = throttle.refusal() {
        return Ok(Err(refusal));
    }
    let options = recorder.options;
    let attempt = options.run_while_room(Box::pin(async { Ok(recorder.record_point().await) })).await;
    match (&attempt, recorder.copy_began_at.take()) {
        (Ok(Ok(_)), _) => *throttle = FailedCopyThrottle::default(),
        (Ok(Err(error)) | Err(error), Some(began_at)) => throttle.record_failure(began_at.elapsed(), error),
        (_, None) => {}
    }
    attempt
}

/// Whether the store refused its keys in the last attempt, or the cluster refuses the token.
async fn are_credentials_refused(recorder: &PointRecorder<'_>) -> bool {
    if recorder.options.folder.bucket.as_ref().is_some_and(|bucket| bucket.were_credentials_refused()) {
        return true;
    }
    let Some(client) = &recorder.client else { return false };
    let answer = timeout(TOKEN_CHECK_TIMEOUT, client.get_from_any_node("/v1/status")).await;
    matches!(answer, Ok(Err(error)) if error.class() == ErrorClass::Unauthenticated)
}

/// Points go on without a controller, but none is removed then.
async fn may_prune(context: &Context) -> bool {
    let why = match timeout(PRUNING_CHECK_TIMEOUT, may_prune_backups(context)).await {
        Ok(Ok(may_prune)) => return may_prune,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer in time".to_owned(),
    };
    context.observer.warn(&format!("old restore points stay, because pruning may be paused: {why}"));
    false
}
