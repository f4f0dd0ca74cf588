//! A connection's calls that wait for a [turn](crate::shared_calls). They have no future: the connection answers all those of a turn
//! at once, and then writes to its socket.

use super::reset_flag::flag_on_reset;
use super::{CallFuture, GrpcConnection, OpenCall, pieces, poll_piece};
use crate::endpoint::Call;
use crate::exchange::{ResponsePiece, ResponseSink};
use crate::framing::whole_grpc_message;
use crate::shared_calls::SharedRequest;
use crate::shared_queues::{NumberedOutcome, OutcomeSender, TurnOutcome};
use crate::status::Status;
use access::etcd::EtcdCallCredentials;
use axum::http::Request;
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use h2::RecvStream;
use http_routes::UNCOUNTED_BYTES_MAX;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

/// The most outcomes that a connection handles before it polls its socket again.
const OUTCOMES_MAX: usize = 256;

/// A response up to this size reserves no memory: it takes no more than its stream does.
const UNCOUNTED_RESPONSE_BYTES_MAX: usize = 1 << 10;

/// See the [module](self). The turns bound their number, since a call stays here until its turn ends, even if its stream is reset.
pub(super) struct CallsInTurns<'a> {
    connection: &'a GrpcConnection,
    /// By number.
    calls: Vec<Option<CallInTurn<'a>>>,
    free_numbers: Vec<usize>,
    sender: UnboundedSender<NumberedOutcome>,
    receiver: UnboundedReceiver<NumberedOutcome>,
    /// Empty between uses.
    outcomes: Vec<NumberedOutcome>,
    /// The calls that their turns have not finished.
    futures: Vec<CallFuture<'a>>,
}

struct CallInTurn<'a> {
    call: OpenCall<'a>,
    client: EtcdCallCredentials,
    request: SharedRequest,
    /// The request as it has arrived, in case its handler needs it.
    piece: Bytes,
}

impl<'a> CallsInTurns<'a> {
    pub(super) fn new(connection: &'a GrpcConnection) -> Self {
        let ((sender, receiver), (calls, free_numbers, outcomes, futures)) =
            (mpsc::unbounded_channel(), Default::default());
        Self { connection, calls, free_numbers, sender, receiver, outcomes, futures }
    }

    /// Adds a call to a turn, or else returns the future that serves it.
    pub(super) fn begin(
        &mut self,
        call: OpenCall<'a>,
        request: Request<RecvStream>,
    ) -> Option<CallFuture<'a>> {
        let GrpcConnection { endpoint, peer, .. } = self.connection;
        let admit =
            |method| Some((method, self.connection.admit(call.method, request.headers()).now_or_never()?));
        let (method, client) = match call.method.sharing.and_then(admit) {
            Some((method, Ok(client))) => (method, client),
            Some((_, Err(status))) => {
                call.finish(Err(status));
                return None;
            }
            None => return Some(call.serve(request)),
        };
        let mut body = request.into_body();
        let piece = match poll_piece(&mut body, &mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(piece))) => piece,
            Poll::Ready(Some(Err(error))) => {
                call.finish(Err(error.into()));
                return None;
            }
            Poll::Ready(None) | Poll::Pending => {
                return Some(call.serve_admitted(client, pieces(body), None));
            }
        };
        let number = self.free_numbers.last().copied().unwrap_or(self.calls.len());
        let bytes_max = UNCOUNTED_BYTES_MAX.min(endpoint.request_limit.message_bytes());
        let shared =
            whole_grpc_message(&piece).filter(|message| message.len() <= bytes_max).and_then(|message| {
                let sender = || OutcomeSender::new(number, self.sender.clone());
                let cancel_flag = || flag_on_reset(|context| call.response.poll_reset(context));
                method.try_share(
                    (endpoint, &Call::new(endpoint, &client, *peer, false)),
                    message,
                    sender,
                    cancel_flag,
                )
            });
        let Some(request) = shared else {
            return Some(call.serve_admitted(
                client,
                stream::iter([Ok(piece)]).chain(pieces(body)).boxed(),
                None,
            ));
        };
        let call = Some(CallInTurn { call, client, request, piece });
        match self.free_numbers.pop() {
            Some(number) => self.calls[number] = call,
            None => self.calls.push(call),
        }
        None
    }

    /// Answers the calls whose turns have ended. Afterwards, some may need [their futures](Self::take_futures).
    pub(super) fn poll_outcomes(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut outcomes = std::mem::take(&mut self.outcomes);
        if self.receiver.poll_recv_many(context, &mut outcomes, OUTCOMES_MAX).is_pending() {
            self.outcomes = outcomes;
            return Poll::Pending;
        }
        if self.connection.sending_calls.load(Ordering::Relaxed) == 0 {
            self.connection.holder.download().restart();
        }
        for (number, outcome) in outcomes.drain(..) {
            let call = self.calls[number].take().expect("a call has one outcome");
            self.free_numbers.push(number);
            self.futures.extend(call.finish(outcome, context));
        }
        self.outcomes = outcomes;
        Poll::Ready(())
    }

    pub(super) fn take_futures(&mut self) -> impl Iterator<Item = CallFuture<'a>> {
        self.futures.drain(..)
    }
}

impl<'a> CallInTurn<'a> {
    /// Sends the response, or else returns the future that does the rest.
    fn finish(self, mut outcome: TurnOutcome, context: &mut Context<'_>) -> Option<CallFuture<'a>> {
        let Self { call, client, request, piece } = self;
        let GrpcConnection { endpoint, peer, .. } = call.response.connection;
        let encoded = request.respond(&Call::new(endpoint, &client, *peer, false), &mut outcome);
        if let Some(message) = encoded.and_then(|encoded| call.response.connection.count_response(encoded)) {
            return call.send_response(message, context);
        }
        let shared_attempt = match outcome {
            TurnOutcome::Written(attempt) => Some(attempt),
            TurnOutcome::Read(..) | TurnOutcome::NotRead => None,
            TurnOutcome::Lost => {
                call.finish(Err(Status::TIMEOUT));
                return None;
            }
        };
        // The handler would send the write of a client that has given up meanwhile.
        if call.response.poll_reset(context).is_ready() {
            call.finish(Err(Status::CANCELLED));
            return None;
        }
        Some(call.serve_admitted(client, stream::iter([Ok(piece)]).boxed(), shared_attempt))
    }
}

impl GrpcConnection {
    /// `None` if the response would have to wait for memory.
    fn count_response(&self, encoded: Vec<u8>) -> Option<Bytes> {
        if encoded.len() <= UNCOUNTED_RESPONSE_BYTES_MAX {
            return Some(encoded.into());
        }
        let mut memory = self.response_memory.empty();
        memory.grow_if_free(encoded.len()).then(|| Bytes::from_owner(memory.attach_to(encoded)))
    }
}

impl<'a> OpenCall<'a> {
    /// Ends the call with this message, or else returns the future that waits for the client's window.
    fn send_response(self, mut rest: Bytes, context: &mut Context<'_>) -> Option<CallFuture<'a>> {
        match self.response.poll_send(&mut rest, context) {
            Poll::Ready(Err(_)) => self.finish(Err(Status::CANCELLED)),
            Poll::Ready(Ok(_)) if rest.is_empty() => self.finish(Ok(())),
            Poll::Ready(Ok(_)) | Poll::Pending => {
                return Some(Box::pin(async move {
                    let piece = ResponsePiece { bytes: rest, is_first: true, is_last: true };
                    let result = self.response.unless_reset(pin!(self.response.send(piece))).await;
                    self.finish(result);
                }));
            }
        }
        None
    }
}
