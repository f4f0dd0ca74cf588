//! Callers and programs that do not both speak HTTP/1.1: HTTP/2 comes in, or goes out.

use crate::backend::Backend;
use crate::balancer::Balancer;
use crate::caller::Caller;
use crate::config::{Key, Pool as PoolConfig};
use crate::headers::FORWARDED_FOR;
use crate::http2_head::{self, Destination};
use crate::moving::Moving;
use crate::plan::{Next, Plan, Trouble};
use crate::senders::{Body, lock};
use crate::table::{Pool, Route};
use crate::tries::Tries;
use crate::upload::Upload;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::{Body as HttpBody, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::header::{CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderValue};
use hyper::http::request::Parts;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use service_host::{Connection, Failure, deepest};
use service_http1::{Body as Passing, Wire, is_hop_by_hop, slots};
use service_recipes::draw;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

/// So many connections for translated requests wait at each program.
const SENDERS_MAX: usize = 64;

/// Sends a request by the protocol that the pool's programs speak.
async fn send(
    pool: &PoolConfig,
    backend: &Backend,
    caller: &Caller,
    request: Request<Body>,
) -> Result<(Response<Incoming>, Arc<Moving>), Trouble> {
    let moving = Moving::new();
    let is_harmless = request.body().is_end_stream() && request.method().is_idempotent();
    let failed =
        |error: hyper::Error| Trouble::Program { why: io::Error::other(deepest(&error)), is_harmless };
    let unsent = |why| Trouble::Program { why, is_harmless: true };
    let begun = |error: hyper::Error| unsent(io::Error::other(deepest(&error)));
    let rewritten = |response: Response<Incoming>| {
        let (mut head, body) = response.into_parts();
        let is_reusable = http2_head::rewrite_response(&mut head)
            .map_err(|why| Trouble::Program { why: io::Error::other(why), is_harmless })?;
        Ok((Response::from_parts(head, body), is_reusable))
    };
    let closes = request.headers().contains_key(CONNECTION);
    let request = request.map(|body| moving.sent(body));
    let answering = async {
        if pool.http2 {
            let known = lock(&backend.senders.http2).clone().filter(|sender| !sender.is_closed());
            let mut sender = match known {
                Some(sender) => sender,
                None => {
                    let stream = backend.connect(pool, (caller.peer, caller.local)).await.map_err(unsent)?;
                    let (sender, connection) = http2::Builder::new(TokioExecutor::new())
                        .timer(TokioTimer::new())
                        .handshake(TokioIo::new(stream))
                        .await
                        .map_err(begun)?;
                    tokio::spawn(end(backend.address.clone(), connection));
                    *lock(&backend.senders.http2) = Some(sender.clone());
                    sender
                }
            };
            sender.ready().await.map_err(begun)?;
            return Ok(rewritten(sender.send_request(request).await.map_err(failed)?)?.0);
        }
        let waiting = || {
            let mut senders = lock(&backend.senders.http1);
            let ready = senders.iter().position(http1::SendRequest::is_ready)?;
            Some(senders.swap_remove(ready))
        };
        let mut sender = match waiting() {
            Some(sender) => sender,
            None => {
                let stream = backend.connect(pool, (caller.peer, caller.local)).await.map_err(unsent)?;
                let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(begun)?;
                tokio::spawn(end(backend.address.clone(), connection));
                sender
            }
        };
        let (response, is_reusable) = rewritten(sender.send_request(request).await.map_err(failed)?)?;
        let mut senders = lock(&backend.senders.http1);
        senders.retain(|sender| !sender.is_closed());
        // It is ready again once the answer was read.
        if is_reusable && !closes && senders.len() < SENDERS_MAX && pool.proxy.is_none() {
            senders.push(sender);
        }
        Ok(response)
    };
    let late = || io::Error::from(io::ErrorKind::TimedOut);
    tokio::select! {
        biased;
        response = answering => Ok((response?, moving)),
        awaits_caller = moving.stopped(Duration::from_millis(pool.answer_ms)) => Err(match awaits_caller {
            true => Trouble::Caller(late()),
            false => Trouble::Program { why: late(), is_harmless },
        }),
    }
}

async fn end(backend: String, connection: impl Future<Output = hyper::Result<()>>) {
    if let Err(error) = connection.await {
        tracing::debug!(backend, %error, "a connection to a program broke");
    }
}

/// Hands on a request that came by HTTP/1.1 to a program that speaks HTTP/2.
pub(crate) async fn relay(
    (client, caller): (&mut Wire<Connection>, &Caller),
    written: &[u8],
    plan: &mut Plan,
    pool: &Pool,
    backend: &Backend,
) -> Result<(u16, Next), Trouble> {
    let refused = |why: &'static str| Trouble::Caller(io::Error::new(io::ErrorKind::InvalidData, why));
    let (request, with_head) = {
        let mut room = slots();
        let read = service_http1::Request::read(written, &mut room);
        let Ok(Some((head, end))) = read else {
            return Err(refused("a request cannot be written for HTTP/2"));
        };
        let uri = format!("http://{}{}", head.host, head.target);
        let mut request = Request::builder().method(head.method).uri(uri).version(Version::HTTP_2);
        for header in head.headers.iter().filter(|header| !is_hop_by_hop(header.name)) {
            if !header.name.eq_ignore_ascii_case("host") {
                request = request.header(header.name, header.value);
            }
        }
        let request = request.body(()).map_err(|_| refused("a request cannot be written for HTTP/2"))?;
        let (mut passing, mut data) = (Passing::new(plan.framing), Vec::new());
        let bytes = &written[end..];
        passing.take_data(bytes, &mut data).map_err(|broken| Trouble::Caller(io::Error::other(broken)))?;
        (request, Bytes::from(data))
    };
    let response = if plan.body.is_done() {
        let body = Full::new(with_head).map_err(Failure::from).boxed_unsync();
        send(&pool.config, backend, caller, request.map(|()| body)).await?.0
    } else {
        let (upload, body) = Upload::new(with_head);
        let mut sending = Box::pin(send(&pool.config, backend, caller, request.map(|()| body)));
        tokio::select! {
            response = &mut sending => response?.0,
            uploaded = upload.run(client, &mut plan.body) => {
                uploaded.map_err(Trouble::Caller)?;
                sending.await?.0
            }
        }
    };
    let status = response.status().as_u16();
    let next = hand_back(&mut client.stream, plan, response).await.map_err(Trouble::Caller)?;
    Ok((status, next))
}

/// Answers by HTTP/1.1 what a program has answered by HTTP/2.
async fn hand_back(client: &mut Connection, plan: &Plan, response: Response<Incoming>) -> io::Result<Next> {
    let patience = Duration::from_millis(plan.route.pool.config.answer_ms);
    let (head, mut body) = response.into_parts();
    let is_bare = plan.to_head || matches!(head.status.as_u16(), 204 | 304);
    let has_length = is_bare || head.headers.contains_key(CONTENT_LENGTH) || body.is_end_stream();
    let is_chunked = !has_length && plan.is_modern;
    let next = match plan.keeps_alive && plan.body.is_done() && (has_length || plan.is_modern) {
        true => Next::Another,
        false => Next::None,
    };
    let mut text = format!("HTTP/1.1 {}\r\n", head.status).into_bytes();
    for (name, value) in &head.headers {
        [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"]
            .into_iter()
            .for_each(|part| text.extend_from_slice(part));
    }
    if !is_bare && body.is_end_stream() && !head.headers.contains_key(CONTENT_LENGTH) {
        text.extend_from_slice(b"content-length: 0\r\n");
    }
    if is_chunked {
        text.extend_from_slice(b"transfer-encoding: chunked\r\n");
    }
    if next == Next::None {
        text.extend_from_slice(b"connection: close\r\n");
    }
    text.extend_from_slice(b"\r\n");
    client.write_all(&text).await?;
    let mut missing = http2_head::content_length(&head.headers).filter(|_| !is_bare);
    let wrong_length = || io::Error::other("the response's body differs from its content-length");
    // An answer without a body is not read on: the length that it tells of would be missed.
    while !is_bare && let Some(frame) = timeout(patience, body.frame()).await? {
        let Ok(data) = frame.map_err(io::Error::other)?.into_data() else { continue };
        if let Some(missing) = &mut missing {
            *missing = missing.checked_sub(data.len() as u64).ok_or_else(wrong_length)?;
        }
        if is_chunked && !data.is_empty() {
            client.write_all(format!("{:x}\r\n", data.len()).as_bytes()).await?;
        }
        client.write_all(&data).await?;
        if is_chunked && !data.is_empty() {
            client.write_all(b"\r\n").await?;
        }
    }
    // hyper reports a stream that was reset with NO_ERROR as complete. The client would read the next response as the rest.
    if missing.is_some_and(|missing| missing > 0) {
        return Err(wrong_length());
    }
    if is_chunked {
        client.write_all(b"0\r\n\r\n").await?;
    }
    Ok(next)
}

/// Serves a connection that speaks HTTP/2.
pub(crate) async fn serve(
    balancer: &Arc<Balancer>,
    connection: Connection,
    caller: Caller,
) -> Result<(), Failure> {
    let caller = Arc::new(caller);
    let answer = service_fn(|request| {
        let (balancer, caller) = (balancer.clone(), caller.clone());
        async move { Ok::<_, Infallible>(answer(&balancer, &caller, request).await) }
    });
    let serving = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(Some(Duration::from_secs(30)))
        .serve_connection(TokioIo::new(connection), answer);
    let mut serving = std::pin::pin!(serving);
    tokio::select! {
        served = &mut serving => return Ok(served?),
        () = balancer.host.stopping() => serving.as_mut().graceful_shutdown(),
    }
    Ok(serving.await?)
}

fn refusal(balancer: &Balancer, status: StatusCode, why: String) -> Response<Body> {
    balancer.refused(status.as_u16());
    let body = Full::new(Bytes::from(why + "\n")).map_err(Failure::from).boxed_unsync();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
}

async fn answer(balancer: &Balancer, caller: &Caller, request: Request<Incoming>) -> Response<Body> {
    let (mut head, body) = request.into_parts();
    let destination = match Destination::of(&head) {
        Ok(destination) => destination,
        Err(why) => return refusal(balancer, StatusCode::BAD_REQUEST, why.to_owned()),
    };
    let Some(route) = balancer.table().route(&destination.host, &destination.target).cloned() else {
        return refusal(balancer, StatusCode::NOT_FOUND, "no route leads from this host and path".to_owned());
    };
    let through = head.headers.get_all(FORWARDED_FOR).iter().map(HeaderValue::as_bytes);
    let behind = caller.behind(through);
    if route.limit.as_ref().is_some_and(|limit| !limit.admits(behind.unwrap_or(caller.address))) {
        let why = "too many requests come from this address";
        return refusal(balancer, StatusCode::TOO_MANY_REQUESTS, why.to_owned());
    }
    balancer.budget.earn();
    let key = key_of(&route.pool.config.key, (caller, behind), &head.headers, &destination.target);
    let (length, to_http2) = (body.size_hint().exact(), route.pool.config.http2);
    if let Err(error) = http2_head::rewrite_request(&mut head, length, caller, &destination, to_http2) {
        return refusal(
            balancer,
            StatusCode::BAD_REQUEST,
            format!("the request cannot be forwarded: {error}"),
        );
    }
    let (status, why) = match ask(balancer, caller, &route, key, (head, body)).await {
        Ok(response) => return response,
        Err(refused) => refused,
    };
    refusal(balancer, status, why)
}

fn key_of(key: &Key, (caller, behind): (&Caller, Option<IpAddr>), headers: &HeaderMap, target: &str) -> u64 {
    let cookie = |name: &str| {
        let cookies = headers.get_all("cookie").iter().filter_map(|value| value.to_str().ok());
        let mut pairs = cookies.flat_map(|list| list.split(';')).map(str::trim);
        pairs
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
            .map(|value| draw(value.as_bytes(), 0))
    };
    let said = match key {
        Key::Address => None,
        Key::Path => Some(draw(target.as_bytes(), 0)),
        Key::Header(name) => headers.get(name).map(|value| draw(value.as_bytes(), 0)),
        Key::Cookie(name) => cookie(name),
    };
    said.or_else(|| Some(draw(behind?.to_string().as_bytes(), 0))).unwrap_or(caller.key)
}

/// Sends a request to one program after the other, as far as that does no harm.
async fn ask(
    balancer: &Balancer,
    caller: &Caller,
    route: &Route,
    key: u64,
    (head, body): (Parts, Incoming),
) -> Result<Response<Body>, (StatusCode, String)> {
    let pool = &route.pool;
    let is_repeatable = body.is_end_stream() && head.method.is_idempotent();
    let (mut tries, mut body) = (Tries::new(pool, &balancer.budget), Some(body));
    loop {
        let (member, work) =
            tries.next(key).map_err(|nobody| (StatusCode::SERVICE_UNAVAILABLE, nobody.to_string()))?;
        let backend = &pool.members[member].backend;
        let body = match body.take() {
            Some(body) => body.map_frame(http2_head::filter_trailers).map_err(Failure::from).boxed_unsync(),
            None => Full::new(Bytes::new()).map_err(Failure::from).boxed_unsync(),
        };
        match send(&pool.config, backend, caller, Request::from_parts(head.clone(), body)).await {
            Ok((response, moving)) => {
                tries.answered(member, response.status().as_u16());
                let limit = Duration::from_millis(pool.config.answer_ms);
                return Ok(response.map(|body| moving.answered(body, limit, work)));
            }
            Err(Trouble::Program { why, .. }) => {
                tries.failed(member, &why, is_repeatable).map_err(|(status, why)| {
                    (StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY), why)
                })?;
            }
            Err(Trouble::Caller(why)) if why.kind() == io::ErrorKind::TimedOut => {
                return Err((StatusCode::REQUEST_TIMEOUT, "the rest of the request did not come".to_owned()));
            }
            Err(Trouble::Caller(why)) => return Err((StatusCode::BAD_REQUEST, why.to_string())),
        }
    }
}
