//! Services with listeners, which are disabled in test clusters until a test needs them.

use tests::{Cluster, eventually};

/// Restarts a node with `service` listening on `listen`, and waits for its listeners.
pub async fn open(cluster: &mut Cluster, id: u64, service: &str, listen: &str) {
    let node = cluster.node(id);
    node.kill().await;
    node.set(&format!("services.{service}.enabled=true"));
    node.set(&format!("services.{service}.listen={listen}"));
    node.start();
    node.ready().await;
    let node = cluster.nodes().iter().find(|node| node.id() == id).expect("the node that was started");
    eventually("the doors are open", || async {
        let services = node.get_json("/v1/services").await?;
        let listeners = services["parts"]
            .as_array()?
            .iter()
            .filter(|part| part["service"] == service && part["kind"] == "door");
        listeners
            .into_iter()
            .all(|listener| listener["state"] == "running" || listener["listen"].is_null())
            .then_some(())
    })
    .await;
}
