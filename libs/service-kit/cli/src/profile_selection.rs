//! Decides which profile a command uses.
//!
//! A profile never applies to nodes that it does not list, so its token stays in its cluster even if two clusters share an
//! authority. The current profile is only a default: it yields to every sign that the user means another cluster.

use crate::failure::Failure;
use crate::invocation::GlobalFlagsAndEnv;
use crate::profile::{ClusterProfile, NO_PROFILE, ProfileStore};
use crate::terminal::print_note;
use std::io::IsTerminal;

/// The profile for this invocation, if one applies.
pub(crate) fn select_profile(invocation: &GlobalFlagsAndEnv) -> Result<Option<ClusterProfile>, Failure> {
    let store = &invocation.profiles;
    let nodes = invocation.nodes_flag.as_deref().or(invocation.connection_var("FLOTILLA_NODES"));
    let named = invocation.named_profile();
    let mut selected = match named {
        Some(NO_PROFILE) => return Ok(None),
        Some(name) => Some(store.load(name)?),
        None if invocation.ca_file.is_some() || invocation.env_var("FLOTILLA_CA_FILE").is_some() => None,
        None => store.current()?.map(|name| store.load(&name)).transpose()?,
    };
    if let Some(profile) = &selected
        && let Some(node) = unlisted_node(profile, nodes)
    {
        if named.is_some() && !invocation.has_token() {
            return Err(Failure::Usage(format!(
                "{node} is not a node of the profile {}: run `flotilla profile refresh` if the node is new, or add \
                 --profile {NO_PROFILE}",
                profile.name
            )));
        }
        selected = None;
    }
    if let Some(application) = &invocation.application {
        selected = find_application_profile(store, selected, application, nodes)?;
        if selected.is_none() && nodes.is_none() && !invocation.has_token() {
            return Err(missing_application_profile(&format!("of {application}"), application));
        }
    }
    if let (Some(ClusterProfile { name, nodes: own, .. }), None, None) = (&selected, named, nodes) {
        // A profile of this machine is probably that of an application in the dev cluster.
        let is_local = own.iter().all(|node| node.starts_with("127.0.0.1:"));
        if !is_local && store.is_dev_running() {
            return Err(Failure::Usage(format!(
                "`flotilla dev` is running, but this command would use the profile {name}: choose with --profile {name} or \
                 --profile {NO_PROFILE}, or run `flotilla profile use {NO_PROFILE}`"
            )));
        }
        if std::io::stderr().is_terminal() {
            print_note(&format!("using the profile {name}"));
        }
    }
    Ok(selected)
}

/// The first of the comma-separated `nodes` that the profile does not list.
fn unlisted_node<'a>(profile: &ClusterProfile, nodes: Option<&'a str>) -> Option<&'a str> {
    let nodes = nodes?.split(',').map(|node| node.split_once("://").map_or(node, |(_, bare)| bare));
    let mut nodes = nodes.map(|node| node.trim().trim_end_matches('/'));
    nodes.find(|node| !node.is_empty() && !profile.nodes.iter().any(|own| own.eq_ignore_ascii_case(node)))
}

/// The application's profile in the cluster of `selected`. Without a selection, its only profile that lists `nodes`.
fn find_application_profile(
    store: &ProfileStore,
    selected: Option<ClusterProfile>,
    application: &str,
    nodes: Option<&str>,
) -> Result<Option<ClusterProfile>, Failure> {
    let suffix = format!(".{application}");
    if let Some(profile) = selected {
        if profile.application.as_deref() == Some(application) {
            return Ok(Some(profile));
        }
        let name = format!("{}{suffix}", profile.cluster());
        let own = store.find(&name)?.ok_or_else(|| missing_application_profile(&name, application))?;
        return match unlisted_node(&own, nodes) {
            Some(node) => Err(Failure::Usage(format!("{node} is not a node of the profile {}", own.name))),
            None => Ok(Some(own)),
        };
    }
    let mut found = Vec::new();
    for name in store.names()?.iter().filter(|name| name.ends_with(&suffix)) {
        found.extend(store.find(name)?.filter(|profile| unlisted_node(profile, nodes).is_none()));
    }
    if let [one, other, ..] = &found[..] {
        let names = format!("{} and {}", one.name, other.name);
        return Err(Failure::Usage(format!(
            "{application} has the profiles {names}: choose one with --profile"
        )));
    }
    Ok(found.pop())
}

fn missing_application_profile(name: &str, application: &str) -> Failure {
    Failure::Missing(format!(
        "there is no profile {name} in this user's `flotilla profile list`: copy it from the admin's machine; if it is lost, \
         `flotilla app rotate {application} --keep 1h` writes a new one"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store_in(home: &tempfile::TempDir) -> ProfileStore {
        let store = ProfileStore::locate(Some(home.path().into()), None);
        for (name, node) in [("live", "a:1"), ("live.shop", "a:1"), ("test", "b:1"), ("test.shop", "b:1")] {
            store.save(&ClusterProfile::new(name, vec![node.into()])).unwrap();
        }
        store.set_current("live").unwrap();
        store
    }

    /// The selected name, `-` for none, or the error.
    fn select(store: &ProfileStore, line: &str) -> String {
        let mut invocation = GlobalFlagsAndEnv { profiles: store.clone(), ..GlobalFlagsAndEnv::default() };
        for (name, value) in line.split(' ').filter_map(|word| word.split_once('=')) {
            match name {
                "--profile" => invocation.profile = Some(value.into()),
                "--nodes" => invocation.nodes_flag = Some(value.into()),
                "--app" => invocation.application = Some(value.into()),
                _ => invocation.environment.push((format!("FLOTILLA_{name}"), value.into())),
            }
        }
        match select_profile(&invocation) {
            Ok(profile) => profile.map_or("-".into(), |profile| profile.name),
            Err(failure) => failure.to_string(),
        }
    }

    /// Flags override variables, which override the current profile. No profile applies to another cluster's node.
    #[test]
    fn profiles_apply_only_to_their_nodes() {
        let home = tempfile::tempdir().unwrap();
        let store = store_in(&home);
        for (line, expected) in [
            ("", "live"),
            ("TOKEN=fl_a_0 --nodes=https://a:1/", "live"),
            ("CLUSTER_PROFILE=test", "test"),
            ("CLUSTER_PROFILE=live NODES=a:1 --profile=test", "test"),
            ("CLUSTER_PROFILE=none --app=shop", "-"),
            ("--nodes=a:1,b:1", "-"),
            ("NODES=a:2", "-"),
            ("CA_FILE=other.pem", "-"),
            ("CLUSTER_PROFILE=live NODES=b:1 TOKEN=fl_a_0", "-"),
            ("--app=shop", "live.shop"),
            ("NODES=b:1 --app=shop", "test.shop"),
            ("NODES=c:1 --app=shop", "-"),
        ] {
            assert_eq!(select(&store, line), expected, "{line}");
        }
        assert!(select(&store, "--profile=live --nodes=b:1").starts_with("b:1 is not a node"));
        assert!(select(&store, "--app=blog").starts_with("there is no profile live.blog"));
        store.set_current(NO_PROFILE).unwrap();
        assert!(select(&store, "--app=shop").contains("live.shop and test.shop"));
        assert!(select(&store, "--app=blog").starts_with("there is no profile of blog"));
    }

    /// While `flotilla dev` runs, a command reaches another cluster only if it names it.
    #[test]
    fn dev_suspends_the_current_profile() {
        let home = tempfile::tempdir().unwrap();
        let store = store_in(&home);
        let _dev = store.lock_for_dev().unwrap();
        assert!(select(&store, "").contains("`flotilla dev` is running"));
        assert_eq!(select(&store, "--profile=live"), "live");
        store.save(&ClusterProfile::new("dev.blog", vec!["127.0.0.1:7101".into()])).unwrap();
        store.set_current(NO_PROFILE).unwrap();
        assert_eq!(select(&store, "--app=blog"), "dev.blog");
    }
}
