//! The runbooks that `docs/repair/lost-quorum.md` lists. Each test destroys disks under load, runs a page's commands, and compares all data.

mod all_disks;
mod last_disk;
mod load;
mod lost_controller;
mod lost_group;
mod old_node;
mod restored_rules;
mod runbook;
