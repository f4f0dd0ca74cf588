//! Cluster bootstrap: the initial nodes meet, and each gives the controller's group the same initial members. The
//! controller's leader decides the rest.
//!
//! Relies on the host, which lets no initial member vote until all have met. Runs at every start of an initial member that
//! has never seen the map. If the others know this node by another disk, its controller replica is recreated as a learner.
//! Only the first disks hold the list of initial members, and all of them may be gone, so the map is asked as well.
//!
//! New disks form a cluster only while the [`ClusterFounder`] permits it. Until then they wait for a cluster that knows them.

use super::founding::ClusterFounder;
use proto::{ClusterMap, GroupId, Incarnation, NodeId, NodeState};
use raftstore::{FatalNodeError, Group, Host};
use shardctrler::{ControllerHandle, ControllerMachine};
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often a node on a new disk looks for callers.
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
pub(crate) async fn init_controller_members(founder: Arc<ClusterFounder>, group: Group<ControllerMachine>) {
    let ClusterFounder { host, controller, members, .. } = &*founder;
    let role = tokio::select! {
        biased;
        role = wait_for_role_in_map(host, controller) => role,
        role = meet_initial_members(&founder) => role,
        never = follow_claimants(&founder) => match never {},
    };
    let formed = match role {
        Ok(StartupRole::InitialMember) => group.bootstrap(members).await,
        Ok(StartupRole::Replacement) => {
            tracing::warn!(node = %host.node(), "the cluster knows this node by a disk that is lost: it joins anew");
            reopen_as_learner(host, controller, group).await
        }
        Err(fatal) => Err(fatal),
    };
    match formed {
        Ok(()) => controller.formation_ended(),
        Err(fatal) => host.fail(fatal),
    }
}

async fn meet_initial_members(founder: &ClusterFounder) -> Result<StartupRole, FatalNodeError> {
    let ClusterFounder { host, controller, members, .. } = founder;
    match host.form_if(members, || founder.may_settle()).await {
        Err(FatalNodeError::Amnesia { .. }) => return Ok(StartupRole::Replacement),
        formed => formed?,
    }
    let map = controller.map().borrow().clone();
    map.map_or(Ok(StartupRole::InitialMember), |map| role_in_map(&map, host.node(), host.incarnation()))
}

/// Fetches the map of any cluster that calls this node as its member.
async fn follow_claimants(founder: &ClusterFounder) -> Infallible {
    let mut is_logged = false;
    loop {
        sleep(CALLER_POLL_INTERVAL).await;
        if let Some(caller) = founder.find_claimant().await
            && !std::mem::replace(&mut is_logged, true)
        {
            tracing::warn!(
                node = %founder.host.node(),
                "{} at {} calls this node as a member of its cluster, so it joins that and founds none; to found a new one, \
                 stop that cluster's nodes, and start this one with a new directory",
                caller.node,
                caller.address
            );
        }
    }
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
