//! Gossip among programs (SWIM, by `foca`): each asks another now and then whether it is there, and hears from all what others have
//! found. Nobody is taken out by it: a suspicion is a hint.

use crate::swim::{EVENTS_MAX, Event, Members, Peer, Swim};
use bytes::Bytes;
use rand_for_foca::SeedableRng;
use rand_for_foca::rngs::StdRng;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::UdpSocket;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// So many messages wait to be looked at; more are lost, as others on the way.
const WAITING_MAX: usize = 1_000;

/// An event's name and text are no longer together, in bytes: it goes in a datagram with others.
pub const EVENT_BYTES_MAX: usize = 700;

enum Input {
    Data(Bytes),
    Meet(SocketAddr),
    Tell(String, String),
}

/// A program's part in the gossip, for as long as it or a clone is there.
#[derive(Clone, Debug)]
pub struct Gossip {
    inputs: mpsc::Sender<Input>,
    members: watch::Receiver<Members>,
    events: broadcast::Sender<Event>,
}

impl Gossip {
    /// Takes part as `name`, which others reach at `address`: what comes there is to be [heard](Self::hear). The work is the future,
    /// which ends when nobody holds the gossip any more.
    ///
    /// # Errors
    /// Where the system gives no socket to send from.
    pub async fn new(
        name: &str,
        address: SocketAddr,
    ) -> io::Result<(Self, impl Future<Output = ()> + Send + use<>)> {
        Self::with_incarnation(name, address, 1).await
    }

    /// Like [`new`](Self::new). An `incarnation` above that of the last run at this address saves a round trip.
    pub(crate) async fn with_incarnation(
        name: &str,
        address: SocketAddr,
        incarnation: u64,
    ) -> io::Result<(Self, impl Future<Output = ()> + Send + use<>)> {
        let from: SocketAddr =
            if address.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
        let socket = UdpSocket::bind(from).await?;
        let ((inputs, received), (tell, members)) =
            (mpsc::channel(WAITING_MAX), watch::channel(Members::new()));
        let events = broadcast::Sender::new(EVENTS_MAX);
        let own = Peer { address, name: name.to_owned(), incarnation };
        let work = work(own, socket, received, tell, events.clone());
        Ok((Self { inputs, members, events }, work))
    }

    /// The same for a program by itself: it listens at `address`, and meets those at `others`.
    ///
    /// # Errors
    /// Where it cannot listen there.
    pub async fn join(name: &str, address: SocketAddr, others: &[SocketAddr]) -> io::Result<Self> {
        let socket = Arc::new(UdpSocket::bind(address).await?);
        let (gossip, work) = Self::new(name, socket.local_addr()?).await?;
        let inputs = gossip.inputs.clone().downgrade();
        tokio::spawn(work);
        tokio::spawn(async move {
            let mut buffer = vec![0; usize::from(u16::MAX)];
            loop {
                let received = socket.recv_from(&mut buffer).await;
                let Some(inputs) = inputs.upgrade() else { return };
                match received {
                    // More than can wait is lost.
                    Ok((count, _)) => {
                        drop(inputs.try_send(Input::Data(Bytes::copy_from_slice(&buffer[..count]))))
                    }
                    Err(error) => tracing::debug!(%error, "gossip was not received"),
                }
            }
        });
        for other in others {
            gossip.meet(*other).await;
        }
        Ok(gossip)
    }

    /// Takes in what came to this program's address.
    pub fn hear(&self, datagram: Bytes) {
        // More than can wait is lost, as on the way.
        drop(self.inputs.try_send(Input::Data(datagram)));
    }

    /// Makes itself known to who is at `address`, and so to all that they know.
    pub async fn meet(&self, address: SocketAddr) {
        drop(self.inputs.send(Input::Meet(address)).await);
    }

    /// Tells all something; they hear it once, within some seconds.
    ///
    /// # Errors
    /// Where it is too long.
    pub async fn tell(&self, name: &str, text: &str) -> Result<(), String> {
        if name.len() + text.len() > EVENT_BYTES_MAX {
            return Err(format!("an event has at most {EVENT_BYTES_MAX} bytes"));
        }
        let told = self.inputs.send(Input::Tell(name.to_owned(), text.to_owned())).await;
        told.map_err(|_| "the gossip has ended".to_owned())
    }

    /// Others, as they stand, and word of each change.
    pub fn members(&self) -> watch::Receiver<Members> {
        self.members.clone()
    }

    /// What is told from now on.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }
}

/// Drives the state machine until every handle is dropped.
async fn work(
    own: Peer,
    socket: UdpSocket,
    mut inputs: mpsc::Receiver<Input>,
    tell: watch::Sender<Members>,
    events: broadcast::Sender<Event>,
) {
    let mut swim = Swim::new(own, StdRng::from_os_rng(), events, Instant::now());
    loop {
        tokio::select! {
            input = inputs.recv() => match input {
                Some(Input::Data(data)) => swim.receive(&data, Instant::now()),
                Some(Input::Meet(address)) => swim.meet(address, Instant::now()),
                Some(Input::Tell(name, text)) => swim.broadcast(name, text, Instant::now()),
                None => break,
            },
            () = sleep_until(swim.next_tick()) => swim.tick(Instant::now()),
        }
        send_datagrams(&mut swim, &socket).await;
        let members = swim.members();
        tell.send_if_modified(|known| {
            let is_other = *known != members;
            *known = members;
            is_other
        });
    }
    // Others need not find out by themselves.
    swim.leave();
    send_datagrams(&mut swim, &socket).await;
}

async fn send_datagrams(swim: &mut Swim, socket: &UdpSocket) {
    while let Some((to, datagram)) = swim.next_datagram() {
        if let Err(error) = socket.send_to(&datagram, to).await {
            tracing::debug!(%error, %to, "gossip was not sent");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swim::Standing;
    use std::time::Duration;
    use tokio::time::timeout;

    const PATIENCE: Duration = Duration::from_secs(60);

    /// Programs that know one of them find all, hear what one tells, and notice who leaves.
    #[tokio::test]
    async fn all_hear_of_all() {
        let local: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let one = Gossip::join("one", local, &[]).await.unwrap();
        let first = one.members();
        let mut others = Vec::new();
        // The first one's address is what its own messages say.
        let seed = UdpSocket::bind(local).await.unwrap().local_addr().unwrap();
        let hub = Gossip::join("hub", seed, &[]).await.unwrap();
        one.meet(seed).await;
        for name in ["two", "three"] {
            others.push(Gossip::join(name, local, &[seed]).await.unwrap());
        }
        let is_alive = |members: &Members, names: &[&str]| {
            names
                .iter()
                .all(|name| members.get(*name).is_some_and(|(_, standing)| *standing == Standing::Alive))
        };
        let mut seen = first.clone();
        timeout(PATIENCE, seen.wait_for(|members| is_alive(members, &["hub", "two", "three"])))
            .await
            .unwrap()
            .unwrap();
        let mut events = others[1].events();
        hub.tell("deploy", "v2").await.unwrap();
        let event = timeout(PATIENCE, events.recv()).await.unwrap().unwrap();
        assert_eq!((event.from.as_str(), event.name.as_str(), event.text.as_str()), ("hub", "deploy", "v2"));
        assert!(hub.tell("x", &"y".repeat(EVENT_BYTES_MAX)).await.is_err());
        drop(others.remove(0));
        let is_gone =
            |members: &Members| members.get("two").is_none_or(|(_, standing)| *standing == Standing::Gone);
        timeout(PATIENCE, seen.wait_for(is_gone)).await.unwrap().unwrap();
    }
}
