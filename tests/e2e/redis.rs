//! The Redis endpoint.

mod redis_event_loop;
mod redis_events;
mod redis_eviction;
mod redis_faults;
mod redis_histories;
mod redis_isolation;
mod redis_large_data;
mod redis_limits;
mod redis_outages;
mod redis_ranges;
mod redis_redelivery;
mod redis_scripts;
mod redis_server_commands;
mod redis_slow_log;
mod redis_transactions;
mod redis_typed_writes;
mod redis_upgrade;
