//! Three simulated nodes that each run a storage engine above their chunks: the partitioned log, or a store of lines or series.

use crate::{SimulatedCluster, Victims};
use chunks::Chunks;
use client::Client;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::sleep;

pub const NODES: [u64; 3] = [1, 2, 3];

/// One process's handle to a storage engine.
pub trait Engine: Clone {
    type Config;

    fn open(client: &Client, chunks: Chunks, seed: u64) -> Self;

    fn set_config(&self, _: &Self::Config) {}

    /// Runs maintenance as the leader of all shards, so that all nodes that do this compete.
    fn spawn_maintenance(self) -> AbortHandle;
}

pub struct EngineNodes<E: Engine> {
    pub cluster: SimulatedCluster,
    config: RefCell<E::Config>,
    engines: RefCell<BTreeMap<u64, E>>,
    maintenance: RefCell<BTreeMap<u64, AbortHandle>>,
    /// Whether clients should finish what they have begun, and end.
    pub is_stopping: Cell<bool>,
}

impl<E: Engine> EngineNodes<E> {
    /// The nodes run no maintenance until they are told to.
    pub fn on(cluster: SimulatedCluster, config: E::Config) -> Self {
        cluster.delay_reads();
        let (engines, maintenance, is_stopping) = Default::default();
        let nodes = Self { cluster, config: config.into(), engines, maintenance, is_stopping };
        NODES.into_iter().for_each(|node| nodes.open(node));
        nodes
    }

    /// Gives a node an engine that remembers nothing.
    pub fn open(&self, node: u64) {
        let seed = self.cluster.below(usize::MAX) as u64;
        let engine = E::open(&self.cluster.client(node), self.cluster.chunks(node), seed);
        engine.set_config(&self.config.borrow());
        self.engines.borrow_mut().insert(node, engine);
        if self.maintenance.borrow().contains_key(&node) {
            self.start_maintenance(node);
        }
    }

    pub fn engine(&self, node: u64) -> E {
        self.engines.borrow()[&node].clone()
    }

    pub fn configure(&self, change: impl FnOnce(&mut E::Config)) {
        change(&mut self.config.borrow_mut());
        self.engines.borrow().values().for_each(|engine| engine.set_config(&self.config.borrow()));
    }

    pub fn start_maintenance(&self, node: u64) {
        let task = self.engine(node).spawn_maintenance();
        self.maintenance.borrow_mut().insert(node, task).inspect(|previous| previous.abort());
    }

    pub fn stop_maintenance(&self) {
        self.maintenance.take().values().for_each(AbortHandle::abort);
    }

    pub fn restart_killed(&self) {
        let killed = Vec::from_iter(NODES.into_iter().filter(|node| !self.cluster.is_alive(*node)));
        self.cluster.restart_killed();
        killed.into_iter().for_each(|node| self.open(node));
    }

    /// Injects a random fault, and ends it within 1.5 s. Pauses and the loss of replies outlast that.
    pub async fn inject_fault(&self) {
        let cluster = &self.cluster;
        cluster.lose_replies(*self.choose(&[0, 5, 30]));
        match cluster.below(8) {
            0 => cluster.kill_after_steps(cluster.below(50) as u64, Victims::All),
            1..4 => cluster.kill_after_steps(cluster.below(50) as u64, Victims::Actor),
            4 => cluster.pause(self.any_node(), Duration::from_secs(*self.choose(&[1, 3, 20]))),
            5 => cluster.isolate(&[self.any_node()]),
            _ => {}
        }
        self.sleep_below(1_500).await;
        cluster.cancel_kill();
        cluster.isolate(&[]);
        self.restart_killed();
    }

    pub fn any_node(&self) -> u64 {
        *self.choose(&NODES)
    }

    pub fn choose<'a, T>(&self, choices: &'a [T]) -> &'a T {
        &choices[self.cluster.below(choices.len())]
    }

    pub fn one_in(&self, count: usize) -> bool {
        self.cluster.below(count) == 0
    }

    pub async fn sleep_below(&self, ms: usize) {
        sleep(Duration::from_millis(self.cluster.below(ms) as u64)).await;
    }
}
