//! `/v1/last-change/{key}`: who changed a key last, and when.

use crate::api::calls::TIMEOUT;
use crate::api::keys::{self, KEY};
use crate::api::refusals::{NO_LAST_CHANGE, OF_WORK};
use crate::api::spaces::SPACE;
use crate::http::about::{About, Content, Status};
use crate::http::exchange::Asked;
use crate::http::front::Response;
use crate::http::json;
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::route::{Endpoint, Route};
use crate::service::LastChangeJson;
use proto::Right;
use proto::request::{LastChange, Operation};

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/last-change/{key}",
        endpoints: &[Endpoint {
            methods: &["GET"],
            answer: |exchange| Box::pin(exchange.work(last_change)),
            needs: Needs::Keys(Right::Read),
            about: &GET,
        }],
    },
    Route {
        path: "/v1/spaces/{space}/last-change/{key}",
        endpoints: &[Endpoint {
            methods: &["GET"],
            answer: |exchange| Box::pin(exchange.work(last_change)),
            needs: Needs::Keys(Right::Read),
            about: &GET_IN_SPACE,
        }],
    },
];

const GET: About = About {
    id: "lastChange",
    summary: "Who changed a key last, and when",
    details: "Only changes to the spaces in the setting `audit.writes` are recorded.",
    takes: &[KEY, TIMEOUT],
    answers: &[Status::new(200, "The last change.", &[]).with(&[Content::given::<LastChangeJson>()])],
    refuses: &[OF_WORK, &[NO_LAST_CHANGE]],
    ..About::NOTHING
};

const GET_IN_SPACE: About = About { id: "lastChangeInSpace", takes: &[SPACE, KEY, TIMEOUT], ..GET };

async fn last_change(asked: Asked<'_>) -> Result<Response, Problem> {
    let key = keys::key(&asked)?;
    let request = asked.request(asked.deadline()?, Operation::LastChange { key });
    let LastChange { token: who, at_ms, version, revision } = asked.send(request).await?;
    let (deleted, version) = (version.is_none(), version.unwrap_or_default().0);
    Ok(json::answer(&LastChangeJson { who, at_ms, deleted, version, revision: revision.0 }))
}
