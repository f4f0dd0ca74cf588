//! Serves a client that speaks HTTP/1, request by request.

use crate::backend::Http1Connection;
use crate::balancer::BalancerState;
use crate::client_info::ClientInfo;
use crate::forward::{ForwardOutcome, forward, send_rejection, send_text};
use crate::measured_responder::MeasuredResponder;
use crate::routed_request::RoutedRequest;
use service_host::Connection;
use service_http1::proxy::{ClientCapabilities, Http1BodyReader, Http1Responder};
use service_http1::{BufferedStream, Request, empty_header_slots};
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf, copy_bidirectional, join, split};
use tokio::time::sleep;

/// Forwards one request after the other, until the connection ends.
pub(crate) async fn serve_connection(
    balancer: &BalancerState,
    connection: Connection,
    caller: &ClientInfo,
) -> io::Result<()> {
    let (reader, writer) = split(connection);
    let mut reader = BufferedStream::new(reader);
    let responder = Http1Responder::new(writer, ClientCapabilities::default());
    let mut responder = MeasuredResponder::new(responder, &balancer.http_metrics);
    let (mut timer, mut since) = (pin!(sleep(Duration::ZERO)), None);
    let (status, why, is_head) = loop {
        responder.restart_timer();
        let mut headers = empty_header_slots();
        let (request, end) = match Request::read_as_proxy(reader.arrived(), &mut headers) {
            Ok(Some(read)) => read,
            Ok(None) => match reader.read_head(&mut since).await? {
                true => continue,
                false => return Ok(()),
            },
            Err(refusal) => break (refusal.status, refusal.why.to_owned(), false),
        };
        if let Some(lookup) =
            balancer.host.look_up_acme_challenge(request.method, request.host, request.target)
            && let Some(answer) = lookup.await
        {
            responder.inner.client = ClientCapabilities::default();
            return send_text(&mut responder, 200, answer, false).await;
        }
        let plan = match RoutedRequest::new(
            &balancer.routing_table(),
            balancer.host.refusals(),
            caller,
            &request,
            &mut responder.traffic,
        ) {
            Ok(plan) => plan,
            Err(refusal) => break (refusal.status, refusal.why.to_owned(), request.method == "HEAD"),
        };
        (responder.inner.client, since) = ((&request).into(), None);
        reader.take(end);
        let mut source = Http1BodyReader::new(&mut reader, plan.request.framing);
        match forward(balancer, &plan, &mut source, &mut responder, timer.as_mut()).await? {
            ForwardOutcome::Answered(_) => {}
            ForwardOutcome::Upgraded(backend, _work) => {
                return tunnel(reader, responder.inner.into_stream(), backend).await;
            }
            ForwardOutcome::Refused(status, why) => break (status, why, plan.request.is_head),
        }
        if !(responder.inner.keeps_alive && source.discard_rest().await) {
            return Ok(());
        }
    };
    // Close the connection: the unread rest of a rejected request is indistinguishable from the next request.
    responder.inner.client = ClientCapabilities::default();
    send_rejection(balancer, &mut responder, (status, &why), is_head).await
}

/// Copies bytes both ways after a protocol upgrade.
async fn tunnel(
    reader: BufferedStream<ReadHalf<Connection>>,
    mut writer: WriteHalf<Connection>,
    mut backend: Http1Connection,
) -> io::Result<()> {
    writer.write_all(backend.reader.arrived()).await?;
    writer.flush().await?;
    backend.writer.write_all(reader.arrived()).await?;
    let mut client = join(reader.stream, writer);
    copy_bidirectional(&mut client, &mut join(backend.reader.stream, backend.writer)).await?;
    Ok(())
}
