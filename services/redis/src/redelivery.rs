//! Decides whether blocking pops store receipts, and collects the nodes' delivery notices for the engine.

use crate::node::RedisNodeState;
use crate::redelivery_mode::RedeliveryMode;
use service_bus_engine::{QueueLimits, SubscriberEvent, TopicFilter};
use service_host::{Task, with_state};
use service_keyspace::delivery_topic;
use std::sync::Arc;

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
