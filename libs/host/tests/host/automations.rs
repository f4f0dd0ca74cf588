//! Paused automations, on a node whose map may lag behind the controller's.

use crate::network::Network;
use crate::rig::{StubService, context};
use futures_util::future::BoxFuture;
use service_host::{
    Automation, AutomationPause, Host, HostEnvironment, NodeAccessConfig, Parts, PauseReason, PauseStore,
    Service, Services, Settings, Task, with_state,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

const CALLS: Automation = Automation::new("calls", "madeup", "calls/");

/// Whether [`CALLS`] is paused.
#[derive(Default)]
struct LaggingStore {
    at_controller: AtomicBool,
    at_node: watch::Sender<bool>,
}

impl PauseStore for LaggingStore {
    fn list(&self) -> Option<Vec<AutomationPause>> {
        let is_paused = *self.at_node.borrow();
        Some(Vec::from_iter(is_paused.then(|| AutomationPause::new(CALLS.name, PauseReason::Restore))))
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        let mut changes = self.at_node.subscribe();
        Box::pin(async move { changes.changed().await.expect("the node has the store") })
    }

    fn refresh(&self, _: Instant) -> BoxFuture<'_, bool> {
        self.at_node.send_replace(self.at_controller.load(Relaxed));
        Box::pin(async { true })
    }

    fn change(
        &self,
        _: Vec<AutomationPause>,
        _: Vec<AutomationPause>,
        _: Instant,
    ) -> BoxFuture<'_, Result<(), proto::Error>> {
        unreachable!("the test sends no request")
    }
}

/// A task runs only while its automation is not paused, even on a node that starts with a map from before the pause.
#[tokio::test(start_paused = true)]
async fn a_paused_task_does_not_run() {
    let store = Arc::new(LaggingStore { at_controller: true.into(), ..LaggingStore::default() });
    let has_called = Arc::new(AtomicBool::new(false));
    let call = with_state(&has_called, async |has_called: Arc<AtomicBool>, _| {
        loop {
            has_called.store(true, Relaxed);
            sleep(Duration::from_millis(300)).await;
        }
    });
    let task = Task::on_every_node("call", call).for_automation(CALLS).survive_pauses();
    let service: Box<dyn Service> = Box::new(StubService(move |_: &Host| Parts::new().task(task.clone())));
    let context = context(1, Arc::new(Network::calm()), NodeAccessConfig::default()).await;
    let environment = HostEnvironment::default().with_pause_store(store.clone());
    let (services, _) = Services::assemble_with(environment, context, [(service, Settings::default())]);
    services.start().await;
    for is_paused in [true, false, true, false] {
        sleep(Duration::from_secs(1)).await;
        assert_eq!(has_called.swap(false, Relaxed), !is_paused);
        store.at_controller.store(!is_paused, Relaxed);
        store.at_node.send_replace(!is_paused);
    }
}
