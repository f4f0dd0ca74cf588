//! `/healthz` and `/readyz`: whether the process serves, and whether its replicas do.
//!
//! `/healthz` looks at nothing, and answers while everything else is stuck.

use crate::api::refusals::{OF_HEALTH, UNAVAILABLE};
use crate::http::about::{About, Content, Status};
use crate::http::exchange::Asked;
use crate::http::front::{self, Response};
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::route::{Endpoint, READ, Route};
use proto::{Code, Error};

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/healthz",
        endpoints: &[Endpoint {
            methods: READ,
            answer: |exchange| Box::pin(exchange.look(health)),
            needs: Needs::Nothing,
            about: &HEALTH,
        }],
    },
    Route {
        path: "/readyz",
        endpoints: &[Endpoint {
            methods: READ,
            answer: |exchange| Box::pin(exchange.look(ready)),
            needs: Needs::Nothing,
            about: &READY,
        }],
    },
];

const HEALTH: About = About {
    id: "health",
    summary: "Whether the process serves",
    answers: &[Status::new(200, "It does.", &[]).with(&[Content::TEXT])],
    refuses: &[OF_HEALTH],
    ..About::NOTHING
};

const READY: About = About {
    id: "ready",
    summary: "Whether this node's replicas, tokens and service endpoints are ready",
    answers: &[Status::new(200, "Yes.", &[]).with(&[Content::TEXT])],
    refuses: &[OF_HEALTH, &[UNAVAILABLE]],
    ..About::NOTHING
};

async fn health(asked: Asked<'_>) -> Result<Response, Problem> {
    asked.query()?;
    Ok(front::body("text/plain", "ok\n"))
}

async fn ready(asked: Asked<'_>) -> Result<Response, Problem> {
    asked.query()?;
    match asked.front.look(|node| node.readiness()).await {
        Ok(()) => Ok(front::body("text/plain", "ready\n")),
        Err(missing) => Err(Error::new(Code::Unavailable, missing).into()),
    }
}
