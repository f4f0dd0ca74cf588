//! A connected user's session: its rooms and its notifications.

use crate::attendance::PresenceState;
use crate::event::Event;
use crate::feed::Feed;
use crate::names::{Speaker, check, identity};
use crate::rooms::{Rooms, Said};
use bytes::Bytes;
use service_bus::{Message, QueueLimits, Subscriber, SubscriberEvent, TopicFilter};
use service_host::Problem;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

/// The most notifications queued for a connection.
const UNDER_WAY: usize = 64;

/// The most rooms that a user may be in at once.
const ROOMS_MAX: usize = 100;

/// The rate limit's burst size, in messages. The next constant is the time to earn one more message.
const BURST: f64 = 10.0;
const PACE_SECONDS: f64 = 0.5;

/// The minimum interval between presence updates.
const PRESENCE_PACE: Duration = Duration::from_millis(200);

/// A connected user.
pub(crate) struct Person {
    pub(crate) rooms: Arc<Rooms>,
    pub(crate) speaker: Speaker,
    attendance: Arc<PresenceState>,
    /// The joined rooms, each with the task that forwards its events.
    joined: BTreeMap<String, AbortHandle>,
    /// Receives private notifications and typing indicators.
    ear: Subscriber,
    tell: mpsc::Sender<Told>,
    told: mpsc::Receiver<Told>,
    /// The rate limiter's tokens, and when they were counted.
    allowance: (f64, Instant),
}

/// A notification for a connected user.
#[derive(Clone, Debug)]
pub(crate) enum Told {
    Event(Arc<Event>),
    /// A room's current members.
    Here {
        room: String,
        people: BTreeSet<String>,
    },
    Typing {
        room: String,
        nick: String,
    },
    /// Another user sent a private message in this room.
    Private {
        room: String,
        nick: String,
    },
    /// The user was banned from a room.
    Banned {
        room: String,
    },
    /// Another person took the name while this node was out of reach. The connection must close.
    Evicted(Problem),
}

impl Person {
    /// Claims a nickname. The secret identifies the same user on a later connection.
    pub(crate) async fn new(rooms: Arc<Rooms>, nick: &str, secret: &str) -> Result<Self, Problem> {
        check("person", nick)?;
        let speaker = Speaker { nick: nick.to_owned(), identity: identity(secret) };
        let attendance = rooms.presence.register(speaker.clone());
        let ear = rooms.bus.listen(QueueLimits { messages: 1_000, ..QueueLimits::default() });
        let (tell, told) = mpsc::channel(UNDER_WAY);
        let allowance = (BURST, Instant::now());
        let person = Self { rooms, speaker, attendance, joined: BTreeMap::new(), ear, tell, told, allowance };
        person.attendance.fence().await?;
        person.ear.want(person.own_topic()).await;
        Ok(person)
    }

    fn own_topic(&self) -> TopicFilter {
        TopicFilter::Topic(format!("_chat.person.{}", self.speaker.identity).into())
    }

    fn typing_topic(room: &str) -> Bytes {
        format!("_chat.typing.{room}").into()
    }

    /// Joins a room and receives the events after a number, or without one the recent and all new events.
    pub(crate) async fn join(&mut self, room: &str, after: Option<u64>) -> Result<(), Problem> {
        self.rooms.enter(room, &self.speaker).await?;
        self.leave(room);
        if self.joined.len() >= ROOMS_MAX {
            return Err(Problem::bad_request(format!("cannot join more than {ROOMS_MAX} rooms")));
        }
        let following =
            follow(self.rooms.clone(), room.to_owned(), after, self.speaker.clone(), self.tell.clone());
        self.joined.insert(room.to_owned(), tokio::spawn(following).abort_handle());
        self.attendance.enter(room);
        self.ear.want(TopicFilter::Topic(Self::typing_topic(room))).await;
        Ok(())
    }

    pub(crate) fn leave(&mut self, room: &str) -> bool {
        let Some(following) = self.joined.remove(room) else { return false };
        following.abort();
        self.attendance.leave(room);
        self.ear.leave(&TopicFilter::Topic(Self::typing_topic(room)));
        true
    }

    pub(crate) fn is_in(&self, room: &str) -> Result<(), Problem> {
        match self.joined.contains_key(room) {
            true => Ok(()),
            false => Err(Problem::bad_request(format!("you are not in {room}"))),
        }
    }

    fn may_speak(&mut self) -> Result<(), Problem> {
        let (before, since) = self.allowance;
        let now = (before + since.elapsed().as_secs_f64() / PACE_SECONDS).min(BURST);
        if now < 1.0 {
            return Err(Problem::new(
                axum::http::StatusCode::TOO_MANY_REQUESTS,
                "too many messages: wait a moment",
            ));
        }
        self.allowance = (now - 1.0, Instant::now());
        Ok(())
    }

    pub(crate) async fn say(&mut self, room: &str, said: Said<'_>) -> Result<u64, Problem> {
        self.is_in(room)?;
        self.may_speak()?;
        self.rooms.say(room, &self.attendance, said).await
    }

    /// Edits or deletes a message.
    pub(crate) async fn change(
        &mut self,
        room: &str,
        number: u64,
        text: Option<&str>,
    ) -> Result<u64, Problem> {
        self.is_in(room)?;
        self.may_speak()?;
        self.rooms.change(room, &self.attendance, number, text).await
    }

    /// Sends a private message and returns the name of the private room.
    pub(crate) async fn say_to(&mut self, nick: &str, said: Said<'_>) -> Result<String, Problem> {
        let Some(identity) = self.rooms.presence.identity(nick).await? else {
            return Err(Problem::not_found(format!("{nick} is not here")));
        };
        let other = Speaker { nick: nick.to_owned(), identity };
        let room = self.rooms.pair(&self.speaker, &other).await;
        if !self.joined.contains_key(&room) {
            self.join(&room, None).await?;
        }
        self.say(&room, said).await?;
        let topic = format!("_chat.person.{}", other.identity).into();
        let payload = format!("{room} {}", self.speaker.nick).into();
        self.rooms.bus.say(Message { topic, payload, ..Message::default() });
        Ok(room)
    }

    pub(crate) fn types(&self, room: &str) {
        let payload = Bytes::copy_from_slice(self.speaker.nick.as_bytes());
        self.rooms.bus.say(Message { topic: Self::typing_topic(room), payload, ..Message::default() });
    }

    /// Waits for the next notification.
    pub(crate) async fn next(&mut self) -> Told {
        loop {
            tokio::select! {
                () = self.attendance.evicted() => return Told::Evicted(self.attendance.name_taken()),
                told = self.told.recv() => match told {
                    Some(Told::Banned { room }) => {
                        self.leave(&room);
                        return Told::Banned { room };
                    }
                    Some(told) => return told,
                    // Unreachable, because the session holds a sender.
                    None => std::future::pending().await,
                },
                heard = self.ear.next() => {
                    if let Some(SubscriberEvent::Message(interest, message)) = heard {
                        let text = String::from_utf8_lossy(&message.payload).into_owned();
                        if interest == self.own_topic() {
                            let Some((room, nick)) = text.split_once(' ') else { continue };
                            return Told::Private { room: room.to_owned(), nick: nick.to_owned() };
                        }
                        let topic = String::from_utf8_lossy(&message.topic).into_owned();
                        let room = topic.strip_prefix("_chat.typing.").unwrap_or_default().to_owned();
                        if text != self.speaker.nick {
                            return Told::Typing { room, nick: text };
                        }
                    }
                }
            }
        }
    }
}

impl Drop for Person {
    fn drop(&mut self) {
        self.joined.values().for_each(AbortHandle::abort);
        self.rooms.presence.deregister(&self.attendance);
    }
}

/// Forwards a room's events and presence changes until the receiver is dropped.
async fn follow(rooms: Arc<Rooms>, room: String, after: Option<u64>, who: Speaker, tell: mpsc::Sender<Told>) {
    let feed = rooms.feed(&room);
    let presence = async {
        let (mut changes, mut known) = (rooms.presence.changes(), None);
        loop {
            changes.borrow_and_update();
            // A ban removes the user from the room, which triggers a presence change.
            match rooms.is_banned(&room, &who).await {
                Ok(true) => {
                    drop(tell.send(Told::Banned { room: room.clone() }).await);
                    return;
                }
                Ok(false) => {}
                Err(problem) => {
                    tracing::debug!(room, %problem, "a room's bans cannot be read; retrying");
                    sleep(PRESENCE_PACE).await;
                    continue;
                }
            }
            let people = rooms.presence.people(&room);
            if known.as_ref() != Some(&people) {
                known = Some(people.clone());
                if tell.send(Told::Here { room: room.clone(), people }).await.is_err() {
                    return;
                }
            }
            sleep(PRESENCE_PACE).await;
            if changes.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = presence => {}
        () = tell_events(&rooms, &room, &feed, after, &tell) => {}
    }
}

async fn tell_events(rooms: &Rooms, room: &str, feed: &Feed, after: Option<u64>, tell: &mpsc::Sender<Told>) {
    const SHOWN: usize = 50;
    let mut last = feed.last();
    if last.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let mut known = match after {
        Some(after) => after,
        None => last.borrow().unwrap_or_default().saturating_sub(SHOWN as u64),
    };
    loop {
        last.borrow_and_update();
        let new = match feed.after(known) {
            Some(new) => new,
            None => match rooms.events_after(room, known).await {
                Ok(new) => new.into_iter().map(Arc::new).collect(),
                Err(problem) => {
                    tracing::debug!(room, %problem, "a room's events cannot be read; retrying");
                    sleep(PRESENCE_PACE).await;
                    continue;
                }
            },
        };
        let is_over = new.is_empty();
        for event in new {
            known = event.number;
            if tell.send(Told::Event(event)).await.is_err() {
                return;
            }
        }
        if is_over && last.changed().await.is_err() {
            return;
        }
    }
}
