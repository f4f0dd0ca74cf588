//! Cluster bootstrap: the initial nodes meet, and each gives the controller's group the same initial members. The
//! controller's leader decides the rest.
//!
//! Relies on the host, which lets no initial member vote until all have met. Runs at every start of an initial member that
//! has never seen the map. If the others know this node by another disk, its controller replica is recreated as a learner.
//! Only the first disks hold the list of initial members, and all of them may be gone, so the map is asked as well.
//!
//! `members` need not name any node that still has its disk: the cluster may have grown since. Its nodes keep calling a missing
//! member, so a founder listens for them first. Must never found a cluster while another calls this node its member.

use super::member_list::knows_no_cluster;
use common::task::join_all;
use proto::{ClusterMap, GroupId, Incarnation, NodeId, NodeState};
use raftstore::{FatalNodeError, Group, Host, PeerCaller, RaftMemberAddresses};
use shardctrler::{ControllerHandle, ControllerMachine, fetch_attributed_map};
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often a founder looks for callers.
const CALLER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a node with `members` is to its cluster.
#[derive(Debug)]
enum StartupRole {
    /// Its disk is one of the first.
    InitialMember,
    /// The cluster knows its id from another disk.
    Replacement,
}

/// Contacts the other initial nodes and initializes the controller group's members, unless it has some. A failure is
/// fatal to the host, which stops the node.
pub(crate) async fn init_controller_members(
    host: Arc<Host>,
    controller: Arc<ControllerHandle>,
    group: Group<ControllerMachine>,
    members: BTreeMap<NodeId, RaftMemberAddresses>,
    founding_wait: Duration,
) {
    let role = tokio::select! {
        biased;
        role = wait_for_role_in_map(&host, &controller) => role,
        role = meet_initial_members(&host, &controller, &members, founding_wait) => role,
    };
    let formed = match role {
        Ok(StartupRole::InitialMember) => group.bootstrap(&members).await,
        Ok(StartupRole::Replacement) => {
            tracing::warn!(node = %host.node(), "the cluster knows this node by a disk that is lost: it joins anew");
            reopen_as_learner(&host, &controller, group).await
        }
        Err(fatal) => Err(fatal),
    };
    match formed {
        Ok(()) => controller.formation_ended(),
        Err(fatal) => host.fail(fatal),
    }
}

async fn meet_initial_members(
    host: &Host,
    controller: &ControllerHandle,
    members: &BTreeMap<NodeId, RaftMemberAddresses>,
    founding_wait: Duration,
) -> Result<StartupRole, FatalNodeError> {
    if host.cluster_id().is_none() {
        wait_until_unclaimed(host, controller, members, founding_wait).await;
    }
    match host.form_if(members, || is_new_cluster(host, controller, members)).await {
        Err(FatalNodeError::Amnesia { .. }) => return Ok(StartupRole::Replacement),
        formed => formed?,
    }
    let map = controller.map().borrow().clone();
    map.map_or(Ok(StartupRole::InitialMember), |map| role_in_map(&map, host.node(), host.incarnation()))
}

/// Whether every other member says that it knows no cluster. Older builds answer the formation request even if they have joined one.
async fn is_new_cluster(
    host: &Host,
    controller: &ControllerHandle,
    members: &BTreeMap<NodeId, RaftMemberAddresses>,
) -> bool {
    wait_until_unclaimed(host, controller, members, Duration::ZERO).await;
    let others = members.iter().filter(|(node, _)| **node != host.node());
    let answers = join_all(others.map(|(node, address)| knows_no_cluster(host, *node, &address.peer))).await;
    !answers.contains(&false)
}

/// Resolves after `wait`, unless a cluster calls this node. It counts rounds, so time in which the process stood still is no silence.
async fn wait_until_unclaimed(
    host: &Host,
    controller: &ControllerHandle,
    members: &BTreeMap<NodeId, RaftMemberAddresses>,
    mut wait: Duration,
) {
    let mut is_logged = false;
    loop {
        match find_claimant(host, controller, members).await {
            None if wait.is_zero() => return,
            None => wait = wait.saturating_sub(CALLER_POLL_INTERVAL),
            Some(_) if is_logged => {}
            Some(caller) => {
                is_logged = true;
                tracing::warn!(
                    node = %host.node(),
                    "{} at {} calls this node as a member of its cluster, so it joins that and founds none; to found a new one, \
                     stop that cluster's nodes, and start this one with a new directory",
                    caller.node,
                    caller.address
                );
            }
        }
        sleep(CALLER_POLL_INTERVAL).await;
    }
}

/// A caller outside `members` whose cluster has formed without this disk. Its map, if it sends one, decides this node's role.
async fn find_claimant(
    host: &Host,
    controller: &ControllerHandle,
    members: &BTreeMap<NodeId, RaftMemberAddresses>,
) -> Option<PeerCaller> {
    let mut unreached = None;
    let callers = host.callers().borrow().clone();
    for caller in callers {
        if members.get(&caller.node).is_some_and(|member| member.peer == caller.address) {
            continue;
        }
        let fetched = fetch_attributed_map(host, &caller.address).await;
        match fetched {
            Ok(map) => {
                controller.learn_attributed(map);
                return (!controller.is_member_of_cluster()).then_some(caller);
            }
            Err(_) if caller.cluster.is_some() => unreached = Some(caller),
            Err(_) => {}
        }
    }
    unreached.filter(|_| !controller.is_member_of_cluster())
}

/// Resolves once a map shows that this disk is not one of the first.
async fn wait_for_role_in_map(
    host: &Host,
    controller: &ControllerHandle,
) -> Result<StartupRole, FatalNodeError> {
    let mut maps = controller.map();
    loop {
        let map = maps.borrow_and_update().clone();
        match map.map(|map| role_in_map(&map, host.node(), host.incarnation())) {
            // An initial member needs the list of the others.
            None | Some(Ok(StartupRole::InitialMember)) => {}
            Some(role) => return role,
        }
        if maps.changed().await.is_err() {
            return pending().await;
        }
    }
}

/// Whether the disk of `host` is one of those that founded the cluster of `map`.
pub(super) fn is_founder(map: &ClusterMap, host: &Host) -> bool {
    matches!(role_in_map(map, host.node(), host.incarnation()), Ok(StartupRole::InitialMember))
}

fn role_in_map(map: &ClusterMap, node: NodeId, disk: Incarnation) -> Result<StartupRole, FatalNodeError> {
    let listed = map.nodes.iter().find(|view| view.node == node).map(|view| view.spec.incarnation);
    // The controller's members do not change before the map has its group.
    let controller = map.groups.iter().find(|view| view.group == GroupId::CONTROLLER);
    let first = controller.map_or(listed, |view| view.first.get(&node).copied());
    match (first, listed) {
        (Some(first), _) if first == disk => Ok(StartupRole::InitialMember),
        (Some(_), _) | (_, Some(_)) => Ok(StartupRole::Replacement),
        (None, None) => {
            let seed = map.nodes.iter().min_by_key(|view| view.state == NodeState::Dead);
            Err(FatalNodeError::Config(format!(
                "members: the others have formed the cluster without {node}, and only a new cluster is made of members; to add \
                 {node} to it, start it with --join {} in place of members",
                seed.map_or("ADDRESS", |view| &view.spec.peer)
            )))
        }
    }
}

/// Reopens the replica as a learner: its votes and log were lost with the disk, so it is no longer an initial member. It has
/// sent nothing yet.
async fn reopen_as_learner(
    host: &Host,
    controller: &ControllerHandle,
    group: Group<ControllerMachine>,
) -> Result<(), FatalNodeError> {
    controller.set_group(None);
    host.drop_group(group.id()).await?;
    controller.set_group(Some(host.open_learner(group.id(), ControllerMachine::new).await?));
    Ok(())
}
