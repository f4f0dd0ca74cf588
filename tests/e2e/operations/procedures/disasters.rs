//! The runbooks of `docs/repair/lost-quorum.md`. Each test destroys disks under load, runs the page's commands, and compares all data.

mod all_disks;
mod last_disk;
mod load;
mod lost_controller;
mod lost_group;
mod old_node;
mod restored_rules;
mod runbook;
