//! Workers, schedules, MapReduce and streams.

mod batch_jobs;
mod child_processes;
mod file_jobs;
mod job_cluster;
mod mapreduce;
mod schedule;
mod stream;
mod work;
