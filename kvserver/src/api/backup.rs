//! `POST /v1/backup`: what `flotilla backup` asks of replicas.

use crate::api::batch::{BINARY_TYPE, is_binary};
use crate::api::refusals::{MAP_CONFLICT, OF_BODIES, OF_WORK};
use crate::http::about::{About, Body, Content, Status};
use crate::http::exchange::Asked;
use crate::http::front::Response;
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::route::{Endpoint, Route};
use crate::service::Service;
use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use proto::request::Operation;
use proto::{Code, ControllerError, Level, Outcome, Right};
use std::time::Duration;
use tokio::time::Instant;

pub(super) const ROUTES: &[Route] = &[Route {
    path: "/v1/backup",
    endpoints: &[Endpoint {
        methods: &["POST"],
        answer: |exchange| Box::pin(exchange.work(back_up)),
        // The handler asks for more: a piece of a copy is no change of the cluster that is to be written down.
        needs: Needs::Anything(Right::Read),
        about: &BACK_UP,
    }],
}];

/// The longest question.
const QUESTION_BYTES_MAX: usize = 1 << 10;

/// How long a replica may take to answer.
const TIME: Duration = Duration::from_secs(5);

const BACK_UP: About = About {
    id: "backUp",
    summary: "Have a replica do something for a backup",
    details: "For `flotilla backup` of the same build, in messages of its own. It needs the role `backup` or `admin`. The command sends `application/vnd.flotilla.batch`, \
              and gets the same type back.",
    body: Some(Body { is_required: true, contents: &[Content::BYTES] }),
    answers: &[Status::new(200, "What the replica answers.", &[]).with(&[Content::BYTES])],
    refuses: &[OF_WORK, OF_BODIES, &[MAP_CONFLICT]],
    ..About::NOTHING
};

/// Refuses a cluster whose level is too low: no caller waits until an operator has raised it. A node that knows no map yet may
/// not know the level either.
fn admit(service: &dyn Service) -> Result<(), Problem> {
    let (level, needed) = (service.level(), Level::SPACES);
    match level < needed && service.cluster_map().is_ok() {
        true => Err(ControllerError::LevelTooLow { level, needed }.into()),
        false => Ok(()),
    }
}

async fn back_up(asked: Asked<'_>) -> Result<Response, Problem> {
    asked.caller.may_back_up()?;
    asked.query()?;
    admit(&*asked.front.service)?;
    let content_type = match asked.head.headers.get(CONTENT_TYPE) {
        Some(given) if given == Content::BYTES.kind => Content::BYTES.kind,
        _ if is_binary(&asked.head.headers)? => BINARY_TYPE,
        _ => return Err(Problem::unsupported_media_type(format!("content-type must be {BINARY_TYPE}"))),
    };
    let limits = asked.front.body_limits(QUESTION_BYTES_MAX, Code::BatchTooLarge);
    let (question, _held) = asked.body.read(limits).await?;
    let answer: Bytes = asked.send(asked.request(Instant::now() + TIME, Operation::Backup(question))).await?;
    asked.front.counted_body(content_type, answer, Outcome::None)
}
