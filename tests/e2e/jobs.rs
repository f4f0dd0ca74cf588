//! Workers, schedules, MapReduce and streams.

mod batch_jobs;
mod child_processes;
mod file_jobs;
mod mapreduce;
mod schedule;
mod site;
mod stream;
mod work;
