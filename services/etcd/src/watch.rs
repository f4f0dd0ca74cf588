//! The service `Watch`: one stream, with any number of watchers.

mod events;

use crate::endpoint::Call;
use crate::exchange::{Requests, Responses};
use crate::messages::{
    Event, WatchCreateRequest, WatchRequest, WatchResponse, if_positive, key_range, range_end_of,
};
use crate::status::{GrpcCode, Status};
use crate::streamed_message::{LIST_CHANGED, RowSource};
use access::Reservation;
use access::etcd::KeyRangeAccess;
use client::tree::{KeyRange, TreeChange, TreeState};
use events::{EventFormat, EventList, send_events};
use futures_util::FutureExt;
use http_routes::UNCOUNTED_BYTES_MAX;
use prost::Message;
use service_host::{Refusal, RefusalKind};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tree_watches::{BoundedDelivery, Delivery, Subscription, WatcherMemory};

/// The id of a response that concerns no watcher, or all.
const NO_WATCH_ID: i64 = -1;

/// How many waiting requests share one read of the tree's state.
const REQUEST_BATCH_MAX: usize = 256;

/// The memory of a watcher beside its keys.
const WATCHER_BYTES: usize = 512;

/// Clients open a failed stream again at once.
const FAILURE_DELAY: Duration = Duration::from_millis(200);

struct WatchStream<'a> {
    call: &'a Call<'a>,
    responses: &'a Responses<'a>,
    subscription: Subscription<'a>,
    watchers: BTreeMap<i64, WatchOptions>,
    watcher_memory: WatcherMemory,
    next_id: i64,
    /// What the reply to a progress request must have reached.
    progress_wanted: Option<TreeState>,
    /// When notifications are due next; `None` if no watcher has asked for them.
    notify_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct WatchOptions {
    format: EventFormat,
    wants_progress: bool,
    /// Since the last notifications.
    has_had_events: bool,
    memory_bytes: usize,
}

pub(crate) async fn serve(
    call: &Call<'_>,
    requests: &mut Requests,
    responses: &Responses<'_>,
) -> Result<(), Status> {
    let (subscription, watcher_memory) = (Subscription::new(&call.hub), call.hub.watcher_memory());
    let mut stream = WatchStream {
        call,
        responses,
        subscription,
        watchers: BTreeMap::new(),
        watcher_memory,
        next_id: 0,
        progress_wanted: None,
        notify_at: None,
    };
    let result = stream.run(requests).await;
    if result.as_ref().is_err_and(|status| status.code == GrpcCode::Unavailable) {
        sleep(FAILURE_DELAY).await;
    }
    result
}

/// Clients compare it with the way in which Go prints the status.
fn to_cancel_reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code, status.message)
}

impl WatchStream<'_> {
    /// Watchers outlive the client's side of the stream, which a gateway's client closes at once.
    async fn run(&mut self, requests: &mut Requests) -> Result<(), Status> {
        let mut is_open = true;
        while is_open || !self.watchers.is_empty() || self.progress_wanted.is_some() {
            tokio::select! {
                request = requests.next(), if is_open => match request? {
                    Some(request) => Box::pin(self.handle_requests(request, requests)).await?,
                    None => is_open = false,
                },
                () = self.subscription.wait() => {}
                Some(()) = async { sleep_until(self.notify_at?).map(Some).await } => {}
            }
            Box::pin(self.run_round()).await?;
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// The state is read after the requests arrived, so a watcher that starts now misses no write that its client has seen.
    async fn handle_requests(&mut self, first: WatchRequest, requests: &mut Requests) -> Result<(), Status> {
        let mut batch = vec![first];
        while batch.len() < REQUEST_BATCH_MAX
            && let Some(request) = requests.next().now_or_never().transpose()?.flatten()
        {
            batch.push(request);
        }
        let mut state = None;
        if batch.iter().any(|request| request.cancel_request.is_none()) {
            let failure = |status| {
                if self.call.requires_leader && status == Status::TIMEOUT {
                    Status::NO_LEADER
                } else {
                    status
                }
            };
            state = Some(self.call.serving_state(false).await.map_err(failure)?);
        }
        for request in batch {
            match (request, &state) {
                (WatchRequest { cancel_request: Some(cancel), .. }, _) => {
                    self.cancel(cancel.watch_id, 0).await?
                }
                (WatchRequest { create_request: Some(create), .. }, Some(state)) => {
                    self.create(&create, state).await?
                }
                (WatchRequest { progress_request: Some(_), .. }, Some(state)) => {
                    self.subscription.follow(state);
                    self.progress_wanted = Some(*state);
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn create(&mut self, request: &WatchCreateRequest, state: &TreeState) -> Result<(), Status> {
        let range = key_range(if request.key.is_empty() { &[0] } else { &request.key }, &request.range_end);
        let created = WatchResponse { created: true, ..self.response(NO_WATCH_ID, state.revision) };
        let registered =
            match self.call.check_keys(KeyRangeAccess::Read, range.start(), &request.range_end).await {
                Ok(()) => self.register(request, range).map_err(String::from),
                Err(status) if status.code == GrpcCode::Unavailable => return Err(status),
                Err(status) => Err(to_cancel_reason(&status)),
            };
        let watch_id = match registered {
            Ok(watch_id) => watch_id,
            Err(reason) => {
                return self
                    .responses
                    .send(WatchResponse { canceled: true, cancel_reason: reason, ..created })
                    .await;
            }
        };
        self.reserve_watcher(watch_id)?;
        self.responses.send(WatchResponse { watch_id, ..created }).await?;
        let from = if_positive(request.start_revision).unwrap_or(state.revision + 1);
        if from < state.compacted {
            return self.cancel(watch_id, state.compacted).await;
        }
        let detail = self.watchers[&watch_id].format.detail();
        self.subscription.add(watch_id, range, from, detail, state);
        if request.progress_notify {
            self.notify_at.get_or_insert_with(|| Instant::now() + self.call.progress_interval);
        }
        Ok(())
    }

    /// Returns the watcher's id, or etcd's reason for refusing it.
    fn register(
        &mut self,
        request: &WatchCreateRequest,
        range: KeyRange<&[u8]>,
    ) -> Result<i64, &'static str> {
        if request.start_revision < 0 {
            return Err("etcdserver: mvcc: required revision has been compacted");
        }
        if !range.contains(range.start()) {
            return Err("mvcc: watcher range is empty");
        }
        let mut id = request.watch_id;
        if id == 0 {
            id = (self.next_id..i64::MAX)
                .find(|id| !self.watchers.contains_key(id))
                .expect("far fewer watchers fit in memory");
            self.next_id = id + 1;
        } else if self.watchers.contains_key(&id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream");
        }
        let options = WatchOptions {
            format: EventFormat {
                is_filtered: [0, 1].map(|kind| request.filters.contains(&kind)),
                has_previous: request.prev_kv,
                is_fragmented: request.fragment,
            },
            wants_progress: request.progress_notify,
            has_had_events: false,
            memory_bytes: WATCHER_BYTES + request.key.len() + request.range_end.len(),
        };
        self.watchers.insert(id, options);
        Ok(id)
    }

    /// A refusal ends the stream. Clients resume their watchers after that, but give up one that is cancelled.
    fn reserve_watcher(&mut self, id: i64) -> Result<(), Status> {
        let (memory, held_bytes) = (self.call.host.memory(), self.watcher_memory.total_bytes());
        if memory.refuses_watches(held_bytes) {
            let reason = memory.record_refused_client(
                RefusalKind::Watch,
                "etcd",
                &format_args!("{}: all watchers take {held_bytes} bytes", self.call.peer),
            );
            return Err(Status::new(GrpcCode::Unavailable, format_args!("flotilla: {reason}")));
        }
        let Err(reason) = self.watcher_memory.try_grow(self.watchers[&id].memory_bytes) else {
            return Ok(());
        };
        let remedy = "raise services.etcd.watch_bytes_max, or cancel unused watches";
        let refusal = Refusal { kind: RefusalKind::Watch, source: "etcd", reason, remedy };
        let (peer, count, bytes_max) =
            (self.call.peer, self.watchers.len(), self.watcher_memory.total_bytes_max());
        let detail = format!("watcher {count} of a stream from {peer}, and watch_bytes_max is {bytes_max}");
        self.call.host.refusals().record(refusal, &detail);
        Err(Status::new(GrpcCode::Unavailable, format_args!("flotilla: {reason}; {remedy}")))
    }

    /// `compacted` is 0 if the client asked for it.
    async fn cancel(&mut self, id: i64, compacted: u64) -> Result<(), Status> {
        self.cancel_with_reason(id, compacted, String::new()).await
    }

    async fn cancel_with_reason(
        &mut self,
        id: i64,
        compacted: u64,
        cancel_reason: String,
    ) -> Result<(), Status> {
        let Some(options) = self.watchers.remove(&id) else { return Ok(()) };
        self.subscription.remove(id);
        self.watcher_memory.release(options.memory_bytes);
        let response = self.response(id, if compacted == 0 { self.subscription.revision() } else { 0 });
        self.responses
            .send(WatchResponse {
                canceled: true,
                compact_revision: compacted.cast_signed(),
                cancel_reason,
                ..response
            })
            .await
    }

    async fn run_round(&mut self) -> Result<(), Status> {
        self.subscription.begin_round(self.call.requires_leader)?;
        while let Some((id, delivery)) =
            self.subscription.next_bounded_delivery(self.responses.account).await?
        {
            // The rights are at least as new as the events.
            let rights = self.call.rights().await?;
            let may_read = |range: KeyRange<&[u8]>| {
                rights.check_keys(KeyRangeAccess::Read, range.start(), range_end_of(range)).is_ok()
            };
            if !rights.is_unlimited() && !self.subscription.range_of(id).is_none_or(may_read) {
                self.cancel_with_reason(id, 0, to_cancel_reason(&Status::PERMISSION_DENIED)).await?;
                continue;
            }
            match delivery {
                BoundedDelivery::Whole(Delivery::Changes { changes, through }, memory) => {
                    self.send_changes(id, changes, through, memory).await?
                }
                BoundedDelivery::Whole(Delivery::Compacted(revision), _) => self.cancel(id, revision).await?,
                BoundedDelivery::LargeRevision(revision) => {
                    let events = Box::pin(self.send_revisions(id, revision..=revision)).await?;
                    self.call.watch_metrics.events.inc_by(events);
                }
            }
        }
        self.send_progress().await
    }

    /// `memory` is empty for the hub's recent changes.
    async fn send_changes(
        &mut self,
        id: i64,
        changes: Vec<Arc<TreeChange>>,
        through: u64,
        mut memory: Reservation,
    ) -> Result<(), Status> {
        let options = self.watchers.get_mut(&id).expect("the subscription has the same watchers");
        let from = changes.first().map_or(through, |change| change.revision());
        let events =
            Vec::from_iter(changes.into_iter().filter_map(|change| options.format.to_event(&change)));
        if events.is_empty() {
            return Ok(());
        }
        options.has_had_events = true;
        let bytes: usize = events.iter().map(Event::encoded_len).sum();
        let lacking = (self.responses.encoding.copies() * bytes).saturating_sub(memory.units());
        if bytes > UNCOUNTED_BYTES_MAX && lacking > 0 && !memory.grow_if_free(lacking) {
            drop((events, memory));
            return Box::pin(self.send_revisions(id, from..=through)).await.map(drop);
        }
        send_events(self.responses, WatchResponse { events, ..self.response(id, through) }, memory).await
    }

    /// Reads the events from the history, and returns their number.
    async fn send_revisions(&mut self, id: i64, revisions: RangeInclusive<u64>) -> Result<u64, Status> {
        let head = self.response(id, *revisions.end());
        let options = self.watchers.get_mut(&id).expect("the subscription has the same watchers");
        let list =
            match EventList::measure(&self.subscription, self.responses, (id, options.format), revisions)
                .await
            {
                Err(status) if status == Status::COMPACTED => None,
                list => Some(list?),
            };
        let Some(list) = list else {
            let compacted = self.call.hub.compacted_revision().await?;
            return self.cancel(id, compacted).await.map(|()| 0);
        };
        let events = list.size().rows;
        options.has_had_events |= events > 0;
        match list.send(head).await {
            // A part may have been sent. Clients resume after this error, and learn of the compaction then.
            Err(status) if status == Status::COMPACTED => Err(LIST_CHANGED),
            sent => sent.map(|()| events),
        }
    }

    async fn send_progress(&mut self) -> Result<(), Status> {
        let mut notifications = Vec::new();
        if self.notify_at.is_some_and(|at| at <= Instant::now()) {
            self.notify_at = Some(Instant::now() + self.call.progress_interval);
            for (&id, options) in &mut self.watchers {
                if !std::mem::take(&mut options.has_had_events) && options.wants_progress {
                    notifications.extend(self.subscription.progress_of(id).map(|revision| (id, revision)));
                }
            }
        }
        match self.progress_wanted.map(|state| self.subscription.progress_since(&state)) {
            Some(Some(revision)) => {
                notifications.extend(self.progress_wanted.take().map(|_| (NO_WATCH_ID, revision)))
            }
            Some(None) => self.subscription.wake_at_next_head(),
            None => {}
        }
        for (id, revision) in notifications {
            self.responses.send(self.response(id, revision)).await?;
        }
        Ok(())
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse { header: self.call.header(revision), watch_id, ..Default::default() }
    }
}
