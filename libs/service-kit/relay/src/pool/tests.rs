//! The pool against three simulated nodes, in simulated time. A node answers each byte with its id.

use super::*;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, DuplexStream, duplex};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq)]
enum SimulatedNodeCondition {
    Ready,
    Unready,
    Slow,
    Silent,
    Killed,
}
use SimulatedNodeCondition::{Killed, Ready, Silent, Slow, Unready};

#[derive(Clone)]
struct SimulatedNodes(watch::Sender<[SimulatedNodeCondition; 3]>);

impl SimulatedNodes {
    /// Waits as long as the node takes to react.
    async fn reach(&self, node: u64) -> SimulatedNodeCondition {
        let node = node as usize;
        let condition = self.0.subscribe().wait_for(|all| all[node] != Silent).await.unwrap()[node];
        if condition == Slow {
            sleep(SECOND * 3 / 2).await;
        }
        condition
    }
}

impl NodeDialer for SimulatedNodes {
    fn connect<'a>(&'a self, to: &'a ServiceAddress) -> BoxFuture<'a, io::Result<Box<dyn ProxiedStream>>> {
        let (nodes, node) = (self.clone(), to.node);
        Box::pin(async move {
            if nodes.reach(node).await == Killed {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (near, mut far) = duplex(64);
            common::task::spawn(async move {
                while far.read_u8().await.is_ok() && nodes.reach(node).await != Killed {
                    drop(far.write_u8(node as u8).await);
                }
            });
            Ok(Box::new(near) as Box<dyn ProxiedStream>)
        })
    }

    fn probe<'a>(&'a self, http: &'a ServiceAddress) -> BoxFuture<'a, Option<bool>> {
        Box::pin(async move {
            let condition = self.reach(http.node).await;
            (condition != Killed).then_some(condition != Unready)
        })
    }
}

fn addresses() -> [ServiceAddress; 3] {
    [0, 1, 2].map(|node| ServiceAddress {
        kind: EndpointKind::Http,
        node,
        address: format!("n{node}:1"),
        uses_tls: false,
    })
}

async fn start(
    conditions: [SimulatedNodeCondition; 3],
) -> (watch::Sender<[SimulatedNodeCondition; 3]>, Arc<RelayNodePool>) {
    let nodes = watch::Sender::new(conditions);
    let pool = Arc::new(RelayNodePool::new(Arc::new(SimulatedNodes(nodes.clone())), 0));
    pool.update(&addresses(), &[]);
    common::task::spawn(pool.clone().monitor());
    sleep(SECOND / 10).await;
    (nodes, pool)
}

fn open(pool: &Arc<RelayNodePool>, node: Option<u64>) -> DuplexStream {
    let (pool, (client, mut accepted)) = (pool.clone(), duplex(64));
    let target = RelayTarget { kind: EndpointKind::Http, node };
    common::task::spawn(async move { drop(pool.relay(target, &[], &mut accepted).await) });
    client
}

/// The node that answers; `None` if the connection closes.
async fn ask(client: &mut DuplexStream) -> Option<u8> {
    client.write_u8(0).await.ok()?;
    timeout(SECOND * 10, client.read_u8()).await.expect("an answer or the end").ok()
}

/// A request to a silent node ends within 2.5 s and is not repeated, for one node after another.
#[tokio::test(start_paused = true)]
async fn a_silent_node_loses_its_connections() {
    let (nodes, pool) = start([Ready; 3]).await;
    for _ in 0..6 {
        let mut client = open(&pool, None);
        let (node, began) = (ask(&mut client).await.unwrap(), Instant::now());
        nodes.send_modify(|all| all[usize::from(node)] = Silent);
        assert_eq!(ask(&mut client).await, None);
        assert_ne!(ask(&mut open(&pool, None)).await.unwrap(), node);
        assert!(began.elapsed() <= SECOND * 5 / 2);
        nodes.send_replace([Ready; 3]);
    }
}

/// Connections outlast slow and unready nodes, the silence of all nodes, and a pause of the relay.
#[tokio::test(start_paused = true)]
async fn doubt_closes_no_connection() {
    let (nodes, pool) = start([Ready; 3]).await;
    let mut client = open(&pool, None);
    assert_eq!(ask(&mut client).await, Some(0));
    for conditions in [[Slow; 3], [Slow, Ready, Ready], [Unready, Ready, Ready], [Silent; 3]] {
        nodes.send_replace(conditions);
        sleep(SECOND * 60).await;
        nodes.send_replace([Ready; 3]);
        sleep(SECOND * 2).await;
        assert_eq!(ask(&mut client).await, Some(0));
    }
    nodes.send_replace([Silent, Ready, Ready]);
    sleep(SECOND / 2).await;
    tokio::time::advance(SECOND * 20).await;
    sleep(SECOND / 2).await;
    nodes.send_replace([Ready; 3]);
    assert_eq!(ask(&mut client).await, Some(0));
}

/// New connections go to a ready node without delay, else to any that accepts, and wait a while for one.
#[tokio::test(start_paused = true)]
async fn new_connections_take_the_best_node() {
    let (nodes, pool) = start([Silent, Unready, Ready]).await;
    let began = Instant::now();
    for _ in 0..3 {
        assert_eq!((ask(&mut open(&pool, None)).await, began.elapsed()), (Some(2), Duration::ZERO));
    }
    nodes.send_replace([Killed; 3]);
    assert_eq!(ask(&mut open(&pool, None)).await, None);
    let mut waiting = open(&pool, None);
    sleep(SECOND * 2).await;
    nodes.send_replace([Killed, Unready, Killed]);
    assert_eq!(ask(&mut waiting).await, Some(1));
}

/// A broker's port leads to another node for just as long as the broker is down.
#[tokio::test(start_paused = true)]
async fn a_stand_in_gives_way() {
    for fault in [Killed, Silent] {
        let (nodes, pool) = start([fault, Ready, Ready]).await;
        let mut client = open(&pool, Some(0));
        sleep(SECOND * 60).await;
        assert_eq!(ask(&mut client).await, Some(1));
        nodes.send_replace([Unready, Ready, Ready]);
        sleep(SECOND).await;
        assert_eq!(ask(&mut client).await, None);
        assert_eq!(ask(&mut open(&pool, Some(0))).await, Some(0));
    }
}

/// A node that a list only lacks keeps its connections; one that has left loses them, and may join again.
#[tokio::test(start_paused = true)]
async fn membership_is_followed() {
    let (_nodes, pool) = start([Ready; 3]).await;
    let mut client = open(&pool, Some(0));
    pool.update(&addresses()[1..], &[0]);
    assert_eq!(ask(&mut client).await, Some(0));
    pool.update(&addresses()[1..], &[]);
    assert_eq!(ask(&mut client).await, None);
    pool.update(&addresses(), &[]);
    assert_eq!(ask(&mut open(&pool, Some(0))).await, Some(0));
}
