//! Central logs and metrics.

mod alerts;
mod central_logs;
mod metrics_ingestion;
mod syslog;
mod telemetry_backup;
mod telemetry_faults;
