//! Single and pipelined `GET`s and `SET`s through all nodes, under kills, pauses and slow links. Connections that last join the event loops.

use crate::redis::redis_faults::FaultyRedisCluster;
use crate::support::in_time;
use checker::{Answer, Limits, Operation, Recorder, Verdict, check};
use futures_util::future::join_all;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;
use tests::{Ports, Shape, rounds};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::sleep;

const NODES: u16 = 3;
const KEYS: usize = 24;
const PIPELINE: usize = 8;

#[tokio::test(flavor = "multi_thread")]
async fn commands_in_one_group_are_linearizable_and_in_order() {
    check_under_faults(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_across_groups_are_linearizable_and_in_order() {
    check_under_faults(3).await;
}

async fn check_under_faults(groups: u32) {
    let (mut cluster, ports) =
        FaultyRedisCluster::start(Shape { nodes: NODES, groups, ..Shape::default() }).await;
    let load = RedisWorkload {
        ports,
        recorder: Recorder::new(),
        next_id: 0.into(),
        succeeded: 0.into(),
        is_over: false.into(),
    };
    let (writing, acknowledged) = (Cell::new(0), RefCell::new(BTreeSet::new()));
    let faults = async {
        cluster
            .inflict_faults((&load.ports, "event_loop_commands_processed:"), rounds(100, 30), || {
                load.succeeded.get()
            })
            .await;
        load.is_over.set(true);
    };
    let clients = join_all((0..2 * NODES).map(|client| load.record_history(client % NODES)));
    let ((), _, (), (), gaps) = tokio::join!(
        faults,
        clients,
        load.record_shared_sets(),
        load.write_rounds(&writing, &acknowledged),
        load.find_gaps(&writing)
    );
    assert_eq!(check(&load.recorder.history(), &Limits::default()), Verdict::Linearizable);
    assert!(!acknowledged.borrow().is_empty());
    assert_eq!(acknowledged.borrow().intersection(&gaps).next(), None, "a round took effect out of order");
}

struct RedisWorkload {
    ports: Ports,
    recorder: Recorder,
    next_id: Cell<u64>,
    succeeded: Cell<usize>,
    is_over: Cell<bool>,
}

impl RedisWorkload {
    /// Alternates between `SET`s and `GET`s, and between single commands and pipelines. Each command counts as a process.
    async fn record_history(&self, node: u16) {
        let mut kept = None;
        for turn in (0_usize..).take_while(|_| !self.is_over.get()) {
            sleep(Duration::from_millis(rounds(0, 30))).await;
            if kept.is_none() {
                kept = self.connect(node).await;
            }
            let Some(connection) = &mut kept else { continue };
            let (is_write, count) = (turn % 2 == 0, if turn % 4 < 2 { PIPELINE } else { 1 });
            let (mut commands, mut tickets) = (Vec::new(), Vec::new());
            for _ in 0..count {
                let id = self.next_id.replace(self.next_id.get() + 1);
                let key = format!("k{}", id % KEYS as u64);
                let (command, operation) = match is_write {
                    true => (format!("SET {key} {id}"), Operation::put(&key, id.to_string())),
                    false => (format!("GET {key}"), Operation::get(&key)),
                };
                commands.push(command);
                tickets.push(self.recorder.invoke(id, operation));
            }
            let replies = exchange(connection, &commands).await;
            match replies.iter().all(Option::is_some) {
                true => self.succeeded.update(|count| count + 1),
                false => kept = None,
            }
            for (ticket, reply) in tickets.into_iter().zip(replies) {
                match reply.as_deref() {
                    Some("+OK") => ticket.ok(Answer::Written { version: None }),
                    Some("$-1") => ticket.ok(Answer::Absent),
                    Some(value) => ticket.ok(Answer::Value { value: value.into(), version: None }),
                    None if is_write => ticket.info(),
                    None => ticket.fail(),
                }
            }
        }
    }

    /// Sends single `SET`s on several connections to one node at once, so that they share a call.
    async fn record_shared_sets(&self) {
        let set = async |kept: &mut Option<BufReader<TcpStream>>| {
            let Some(connection) = kept else { return *kept = self.connect(0).await };
            let id = self.next_id.replace(self.next_id.get() + 1);
            let key = format!("k{}", id % KEYS as u64);
            let ticket = self.recorder.invoke(id, Operation::put(&key, id.to_string()));
            if exchange(connection, &[format!("SET {key} {id}")]).await[0].is_some() {
                return ticket.ok(Answer::Written { version: None });
            }
            ticket.info();
            *kept = None;
        };
        let mut connections = [None, None, None, None];
        while !self.is_over.get() {
            sleep(Duration::from_millis(rounds(0, 30))).await;
            join_all(connections.iter_mut().map(set)).await;
        }
    }

    /// Creates the keys of one round after the other, each round in one pipeline.
    async fn write_rounds(&self, writing: &Cell<usize>, acknowledged: &RefCell<BTreeSet<usize>>) {
        for (round, node) in (0..NODES).cycle().enumerate().take_while(|_| !self.is_over.get()) {
            let Some(mut connection) = self.connect(node).await else { continue };
            writing.set(round);
            let sets: Vec<String> = (0..PIPELINE).map(|index| format!("SET {round}:{index} v")).collect();
            if exchange(&mut connection, &sets).await.iter().all(Option::is_some) {
                acknowledged.borrow_mut().insert(round);
            }
        }
    }

    /// The rounds in which a key was still absent after the round's last key had been seen.
    async fn find_gaps(&self, writing: &Cell<usize>) -> BTreeSet<usize> {
        let mut gaps = BTreeSet::new();
        for node in (0..NODES).cycle().take_while(|_| !self.is_over.get()) {
            let (Some(mut first), Some(mut second)) = (self.connect(node).await, self.connect(node).await)
            else {
                continue;
            };
            let round = writing.get();
            let gets: Vec<String> = (0..PIPELINE).map(|index| format!("GET {round}:{index}")).collect();
            if exchange(&mut first, &gets[PIPELINE - 1..]).await[0].as_deref() == Some("v")
                && exchange(&mut second, &gets).await.iter().flatten().any(|reply| reply != "v")
            {
                gaps.insert(round);
            }
        }
        gaps
    }

    async fn connect(&self, node: u16) -> Option<BufReader<TcpStream>> {
        let stream = TcpStream::connect(self.ports.address(node)).await.ok();
        if stream.is_none() {
            sleep(Duration::from_millis(20)).await;
        }
        stream.map(BufReader::new)
    }
}

/// Sends commands at once. A reply is `None` if it is an error or the node has died.
pub(super) async fn exchange(
    connection: &mut BufReader<TcpStream>,
    commands: &[String],
) -> Vec<Option<String>> {
    let mut replies = Vec::new();
    if connection.write_all((commands.join("\r\n") + "\r\n").as_bytes()).await.is_ok() {
        let mut lines = connection.lines();
        while replies.len() < commands.len()
            && let Ok(Some(line)) = in_time(lines.next_line()).await
        {
            let is_length = line.starts_with('$') && line != "$-1";
            if !is_length {
                replies.push(Some(line).filter(|line| !line.starts_with('-')));
            }
        }
    }
    replies.resize(commands.len(), None);
    replies
}
