//! Cluster bootstrap: the initial nodes meet, and each gives the controller's group the same initial members. The
//! controller's leader decides the rest.
//!
//! Relies on the host, which lets no initial member vote until all have met. Runs at every start of an initial member that
//! has never seen the map. If the others know this node by another disk, its controller replica is recreated as a learner.

use proto::NodeId;
use raftstore::{FatalNodeError, Group, Host, RaftMemberAddresses};
use shardctrler::{ControllerHandle, ControllerMachine};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Contacts the other initial nodes and initializes the controller group's members, unless it has some. A failure is
/// fatal to the host, which stops the node.
pub(crate) async fn init_controller_members(
    host: Arc<Host>,
    controller: Arc<ControllerHandle>,
    group: Group<ControllerMachine>,
    members: BTreeMap<NodeId, RaftMemberAddresses>,
) {
    let formed = match host.form(&members).await {
        Ok(()) => group.bootstrap(&members).await,
        Err(fatal) => Err(fatal),
    };
    let formed = match formed {
        Err(FatalNodeError::Amnesia { node, by }) => {
            tracing::warn!(%node, %by, "the cluster knows this node by a disk that is lost: it joins anew");
            reopen_as_learner(&host, &controller, group).await
        }
        formed => formed,
    };
    match formed {
        Ok(()) => controller.formation_ended(),
        Err(fatal) => host.fail(fatal),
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
