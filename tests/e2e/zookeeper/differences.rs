//! Sends the same requests to ZooKeeper and to flotilla, and compares replies and events. Then it imports the one into the other.
//!
//! Zxids are compared by the writes that took them, and owners by their sessions. The suite `zookeeper` of tests/clients runs this.

use super::cluster::ZooKeeperCluster;
use super::random_requests::RequestGenerator;
use crate::support::zookeeper::*;
use crate::support::{ClusterExt, ScratchDir, in_time};
use std::collections::HashMap;
use std::process::Stdio;
use tests::{Dice, Ports, Shape, rounds};
use tokio::process::{Child, Command};
use zookeeper_wire::{ErrorCode, Request, Response, Stat, WatchEvent};

/// The first two send any request, and the second is `ada`. The others have persistent and recursive watches.
const SESSIONS: usize = 4;

/// One of the two systems.
struct ComparedServer {
    addresses: Vec<String>,
    sessions: Vec<ZooKeeperConnection>,
    /// 1 for ZooKeeper, which may check a write against the old ACL if it is pipelined behind `setACL`.
    pipeline_max: usize,
    /// The number of the request that took each zxid, and of the session that has each id.
    numbers: HashMap<i64, i64>,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Java and Debian's zookeeper"]
async fn replies_and_events_equal_those_of_zookeeper() {
    let (scratch, port) = (ScratchDir::new(), Ports::take(1));
    let _server = start_zookeeper(&scratch, port.port(0));
    let nodes = ZooKeeperCluster::start(Shape::default()).await;
    let mut servers = [
        ComparedServer::connect(vec![port.address(0)], 1).await,
        ComparedServer::connect(nodes.addresses.clone(), usize::MAX).await,
    ];
    let mut generator = RequestGenerator {
        dice: Dice::roll("replies_and_events_equal_those_of_zookeeper"),
        sequential: Vec::new(),
    };
    let (mut replies, mut successes, mut events) = (0, 0, 0);
    for _ in 0..rounds(6_000, 600) {
        let (session, requests) = match generator.dice.within(0..60) {
            0 => (generator.dice.within(0..2) as usize, vec![Request::CloseSession {}]),
            choice @ 1..5 => {
                (2 + choice as usize % 2, vec![generator.next_persistent_watch(choice as i32 % 2)])
            }
            choice @ 5..9 => (choice as usize % 2, generator.next_pipeline()),
            choice => (choice as usize % 2, (0..=choice % 5).map(|_| generator.next_request()).collect()),
        };
        let [theirs, ours] = &mut servers;
        let (expected, actual) =
            tokio::join!(theirs.run(session, &requests, replies), ours.run(session, &requests, replies));
        assert_eq!(actual, expected, "session {session}: {requests:?}");
        for result in expected.0.iter().flatten() {
            if let Response::Path(path) | Response::Created(path, _) = result {
                generator
                    .sequential
                    .extend(path.ends_with(|it: char| it.is_ascii_digit()).then(|| path.clone()));
            }
            successes += 1;
        }
        generator.sequential.drain(..generator.sequential.len().saturating_sub(6));
        (replies, events) = (replies + requests.len() as i64, events + expected.1.concat().len());
    }
    println!("{replies} replies, of which {successes} succeeded, and {events} events are equal");
    assert!(successes > replies / 4 && events > 100);

    let [mut theirs, _] = servers;
    for session in 0..2 {
        theirs.run(session, &[Request::CloseSession {}], 0).await;
    }
    let mut import = nodes
        .cluster
        .cli()
        .command(&format!("zookeeper import {} --replace --source-user ada", port.address(0)));
    assert!(import.env("ZOOKEEPER_PASSWORD", "one").status().await.expect("it starts").success());
    let mut ours = ComparedServer::connect(nodes.addresses.clone(), usize::MAX).await;
    assert_eq!(ours.read_all().await, theirs.read_all().await);
}

fn start_zookeeper(scratch: &ScratchDir, port: u16) -> Child {
    let settings = "clientPortAddress=127.0.0.1\nadmin.enableServer=false\nforceSync=no\ndataDir=./data";
    scratch.write("zoo.cfg", format!("{settings}\nclientPort={port}\n"));
    Command::new("java")
        .args([
            "-XX:TieredStopAtLevel=1",
            "-Dzookeeper.extendedTypesEnabled=true",
            "-Dznode.container.checkIntervalMs=100000000",
        ])
        .args([
            "-cp",
            "/usr/share/java/zookeeper.jar",
            "org.apache.zookeeper.server.ZooKeeperServerMain",
            "./zoo.cfg",
        ])
        .current_dir(scratch.root())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("Java is installed")
}

impl ComparedServer {
    async fn connect(addresses: Vec<String>, pipeline_max: usize) -> Self {
        let mut server =
            Self { addresses, pipeline_max, sessions: Vec::new(), numbers: HashMap::from([(0, 0)]) };
        for index in 0..SESSIONS {
            let connection = server.open(index).await;
            server.sessions.push(connection);
        }
        server
    }

    async fn open(&mut self, index: usize) -> ZooKeeperConnection {
        let mut connection = ZooKeeperConnection::open(&self.addresses[index % self.addresses.len()]).await;
        if index > 0 {
            connection.succeed(auth("digest", "ada:one")).await;
        }
        self.numbers.insert(connection.session.session, -1 - index as i64);
        connection
    }

    /// Sends the requests, which are numbered from above `before`. Returns their results, each session's events, and how many
    /// events preceded each reply.
    async fn run(
        &mut self,
        session: usize,
        requests: &[Request],
        before: i64,
    ) -> (Vec<Result<Response, ErrorCode>>, Vec<Vec<WatchEvent>>, Vec<usize>) {
        let mut unsent = requests.iter();
        let (mut results, mut events_before) = (Vec::new(), Vec::new());
        for number in (before + 1..).take(requests.len()) {
            unsent.by_ref().take(self.pipeline_max).for_each(|request| self.sessions[session].send(request));
            let reply = in_time(self.sessions[session].receive())
                .await
                .unwrap_or_else(|error| panic!("{requests:?}: {error}"));
            // The first reply with a zxid is that of its write.
            self.numbers.entry(reply.zxid).or_insert(number);
            results.push(reply.result.map(|response| self.normalize(response)));
            events_before.push(self.sessions[session].events.len());
        }
        let has_closed = requests == [Request::CloseSession {}];
        if has_closed {
            let last_events = std::mem::take(&mut self.sessions[session].events);
            self.sessions[session] = self.open(session).await;
            self.sessions[session].events = last_events;
        }
        let mut events =
            futures_util::future::join_all(self.sessions.iter_mut().map(ZooKeeperConnection::take_events))
                .await;
        // ZooKeeper deletes a session's znodes in no order, and reports each to the watchers of their parent.
        for events in events.iter_mut().filter(|_| has_closed) {
            events.sort();
            events.dedup();
        }
        (results, events, events_before)
    }

    fn normalize(&self, response: Response) -> Response {
        let stat = |stat: Stat| {
            let [czxid, mzxid, pzxid, ephemeral_owner] =
                [stat.czxid, stat.mzxid, stat.pzxid, stat.ephemeral_owner].map(|it| self.numbers[&it]);
            assert!(stat.czxid == 0 || stat.ctime <= stat.mtime + 1_000);
            Stat {
                czxid,
                mzxid,
                pzxid,
                ephemeral_owner,
                ctime: stat.ctime.min(1),
                mtime: stat.mtime.min(1),
                ..stat
            }
        };
        match sorted(response) {
            Response::Created(path, it) => Response::Created(path, stat(it)),
            Response::Stat(it) => Response::Stat(stat(it)),
            Response::Data(data, it) => Response::Data(data, stat(it)),
            Response::Acl(acl, it) => Response::Acl(acl, stat(it)),
            Response::Children(names, it) => Response::Children(names, stat(it)),
            Response::Multi(results) => Response::Multi(
                results.into_iter().map(|it| it.map(|(opcode, it)| (opcode, self.normalize(it)))).collect(),
            ),
            other => other,
        }
    }

    /// Every znode outside `/zookeeper`, with its zxids and times as they are.
    async fn read_all(&mut self) -> Vec<[Response; 3]> {
        let (ada, mut unvisited, mut all) = (&mut self.sessions[1], vec!["/".to_owned()], Vec::new());
        while let Some(path) = unvisited.pop() {
            let listed = sorted(ada.succeed(children(&path, false)).await);
            if let Response::Children(names, _) = &listed {
                let own = names.iter().filter(|name| *name != "zookeeper");
                unvisited.extend(own.map(|name| format!("{}/{name}", path.trim_end_matches('/'))));
            }
            all.push([
                listed,
                ada.succeed(get(&path, false)).await,
                ada.succeed(Request::GetAcl { path }).await,
            ]);
        }
        all
    }
}

fn sorted(mut response: Response) -> Response {
    match &mut response {
        Response::Names(names) | Response::Children(names, _) => names.sort(),
        Response::Identities(identities) => identities.sort(),
        _ => {}
    }
    response
}
