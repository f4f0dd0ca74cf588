//! Clients that work in the background while a test changes the cluster.

use super::until;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub struct BackgroundLoad {
    completed: Arc<AtomicUsize>,
    is_stopped: Arc<AtomicBool>,
    clients: Vec<JoinHandle<usize>>,
}

impl BackgroundLoad {
    /// Each of `clients` repeats `step`, which gets `context`, the client's number and the step's, both from 0.
    pub fn start<C, F>(context: C, clients: usize, pause_ms: u64, step: fn(C, usize, usize) -> F) -> Self
    where
        C: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let mut load = Self { completed: Arc::default(), is_stopped: Arc::default(), clients: Vec::new() };
        for client in 0..clients {
            let (context, completed, is_stopped) =
                (context.clone(), load.completed.clone(), load.is_stopped.clone());
            load.clients.push(common::task::spawn(async move {
                let mut steps = 0;
                while !is_stopped.load(Relaxed) {
                    step(context.clone(), client, steps).await;
                    steps += 1;
                    completed.fetch_add(1, Relaxed);
                    if pause_ms > 0 {
                        sleep(Duration::from_millis(pause_ms)).await;
                    }
                }
                steps
            }));
        }
        load
    }

    /// Waits until more than `steps` further steps are complete.
    pub async fn await_progress(&self, steps: usize) {
        let before = self.completed.load(Relaxed);
        until("the clients go on", async || self.completed.load(Relaxed) > before + steps).await;
    }

    /// Returns how many steps each client has completed. None may have failed.
    pub async fn stop(self) -> Vec<usize> {
        self.is_stopped.store(true, Relaxed);
        futures_util::future::try_join_all(self.clients).await.expect("no step fails")
    }
}
