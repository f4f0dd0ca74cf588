//! What `flotilla dev` prints once the cluster is ready: lines for a pipe, JSON, or an overview for a terminal.

use super::arguments::DevArgs;
use crate::server::config::Config;
use serde_json::{Map, json};
use service_cli::output::OutputFormat;
use service_cli::terminal::{format_columns, format_lines};
use service_host::{PartState, PartStatus};
use std::path::Path;

/// Two services with their addresses fit into 80 columns.
const CELLS_PER_ROW: usize = 4;

const SUGGESTED_COMMANDS: &str = "  flotilla status
  flotilla kv put greeting hello
  flotilla app create shop && flotilla app env shop
";

/// The facts about a ready cluster.
pub(super) struct DevClusterGreeting<'a> {
    pub(super) args: &'a DevArgs,
    pub(super) configs: &'a [Config],
    pub(super) data: &'a Path,
    /// Those of a ready node, whose only failed listeners are those that cannot ask for a token.
    pub(super) parts: &'a [PartStatus],
    /// The name or the path of the admin's profile.
    pub(super) profile: Option<&'a str>,
    /// Whether commands find the cluster without a flag.
    pub(super) is_default: bool,
}

impl DevClusterGreeting<'_> {
    pub(super) fn render(&self, is_terminal: bool) -> String {
        match self.args.output {
            OutputFormat::Json => self.render_json(),
            OutputFormat::Text => self.render_text(is_terminal),
        }
    }

    fn render_json(&self) -> String {
        let (first, is_secure) = (&self.configs[0], self.args.secure);
        let mut services = Map::new();
        for (name, addresses) in self.listeners(true) {
            services.entry(name).or_insert(addresses.into());
        }
        let addresses = json!({
            "nodes": Vec::from_iter(self.configs.iter().map(|config| config.http_listen.as_str())),
            "urls": self.urls(),
            "services": services,
            "data": self.data.to_string_lossy(),
            "profile": self.profile,
            "ca_file": is_secure.then(|| first.tls.authority.to_string_lossy()),
            "token_file": is_secure.then(|| first.access.first_token_file.to_string_lossy()),
        });
        format!("{addresses}\n")
    }

    /// Programs may parse the first line.
    fn render_text(&self, is_terminal: bool) -> String {
        let (urls, first) = (self.urls(), &self.configs[0]);
        let kept = if self.args.data.is_some() { "kept" } else { "removed at the end" };
        let mut text =
            format!("ready: {}  (data in {}, {kept}; Ctrl-C stops)\n", urls.join(" "), self.data.display());
        let open = self.listeners(true);
        if is_terminal && !open.is_empty() {
            let cells =
                open.iter().flat_map(|(name, addresses)| [format!("  {name}"), addresses[0].to_owned()]);
            let rows = Vec::from_iter(Vec::from_iter(cells).chunks(CELLS_PER_ROW).map(<[String]>::to_vec));
            let others =
                if urls.len() > 1 { " of node 1; the other nodes use the following ports" } else { "" };
            text += &format!("\nServices{others}:\n{}\n", format_columns(&rows));
        } else {
            text += &format_lines(
                open.iter().map(|(name, addresses)| format!("{name}: {}", addresses.join(" "))),
            );
        }
        let closed = Vec::from_iter(self.listeners(false).into_iter().map(|(name, _)| name)).join(",");
        if !closed.is_empty() {
            text += &format!(
                "ports that cannot ask for a token stay closed; to open them: --set access.public={closed}\n"
            );
        }
        let settings = &first.services.0;
        for name in self.args.only.iter().filter(|name| *name != "console" && settings[*name].doors.is_none())
        {
            text += &format!("{name}: {}/v1/{name}\n", urls[0]);
        }
        if let Some(profile) = self.profile {
            let (authority, token) = (first.tls.authority.display(), first.access.first_token_file.display());
            text +=
                &format!("profile: {profile}\ncertificate authority: {authority}\nadmin's token: {token}\n");
        }
        if settings["console"].is_enabled {
            text += &format!("open {}/ in a browser\n", urls[0]);
        }
        if is_terminal {
            text += &self.suggestions();
        }
        text
    }

    fn suggestions(&self) -> String {
        let selection = match self.profile {
            _ if self.is_default => String::new(),
            Some(profile) => format!("  export FLOTILLA_CLUSTER_PROFILE={profile}\n"),
            None => format!("  export FLOTILLA_NODES={}\n", self.configs[0].http_listen),
        };
        format!(
            "\nTry, in another terminal:\n{selection}{SUGGESTED_COMMANDS}\nOnly warnings follow; --log info shows more.\n"
        )
    }

    fn urls(&self) -> Vec<String> {
        let scheme = if self.args.secure { "https" } else { "http" };
        self.configs.iter().map(|config| format!("{scheme}://{}", config.http_listen)).collect()
    }

    /// The open or the closed listeners: each one's service, and its address on every node.
    fn listeners(&self, are_open: bool) -> Vec<(&str, Vec<&str>)> {
        let mut listeners = Vec::new();
        for (index, (name, address)) in self.configs[0].services.listen_addresses().enumerate() {
            let mut parts = self.parts.iter().filter(|part| part.listen.as_deref() == Some(address));
            if parts.any(|part| PartState::from_name(part.state) != Some(PartState::Failed)) == are_open {
                let addresses = self
                    .configs
                    .iter()
                    .filter_map(|config| Some(config.services.listen_addresses().nth(index)?.1));
                listeners.push((name, addresses.collect()));
            }
        }
        listeners
    }
}
