//! A connection that speaks HTTP/1.1, request by request, each handed on to a program that speaks it, too.
//!
//! Heads are written anew: what is about the connection stays behind, and who asked is added. Chunks are encoded anew, too.
//! A request that a program did not answer is sent to another where that does no harm: where it cannot have been carried out, or
//! doing so twice is the same as once.

use crate::backend::Backend;
use crate::balancer::Balancer;
use crate::caller::Caller;
use crate::config::Key;
use crate::headers::FORWARDED_FOR;
use crate::http1_head::{self, ClientCapabilities, ConnectionMode};
use crate::plan::{Next, Patience, Plan, Trouble};
use crate::table::Pool;
use crate::translate;
use crate::tries::Tries;
use service_host::Connection;
use service_http1::{Body, Framing, Request, Response, Wire, slots};
use service_recipes::draw;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// A body that has arrived with its head is sent with it, up to so many bytes: then it can be sent again.
const WITH_HEAD_MAX: usize = 64 << 10;

/// See the module.
pub(crate) struct Relay<'a> {
    balancer: &'a Balancer,
    client: Wire<Connection>,
    caller: Caller,
    /// The request as it is sent, with what of its body has come with it.
    request: Vec<u8>,
    answer: Vec<u8>,
    patience: Patience,
}

impl<'a> Relay<'a> {
    pub(crate) fn new(balancer: &'a Balancer, client: Wire<Connection>, caller: Caller) -> Self {
        let patience = Patience::new();
        Self { balancer, client, caller, request: Vec::new(), answer: Vec::new(), patience }
    }

    /// Hands on one request after the other, until the caller has no more.
    pub(crate) async fn run(mut self) -> io::Result<()> {
        while self.one().await? == Next::Another {}
        Ok(())
    }

    async fn one(&mut self) -> io::Result<Next> {
        let mut since = None;
        let mut plan = loop {
            let planned = {
                let mut room = slots();
                match Request::read(self.client.arrived(), &mut room) {
                    // A backend that answers 2xx to it would stop reading the connection as HTTP.
                    Ok(Some((request, _))) if request.method == "CONNECT" => {
                        return self.refuse(400, "CONNECT is not supported").await;
                    }
                    Ok(Some((request, end))) => {
                        Some((plan(self.balancer, &self.caller, &request, &mut self.request), end))
                    }
                    Ok(None) => None,
                    Err(refusal) => return self.refuse(refusal.status, refusal.why).await,
                }
            };
            match planned {
                Some((Some(plan), end)) => {
                    self.client.take(end);
                    break plan;
                }
                Some((None, _)) => return self.refuse(404, "no route leads from this host and path").await,
                None => {}
            }
            if !self.client.read_head(&mut since).await? {
                return Ok(Next::None);
            }
        };
        let began = Instant::now();
        let limit = plan.route.limit.clone();
        if limit.is_some_and(|limit| !limit.admits(plan.address)) {
            return self.refuse(429, "too many requests come from this address").await;
        }
        if plan.expects_leave {
            self.client.stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await?;
        }
        let arrived = self.client.arrived();
        let with_head = arrived.len().min(WITH_HEAD_MAX);
        let Ok(count) = plan.body.reframe(&arrived[..with_head], &mut self.request) else {
            return self.refuse(400, "the body's chunks are broken").await;
        };
        self.client.take(count);
        self.balancer.budget.earn();
        let (status, next) = self.ask(&mut plan).await?;
        if let Some(line) = &plan.line {
            let (caller, took) = (plan.address, began.elapsed());
            tracing::info!(%caller, status, ?took, pool = plan.route.pool.name, "{line}");
        }
        Ok(next)
    }

    /// Sends the request to one program after the other, as far as that does no harm.
    async fn ask(&mut self, plan: &mut Plan) -> io::Result<(u16, Next)> {
        let pool = plan.route.pool.clone();
        let mut tries = Tries::new(&pool, &self.balancer.budget);
        loop {
            let (member, _work) = match tries.next(plan.key) {
                Ok(chosen) => chosen,
                Err(nobody) => return Ok((503, self.refuse(503, &nobody.to_string()).await?)),
            };
            let backend = &pool.members[member].backend;
            let answered = match pool.config.http2 {
                true => {
                    let caller = (&mut self.client, &self.caller);
                    translate::relay(caller, &self.request, plan, &pool, backend).await
                }
                false => self.send(plan, &pool, backend).await,
            };
            match answered {
                Ok((status, next)) => {
                    tries.answered(member, status);
                    return Ok((status, next));
                }
                Err(Trouble::Caller(error)) => return Err(error),
                Err(Trouble::Program { why, is_harmless }) => {
                    if let Err((status, why)) = tries.failed(member, &why, is_harmless) {
                        return Ok((status, self.refuse(status, &why).await?));
                    }
                }
            }
        }
    }

    /// Sends the request on a connection that waits, or else on a new one.
    async fn send(
        &mut self,
        plan: &mut Plan,
        pool: &Pool,
        backend: &Backend,
    ) -> Result<(u16, Next), Trouble> {
        if pool.config.proxy.is_none()
            && plan.mode != ConnectionMode::Upgrade
            && let Some(wire) = backend.waiting()
        {
            match self.exchange(plan, pool, backend, wire).await {
                // The program may have closed it while the request was on its way.
                Err(Trouble::Program { is_harmless: true, .. }) => {}
                answered => return answered,
            }
        }
        let connected = backend.connect(&pool.config, (self.caller.peer, self.caller.local)).await;
        // Nothing was sent yet.
        let wire = connected.map_err(|why| Trouble::Program { why, is_harmless: true })?;
        self.exchange(plan, pool, backend, Wire::new(wire)).await
    }

    async fn exchange(
        &mut self,
        plan: &mut Plan,
        pool: &Pool,
        backend: &Backend,
        mut program: Wire<TcpStream>,
    ) -> Result<(u16, Next), Trouble> {
        let limit = Duration::from_millis(pool.config.answer_ms);
        let may_repeat = plan.is_safe && plan.body.is_done();
        let failed = |why| Trouble::Program { why, is_harmless: may_repeat };
        self.patience.within(limit, program.stream.write_all(&self.request)).await.map_err(failed)?;
        let (status, framing, is_reusable) = loop {
            let head = {
                let mut room = slots();
                let read = Response::read(program.arrived(), &mut room, plan.to_head);
                let read = read.map_err(|refusal| failed(io::Error::other(refusal)))?;
                if let Some((response, _)) = &read {
                    http1_head::check_status(response, plan.mode)
                        .map_err(|why| failed(io::Error::other(why)))?;
                }
                read.map(|(response, end)| {
                    // Others may come before the answer; the caller can do without them.
                    if response.status >= 200 || response.status == 101 {
                        let client =
                            ClientCapabilities { is_modern: plan.is_modern, keeps_alive: plan.keeps_alive };
                        self.answer.clear();
                        http1_head::write_response(&response, client, &mut self.answer);
                    }
                    (response.status, response.framing, http1_head::allows_reuse(&response, plan.mode), end)
                })
            };
            match head {
                Some((status @ (101 | 200..), framing, is_reusable, end)) => {
                    program.take(end);
                    break (status, framing, is_reusable);
                }
                Some((.., end)) => {
                    program.take(end);
                    continue;
                }
                None => {}
            }
            let is_open = match plan.body.is_done() {
                true => self.patience.within(limit, program.read()).await.map_err(failed)?,
                false => self.hand_on_body(plan, &mut program, limit).await?,
            };
            if !is_open {
                return Err(failed(io::ErrorKind::UnexpectedEof.into()));
            }
        };
        if status == 101 {
            return self.tunnel(program).await.map(|()| (status, Next::None)).map_err(Trouble::Caller);
        }
        let body = Body::new(framing).keeping_trailers();
        let is_whole = self.hand_back(plan, body, &mut program, limit).await.map_err(Trouble::Caller)?;
        if is_whole
            && is_reusable
            && plan.body.is_done()
            && program.arrived().is_empty()
            && pool.config.proxy.is_none()
        {
            backend.keep(program);
        }
        let goes_on = plan.keeps_alive && plan.body.is_done() && framing != Framing::UntilClose;
        let is_translated = !plan.is_modern && framing == Framing::Chunked;
        Ok((status, if goes_on && !is_translated { Next::Another } else { Next::None }))
    }

    /// Hands on what comes of the request's body, until the program says something; false where it has hung up.
    async fn hand_on_body(
        &mut self,
        plan: &mut Plan,
        program: &mut Wire<TcpStream>,
        limit: Duration,
    ) -> Result<bool, Trouble> {
        // What has been handed on cannot be sent again.
        let failed = |why| Trouble::Program { why, is_harmless: false };
        let mut chunks = Vec::new();
        loop {
            chunks.clear();
            let (count, outgoing) =
                next_part(&mut plan.body, self.client.arrived(), &mut chunks).map_err(Trouble::Caller)?;
            self.patience.within(limit, program.stream.write_all(outgoing)).await.map_err(failed)?;
            self.client.take(count);
            if plan.body.is_done() {
                return self.patience.within(limit, program.read()).await.map_err(failed);
            }
            let (client, told) = (&mut self.client, program.read());
            // The program waits for the caller: it is the caller that takes too long here.
            let more = self.patience.within(limit, async {
                tokio::select! {
                    read = told => Ok(Some(read)),
                    read = client.read() => match read? {
                        true => Ok(None),
                        false => Err(io::ErrorKind::UnexpectedEof.into()),
                    }
                }
            });
            if let Some(read) = more.await.map_err(Trouble::Caller)? {
                return read.map_err(failed);
            }
        }
    }

    /// Hands the answer's body back behind its head. True where it ended by itself, and not with the connection.
    async fn hand_back(
        &mut self,
        plan: &Plan,
        mut body: Body,
        program: &mut Wire<TcpStream>,
        limit: Duration,
    ) -> io::Result<bool> {
        let mut head = std::mem::take(&mut self.answer);
        loop {
            let arrived = program.arrived();
            let count;
            if !body.is_chunked() {
                count = body.take(arrived).map_err(io::Error::other)?;
                if head.is_empty() {
                    self.client.stream.write_all(&arrived[..count]).await?;
                } else {
                    head.extend_from_slice(&arrived[..count]);
                }
            } else if plan.is_modern {
                count = body.reframe(arrived, &mut head).map_err(io::Error::other)?;
            } else {
                // Who does not know chunks is given the data alone.
                count = body.take_data(arrived, &mut head).map_err(io::Error::other)?;
            }
            if !head.is_empty() {
                self.client.stream.write_all(&head).await?;
                head.clear();
            }
            program.take(count);
            if body.is_done() {
                self.answer = head;
                return Ok(true);
            }
            if !self.patience.within(limit, program.read()).await? {
                return match body.ends_with_connection() {
                    true => Ok(false),
                    false => Err(io::ErrorKind::UnexpectedEof.into()),
                };
            }
        }
    }

    /// Lets both sides go on in the protocol that they have agreed on.
    async fn tunnel(&mut self, mut program: Wire<TcpStream>) -> io::Result<()> {
        self.client.stream.write_all(&self.answer).await?;
        self.client.stream.write_all(program.arrived()).await?;
        program.stream.write_all(self.client.arrived()).await?;
        copy_bidirectional(&mut self.client.stream, &mut program.stream).await?;
        Ok(())
    }

    /// Answers for the balancer itself, and ends the connection: what follows a request that was not read cannot be told from it.
    async fn refuse(&mut self, status: u16, why: &str) -> io::Result<Next> {
        self.balancer.refused(status);
        let reason = hyper::StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
        let retry = if matches!(status, 429 | 503) { "retry-after: 1\r\n" } else { "" };
        let answer = format!(
            "HTTP/1.1 {status} {}\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {}\r\n{retry}connection: close\r\n\r\n{why}\n",
            reason.unwrap_or_default(),
            why.len() + 1,
        );
        self.client.stream.write_all(answer.as_bytes()).await?;
        Ok(Next::None)
    }
}

/// How many of the bytes that have `arrived` belong to `body`, and what to send for them. Only chunks are copied, to `chunks`.
fn next_part<'b>(
    body: &mut Body,
    arrived: &'b [u8],
    chunks: &'b mut Vec<u8>,
) -> io::Result<(usize, &'b [u8])> {
    if body.is_chunked() {
        let count = body.reframe(arrived, chunks).map_err(io::Error::other)?;
        return Ok((count, chunks));
    }
    let count = body.take(arrived).map_err(io::Error::other)?;
    Ok((count, &arrived[..count]))
}

/// Where a request goes; what is sent there is written to `out`. `None` where no route leads anywhere.
fn plan(balancer: &Balancer, caller: &Caller, request: &Request<'_, '_>, out: &mut Vec<u8>) -> Option<Plan> {
    let table = balancer.table();
    let route = table.route(request.host, request.target)?.clone();
    out.clear();
    let mode = http1_head::write_request(request, caller, out);
    let behind = caller.behind(request.headers_of(FORWARDED_FOR));
    Some(Plan {
        address: behind.unwrap_or(caller.address),
        key: key_of(&route.pool.config.key, (caller, behind), request),
        line: route.config.log.then(|| format!("{} {}{}", request.method, request.host, request.target)),
        route,
        body: Body::new(request.framing),
        framing: request.framing,
        to_head: request.method == "HEAD",
        is_safe: matches!(request.method, "GET" | "HEAD" | "OPTIONS" | "TRACE" | "PUT" | "DELETE")
            && mode != ConnectionMode::Upgrade,
        is_modern: request.is_modern,
        keeps_alive: request.keeps_alive,
        mode,
        expects_leave: request.expects_leave,
    })
}

/// By what callers are told apart.
fn key_of(key: &Key, (caller, behind): (&Caller, Option<IpAddr>), request: &Request<'_, '_>) -> u64 {
    let cookie = |name: &str| {
        let cookies = request.header("cookie").into_iter().flat_map(|list| list.split(|byte| *byte == b';'));
        let mut pairs = cookies.map(<[u8]>::trim_ascii);
        pairs.find_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    };
    let said = match key {
        Key::Address => None,
        Key::Path => Some(request.target.as_bytes()),
        Key::Header(name) => request.header(name),
        Key::Cookie(name) => cookie(name),
    };
    match (said, behind) {
        (Some(said), _) => draw(said, 0),
        (None, Some(behind)) => draw(behind.to_string().as_bytes(), 0),
        (None, None) => caller.key,
    }
}
