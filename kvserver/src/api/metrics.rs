//! `/metrics`: what the front end and the node count.

use crate::api;
use crate::api::refusals::OF_LOOKS;
use crate::http::about::{About, Content, Status};
use crate::http::exchange::Asked;
use crate::http::front::{self, Response};
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::route::{self, Endpoint, READ, Route};
use crate::http::traffic::{InFlight, ToldAnswer};
use crate::service::{MetricKind, MetricsText};
use proto::Right;
use std::collections::BTreeSet;
use std::sync::LazyLock;

pub(super) const ROUTES: &[Route] = &[Route {
    path: "/metrics",
    endpoints: &[Endpoint {
        methods: READ,
        answer: |exchange| Box::pin(exchange.look(metrics)),
        needs: Needs::Cluster(Right::Read),
        about: &ABOUT,
    }],
}];

const ABOUT: About = About {
    id: "metrics",
    summary: "Metrics for Prometheus",
    answers: &[Status::new(200, "Text format 0.0.4.", &[]).with(&[Content::TEXT])],
    refuses: &[OF_LOOKS],
    ..About::NOTHING
};

/// What the routes say that they answer.
static TOLD: LazyLock<BTreeSet<ToldAnswer>> = LazyLock::new(|| {
    let endpoints = route::all(api::ROUTES)
        .flat_map(|(_, route)| route.endpoints.iter().map(|endpoint| (route.path, endpoint)));
    let answers = endpoints.flat_map(|(path, endpoint)| {
        let about = endpoint.about;
        let statuses = about.answers.iter().chain(about.refuses.iter().copied().flatten());
        statuses
            .flat_map(move |status| endpoint.methods.iter().map(move |method| (path, *method, status.code)))
    });
    answers.collect()
});

async fn metrics(asked: Asked<'_>) -> Result<Response, Problem> {
    asked.query()?;
    let front = asked.front;
    let mut page = MetricsText::default();
    let held = InFlight {
        requests: front.requests.held(),
        body_bytes: front.bodies.held(),
        answer_bytes: front.answers.held(),
        streams: front.streams.held(),
    };
    front.traffic.write(&mut page, held, &TOLD);
    let (name, help) = ("flotilla_http_connections_max", "Connections that are served at once.");
    page.single(name, MetricKind::Gauge, help, front.config.connections_max);
    let page = front
        .look(|node| {
            node.metrics(&mut page);
            page
        })
        .await;
    Ok(front::body(MetricsText::CONTENT_TYPE, page.into_string()))
}
