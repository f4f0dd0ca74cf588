//! Notices that a client has cancelled a call which no future waits for.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

struct FlagWaker(Arc<AtomicBool>);

impl Wake for FlagWaker {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

/// A flag that is set when a stream is reset or its connection ends, until the stream is polled again. A spurious wake-up sets it
/// too, so it may stop an attempt, but only `poll_reset` may end the call.
pub(super) fn flag_on_reset(poll_reset: impl FnOnce(&mut Context<'_>) -> Poll<()>) -> Arc<AtomicBool> {
    let flag = Arc::new(AtomicBool::new(false));
    let waker = Waker::from(Arc::new(FlagWaker(flag.clone())));
    if poll_reset(&mut Context::from_waker(&waker)).is_ready() {
        waker.wake();
    }
    flag
}

#[cfg(test)]
mod tests {
    use super::*;
    use embedded_node::grpc::{handshake, send_head};

    /// A reset sets only its own stream's flag, also one that is made later. Dropping the connection sets the others, although
    /// their streams were dropped first.
    #[tokio::test]
    async fn resets_and_the_end_of_the_connection_set_flags() {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (client, server) = tokio::join!(handshake(near), h2::server::handshake(far));
        let (mut server, mut calls) = (server.unwrap(), Vec::new());
        let mut open_call = async || {
            let (response, mut request) = send_head(&client, "/put", None).await;
            request.send_data("v".into(), true).unwrap();
            let mut stream = server.accept().await.unwrap().unwrap().1;
            (flag_on_reset(|context| stream.poll_reset(context).map(drop)), request, stream, response)
        };
        calls.extend([open_call().await, open_call().await]);
        calls[0].1.send_reset(h2::Reason::CANCEL);
        // The server reads the reset before the second of these, at the latest.
        calls.extend([open_call().await, open_call().await]);
        let flags = Vec::from_iter(calls.iter().map(|call| call.0.clone()));
        let states = || Vec::from_iter(flags.iter().map(|flag| flag.load(Ordering::Acquire)));
        assert_eq!(states(), [true, false, false, false]);
        assert!(flag_on_reset(|context| calls[0].2.poll_reset(context).map(drop)).load(Ordering::Acquire));
        drop((calls, server));
        assert_eq!(states(), [true; 4]);
    }
}
