//! Decides whether blocking pops store receipts, and collects the nodes' delivery notices for the engine.

use crate::node::RedisNodeState;
use service_bus::{QueueLimits, SubscriberEvent, TopicFilter};
use service_host::{CustomSetting, Task, with_state};
use service_keyspace::delivery_topic;
use std::str::FromStr;
use std::sync::Arc;

pub(crate) const REDELIVERY: CustomSetting = CustomSetting::new::<RedeliveryMode>(
    "redelivery",
    "sentinel",
    "When an item of BLPOP, BRPOP or BLMPOP returns to its list if the reply is not sent: `always`, `never`, or `sentinel`
     for once a client has asked a cluster of several nodes for its Sentinel master. An item can then be delivered twice.",
);

/// The setting `redelivery`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RedeliveryMode {
    Always,
    Never,
    /// Applications that are written for Redis' failover expect that it can undo a pop. Others may rely on it never doing so.
    WithSentinel,
}

impl FromStr for RedeliveryMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "always" => Ok(Self::Always),
            "never" => Ok(Self::Never),
            "sentinel" => Ok(Self::WithSentinel),
            _ => Err(format!("must be always, never or sentinel, not {text:?}")),
        }
    }
}

impl RedisNodeState {
    /// Whether this node's blocking pops store receipts.
    pub(crate) fn redelivers(&self) -> bool {
        match self.redelivery {
            RedeliveryMode::Always => true,
            RedeliveryMode::Never => false,
            // A single node has no witness, so each crash would repeat its last deliveries.
            RedeliveryMode::WithSentinel => {
                self.sentinel.is_in_use() && self.host.client().cached_cluster().nodes.len() > 1
            }
        }
    }

    /// Runs on every node, whatever its own setting. A notice stays true, so the task survives pauses.
    pub(crate) fn delivery_notice_task(self: &Arc<Self>) -> Task {
        let run = with_state(self, async |node: Arc<Self>, _| {
            let notices = node.bus.listen(QueueLimits::default());
            notices.want(TopicFilter::Topic(delivery_topic())).await;
            while let Some(event) = notices.next().await {
                match event {
                    SubscriberEvent::Message(_, notice) => {
                        node.engine.record_delivery_notice(&notice.payload)
                    }
                    SubscriberEvent::Lost(count) => tracing::debug!(count, "delivery notices were lost"),
                }
            }
            Err("the subscription to delivery notices has ended".into())
        });
        Task::on_every_node("notices", run).survive_pauses()
    }
}
