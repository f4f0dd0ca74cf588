//! A session of ZooKeeper's protocol that workers share, and the worker that creates znodes.

use super::store::NativeClient;
use crate::keys::random_value;
use crate::measure::BenchWorker;
use crate::workload::stored_bytes;
use anyhow::{Context, Result};
use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::VecDeque;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use zookeeper_wire::{AclEntry, ConnectRequest, ErrorCode, Request, Response, ZooKeeperClient, create_mode};

const SESSION_TIMEOUT_MS: i32 = 30_000;

type Call = (Request, oneshot::Sender<Result<Response, ErrorCode>>);

/// Clones pipeline their requests on one connection, which closes with the last of them.
#[derive(Clone)]
pub(super) struct ZooKeeperSession(mpsc::UnboundedSender<Call>);

/// Creates persistent znodes with new names. All workers use one parent.
pub(super) struct ZnodeCreateWorker {
    session: ZooKeeperSession,
    prefix: String,
    created: u64,
    value_bytes: usize,
    random: StdRng,
}

impl ZooKeeperSession {
    pub(super) async fn connect(address: &str) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let request = ConnectRequest { timeout_ms: SESSION_TIMEOUT_MS, ..ConnectRequest::default() };
        let (sender, calls) = mpsc::unbounded_channel();
        tokio::spawn(pipeline(ZooKeeperClient::connect(socket, &request).await?, calls));
        Ok(Self(sender))
    }

    pub(super) async fn put(&self, key: &str, value: &[u8]) -> Result<()> {
        let (path, data) = (to_path(key), Bytes::copy_from_slice(value));
        match self
            .call(Request::SetData { path: path.clone(), data: Some(data.clone()), version: -1 })
            .await?
        {
            Err(ErrorCode::NO_NODE) => self.create(path, data, create_mode::PERSISTENT).await.map(drop),
            written => Ok(written.map(drop)?),
        }
    }

    /// Whether the key is there.
    pub(super) async fn get(&self, key: &str) -> Result<bool> {
        match self.call(Request::GetData { path: to_path(key), watch: false }).await? {
            Err(ErrorCode::NO_NODE) => Ok(false),
            read => Ok(read.map(|_| true)?),
        }
    }

    async fn create(&self, path: String, data: Bytes, flags: i32) -> Result<Response> {
        Ok(self
            .call(Request::Create { path, data: Some(data), acl: vec![AclEntry::open()], flags })
            .await??)
    }

    async fn call(&self, request: Request) -> Result<Result<Response, ErrorCode>> {
        let (sender, reply) = oneshot::channel();
        self.0.send((request, sender)).ok().context("the connection is closed")?;
        reply.await.context("the connection has failed")
    }
}

/// `None` unless the system is driven through ZooKeeper's protocol.
pub(super) async fn create_workers(
    natives: &[NativeClient],
    workers: u32,
    value_bytes: usize,
) -> Result<Option<Vec<ZnodeCreateWorker>>> {
    let sessions =
        natives.iter().filter_map(|it| if let NativeClient::ZooKeeper(it) = it { Some(it) } else { None });
    let Some(first) = sessions.clone().next() else { return Ok(None) };
    let Response::Path(parent) =
        first.create("/round-".into(), Bytes::new(), create_mode::PERSISTENT_SEQUENTIAL).await?
    else {
        anyhow::bail!("a creation returned no path");
    };
    let workers = sessions.cycle().zip(0..workers).map(|(session, worker)| ZnodeCreateWorker {
        session: session.clone(),
        prefix: format!("{parent}/{worker}-"),
        created: 0,
        value_bytes,
        random: StdRng::seed_from_u64(worker.into()),
    });
    Ok(Some(workers.collect()))
}

impl BenchWorker for ZnodeCreateWorker {
    type Operation = (String, Vec<u8>);

    fn next_operation(&mut self) -> Self::Operation {
        self.created += 1;
        (format!("{}{}", self.prefix, self.created), random_value(&mut self.random, self.value_bytes))
    }

    async fn execute(&mut self, (path, value): Self::Operation) -> Result<u64> {
        let bytes = stored_bytes(&path, &value);
        self.session.create(path, value.into(), create_mode::PERSISTENT).await.map(|_| bytes)
    }
}

/// An error drops the waiting calls, which report it.
async fn pipeline(
    mut client: ZooKeeperClient<TcpStream>,
    mut calls: mpsc::UnboundedReceiver<Call>,
) -> Result<()> {
    let mut waiting = VecDeque::new();
    loop {
        tokio::select! {
            biased;
            call = calls.recv() => {
                let Some((request, sender)) = call else { break };
                client.send(&request);
                waiting.push_back(sender);
            }
            reply = client.receive(), if !waiting.is_empty() => {
                // A worker that was cancelled wants no reply.
                drop(waiting.pop_front().context("a reply has no request")?.send(reply?.result));
            }
        }
    }
    client.call(&Request::CloseSession {}).await?;
    Ok(())
}

fn to_path(key: &str) -> String {
    format!("/{}", key.replace('/', "-"))
}
