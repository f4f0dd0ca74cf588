//! `/v1/spaces`: spaces listed, created, changed and removed; and the paths of keys, with the name of their space in front.

use crate::api::calls::{
    ATTACH_LEASE, CONSISTENCY, IF_LEASE, IF_MATCH, IF_NONE_MATCH, KEY_TTL, MAX_LAG, ONCE, TIMEOUT, TOKEN,
    TOKENS,
};
use crate::api::controller::{self, CHANGE, CHANGE_AS_SAID, Changing, IF_EPOCH, at_epoch};
use crate::api::keys::{KEY, NEW_KEY};
use crate::api::refusals::{
    INSUFFICIENT_STORAGE, KEY_REUSED, NOTHING_THERE, OF_BODIES, OF_LOOKS, OF_WORK, PRECONDITION_FAILED,
    TOO_MANY_REQUESTS, UNAVAILABLE, UNKNOWN_SPACE,
};
use crate::api::{batch, headers, keys, listing};
use crate::http::about::{About, Body, Content, Parameter, Status};
use crate::http::exchange::Asked;
use crate::http::front::Response;
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::route::{Endpoint, READ, Route};
use crate::service::{NewSpaceJson, SpaceChangeJson, SpacesJson};
use proto::{ControllerChange, Epoch, Right};
use serde_json::json;

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/spaces",
        endpoints: &[
            Endpoint {
                methods: READ,
                answer: |exchange| Box::pin(exchange.work(list)),
                needs: Needs::Cluster(Right::Read),
                about: &LIST,
            },
            Endpoint {
                methods: &["POST"],
                answer: |exchange| Box::pin(exchange.work(add)),
                needs: Needs::Cluster(Right::Admin),
                about: &ADD,
            },
        ],
    },
    Route {
        path: "/v1/spaces/{space}",
        endpoints: &[
            Endpoint {
                methods: &["PUT"],
                answer: |exchange| Box::pin(exchange.work(set)),
                needs: Needs::Cluster(Right::Admin),
                about: &SET,
            },
            Endpoint {
                methods: &["DELETE"],
                answer: |exchange| Box::pin(exchange.work(remove)),
                needs: Needs::Cluster(Right::Admin),
                about: &REMOVE,
            },
        ],
    },
    Route {
        path: "/v1/spaces/{space}/kv/{key}",
        endpoints: &[
            Endpoint {
                methods: &["GET"],
                answer: |exchange| Box::pin(exchange.work(keys::read)),
                needs: Needs::Keys(Right::Read),
                about: &GET,
            },
            Endpoint {
                methods: &["HEAD"],
                answer: |exchange| Box::pin(exchange.work(keys::read)),
                needs: Needs::Keys(Right::Read),
                about: &HEAD,
            },
            Endpoint {
                methods: &["PUT"],
                answer: |exchange| Box::pin(exchange.work(keys::write)),
                needs: Needs::Keys(Right::Write),
                about: &PUT,
            },
            Endpoint {
                methods: &["POST"],
                answer: |exchange| Box::pin(exchange.work(keys::write)),
                needs: Needs::Keys(Right::Write),
                about: &APPEND,
            },
            Endpoint {
                methods: &["DELETE"],
                answer: |exchange| Box::pin(exchange.work(keys::write)),
                needs: Needs::Keys(Right::Write),
                about: &DELETE,
            },
        ],
    },
    Route {
        path: "/v1/spaces/{space}/kv",
        endpoints: &[Endpoint {
            methods: READ,
            answer: |exchange| Box::pin(exchange.work(listing::list)),
            needs: Needs::Keys(Right::Read),
            about: &LIST_KEYS,
        }],
    },
    Route {
        path: "/v1/spaces/{space}/batch",
        endpoints: &[Endpoint {
            methods: &["POST"],
            answer: |exchange| Box::pin(exchange.work(batch::batch)),
            needs: Needs::Anything(Right::Read),
            about: &BATCH,
        }],
    },
];

pub(super) const SPACE: Parameter = Parameter::path(
    "space",
    "The name of a space.",
    || json!({"type": "string", "pattern": "^[a-z0-9][a-z0-9._-]{0,63}$"}),
);

/// One that may be changed.
const OTHER: Parameter = Parameter { says: "The name of a space other than `default`.", ..SPACE };

const LIST: About = About {
    id: "listSpaces",
    summary: "List the spaces, with what each holds",
    takes: &[TIMEOUT],
    answers: &[Status::new(200, "All of them, `default` first.", &[headers::EPOCH])
        .with(&[Content::given::<SpacesJson>()])],
    refuses: &[OF_LOOKS, &[TOO_MANY_REQUESTS, UNAVAILABLE]],
    ..About::NOTHING
};

const ADD: About = About {
    id: "addSpace",
    summary: "Create a space",
    body: Some(Body { is_required: true, contents: &[Content::taken::<NewSpaceJson>()] }),
    ..CHANGE_AS_SAID
};

const SET: About = About {
    id: "setSpace",
    summary: "Change what a space may hold, and what callers may do with its keys",
    details: "What is left out stays as it is; `null` takes a limit away.",
    takes: &[OTHER, IF_EPOCH, TIMEOUT],
    body: Some(Body { is_required: true, contents: &[Content::taken::<SpaceChangeJson>()] }),
    ..CHANGE_AS_SAID
};

const REMOVE: About = About {
    id: "removeSpace",
    summary: "Remove a space with all its keys",
    takes: &[OTHER, IF_EPOCH, TIMEOUT],
    ..CHANGE
};

const GET: About = About {
    id: "getInSpace",
    takes: &[SPACE, KEY, CONSISTENCY, MAX_LAG, TIMEOUT, IF_MATCH, IF_NONE_MATCH, TOKEN],
    refuses: &[OF_WORK, &[NOTHING_THERE, PRECONDITION_FAILED]],
    ..keys::GET
};

const HEAD: About = About { id: "headInSpace", takes: GET.takes, refuses: GET.refuses, ..keys::HEAD };

const PUT: About = About {
    id: "putInSpace",
    takes: &[SPACE, NEW_KEY, TIMEOUT, IF_MATCH, IF_NONE_MATCH, ONCE, IF_LEASE, ATTACH_LEASE, KEY_TTL],
    refuses: &[OF_WORK, OF_BODIES, &[UNKNOWN_SPACE, PRECONDITION_FAILED, KEY_REUSED, INSUFFICIENT_STORAGE]],
    ..keys::PUT
};

const APPEND: About = About { id: "appendInSpace", takes: PUT.takes, refuses: PUT.refuses, ..keys::APPEND };

const DELETE: About = About {
    id: "deleteInSpace",
    takes: &[SPACE, KEY, TIMEOUT, IF_MATCH, IF_NONE_MATCH, ONCE, IF_LEASE],
    refuses: &[OF_WORK, &[NOTHING_THERE, PRECONDITION_FAILED, KEY_REUSED]],
    ..keys::DELETE
};

const LIST_KEYS: About = About {
    id: "listInSpace",
    takes: &[
        SPACE,
        listing::PREFIX,
        listing::START,
        listing::LIMIT,
        listing::CURSOR,
        listing::KEYS_ONLY,
        CONSISTENCY,
        MAX_LAG,
        TIMEOUT,
    ],
    refuses: &[OF_WORK, &[UNKNOWN_SPACE]],
    ..listing::LIST
};

const BATCH: About = About {
    id: "batchInSpace",
    takes: &[SPACE, CONSISTENCY, MAX_LAG, TIMEOUT, ONCE, TOKEN, TOKENS],
    refuses: &[OF_WORK, OF_BODIES, &[UNKNOWN_SPACE]],
    ..batch::BATCH
};

async fn list(asked: Asked<'_>) -> Result<Response, Problem> {
    let query = asked.query()?;
    asked.front.deadline(&query)?;
    let spaces = asked.front.service.spaces().await?;
    Ok(at_epoch(Epoch(spaces.epoch), &spaces))
}

async fn add(mut asked: Asked<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&asked)?;
    let new: NewSpaceJson = controller::body(&mut asked).await?;
    changing.carry_out(ControllerChange::SpaceAdd(new.into())).await
}

async fn set(mut asked: Asked<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&asked)?;
    let change: SpaceChangeJson = controller::body(&mut asked).await?;
    let space = changing.space(asked.part("space")).await?;
    changing.carry_out(ControllerChange::SpaceSet { space, change: change.into() }).await
}

async fn remove(asked: Asked<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&asked)?;
    let space = changing.space(asked.part("space")).await?;
    changing.carry_out(ControllerChange::SpaceDrop { space }).await
}
