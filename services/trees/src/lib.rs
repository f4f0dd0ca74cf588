//! Reads [trees](client::tree) and their history through HTTP and the console, and lists, configures, rewinds and deletes them.

mod command;
mod etcd_users;
mod json;
mod listing;
mod page;
mod rewind;
mod routes;

use service_cli::{CliCommand, CommandHelpGroup};
use service_host::{ConsolePage, Host, NavGroup, Parts, Service};

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    Trees
}

struct Trees;

impl Service for Trees {
    fn name(&self) -> &'static str {
        "trees"
    }

    fn description(&self) -> &'static str {
        "Reads and manages trees, the versioned keyspaces of the etcd and ZooKeeper endpoints, under /v1/trees."
    }

    fn commands(&self) -> Vec<CliCommand> {
        vec![CliCommand::new(
            "tree",
            CommandHelpGroup::Keys,
            "List, configure and delete versioned keyspaces",
            command::run,
        )]
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn parts(&self, _host: &Host) -> Parts {
        Parts::new().routes(routes::routes()).page(
            ConsolePage::new("Trees", page::render)
                .in_group(NavGroup::Data)
                .count_scans(routes::MEMORY_ACCOUNT),
        )
    }
}
