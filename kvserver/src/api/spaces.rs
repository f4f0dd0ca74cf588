//! `/v1/spaces`: lists, creates, changes and removes spaces, and adds the per-space variants of key routes.

use crate::api::calls::TIMEOUT;
use crate::api::controller::{self, Changing, at_epoch, change_doc};
use crate::api::headers;
use crate::api::refusals::{NOT_FOUND, NOTHING_THERE, TOO_MANY_REQUESTS, UNAVAILABLE, UNKNOWN_SPACE};
use crate::http::context::RequestContext;
use crate::http::response::Response;
use crate::http::route::{DELETE, GET_AND_HEAD, POST, PUT, Route, limited};
use crate::service::{NewSpaceJson, SpaceChangeJson, SpacesJson};
use http_routes::Permission::Cluster;
use http_routes::{Content, Parameter, Problem, ResponseDoc, RouteDoc};
use proto::{ControllerChange, Epoch, Right};
use serde_json::json;

pub(super) fn routes() -> Vec<Route> {
    let spaces =
        ResponseDoc::json::<SpacesJson>(200, "All of them, `default` first.").headers(&[headers::EPOCH]);
    vec![
        Route::new(GET_AND_HEAD, "/v1/spaces", Cluster(Right::Read), limited(list)).doc(
            RouteDoc::new("listSpaces", "List the spaces, with their usage")
                .parameters(&[TIMEOUT])
                .responses(&[spaces, TOO_MANY_REQUESTS, UNAVAILABLE]),
        ),
        Route::new(POST, "/v1/spaces", Cluster(Right::Admin), limited(add))
            .doc(change_doc("addSpace", "Create a space").body(Content::request::<NewSpaceJson>())),
        Route::new(PUT, "/v1/spaces/{space}", Cluster(Right::Admin), limited(set)).doc(
            change_doc("setSpace", "Change a space's limits and permissions")
                .details("Omitted fields are unchanged; `null` removes a limit.")
                .parameters(&[OTHER])
                .body(Content::request::<SpaceChangeJson>()),
        ),
        Route::new(DELETE, "/v1/spaces/{space}", Cluster(Right::Admin), limited(remove))
            .doc(change_doc("removeSpace", "Remove a space with all its keys").parameters(&[OTHER])),
    ]
}

const SPACE: Parameter = Parameter::path(
    "space",
    "The name of a space.",
    || json!({"type": "string", "pattern": "^[a-z0-9][a-z0-9._-]{0,63}$"}),
);

/// A space that may be changed.
const OTHER: Parameter = SPACE.description("The name of a space other than `default`.");

/// `routes`, and for each its twin below `/v1/spaces/{space}`.
pub(super) fn in_every_space(mut routes: Vec<Route>) -> Vec<Route> {
    let twin = |mut route: Route| {
        route.path = route.path.replacen("/v1", "/v1/spaces/{space}", 1);
        route.doc = route.doc.map(|mut doc| {
            doc.id += "InSpace";
            if doc.responses.get(&404).is_some_and(|response| response.component() == NOT_FOUND.component()) {
                doc = doc.responses(&[NOTHING_THERE]);
            }
            doc.parameters(&[SPACE]).default_responses(&[UNKNOWN_SPACE])
        });
        route
    };
    routes.extend(routes.clone().into_iter().map(twin));
    routes
}

async fn list(context: RequestContext<'_>) -> Result<Response, Problem> {
    let query = context.query()?;
    context.server.deadline(&query)?;
    let spaces = context.server.service.spaces().await?;
    Ok(at_epoch(Epoch(spaces.epoch), &spaces))
}

async fn add(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&context)?;
    let new: NewSpaceJson = controller::body(&mut context).await?;
    changing.carry_out(ControllerChange::SpaceAdd(new.into())).await
}

async fn set(mut context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&context)?;
    let change: SpaceChangeJson = controller::body(&mut context).await?;
    let space = changing.space(context.path_parameter("space")).await?;
    changing.carry_out(ControllerChange::SpaceSet { space, change: change.into() }).await
}

async fn remove(context: RequestContext<'_>) -> Result<Response, Problem> {
    let changing = Changing::of(&context)?;
    let space = changing.space(context.path_parameter("space")).await?;
    changing.carry_out(ControllerChange::SpaceDrop { space }).await
}
