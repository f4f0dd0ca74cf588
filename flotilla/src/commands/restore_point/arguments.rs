//! The flags that say how often points are recorded, and what they hold.

use crate::commands::backup::schedule::parse_interval_ms;
use flotilla_backup::PointRetention;
use shardctrler::RestorePointSchedule;

#[derive(Debug, clap::Args)]
pub(super) struct PointPolicyArgs {
    /// The time between points: 10s, 1m, 1h
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_point_interval_ms)]
    pub(super) every: u64,
    /// How old points thin out [default: the folder's last rule; in a new folder, all:2h,1h:2d,1d:14d]
    #[arg(long, value_name = "RULE")]
    pub(super) keep: Option<PointRetention>,
    /// Leave out buckets, files, topics, logs and metrics
    #[arg(long)]
    pub(super) without_files: bool,
}

pub(super) fn parse_point_interval_ms(text: &str) -> Result<u64, String> {
    let ms = parse_interval_ms(text).ok().filter(|ms| RestorePointSchedule::INTERVAL_MS.contains(ms));
    ms.ok_or_else(|| "expected 1s to 1d, with its unit".to_owned())
}
