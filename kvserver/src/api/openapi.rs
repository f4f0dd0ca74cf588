//! `/openapi.json`: the API's description, made of what the routes tell of themselves.

use crate::api::refusals::{HEAD_TOO_LARGE, OF_LOOKS};
use crate::api::{self, headers};
use crate::http::about::{About, Content, Header, Parameter, Place, Status};
use crate::http::exchange::Asked;
use crate::http::front::{self, Response};
use crate::http::json;
use crate::http::needs::Needs;
use crate::http::problem::Problem;
use crate::http::route::{self, Endpoint, READ, Route, Routes};
use crate::http::schemas::{SchemaDirection, Schemas, portable};
use bytes::Bytes;
use proto::Right;
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

pub(super) const ROUTES: &[Route] = &[Route {
    path: "/openapi.json",
    endpoints: &[Endpoint {
        methods: READ,
        answer: |exchange| Box::pin(exchange.look(openapi)),
        needs: Needs::Anything(Right::Read),
        about: &ABOUT,
    }],
}];

const ABOUT: About = About {
    id: "openapi",
    summary: "This document",
    answers: &[Status::new(200, "OpenAPI 3.1.", &[])
        .with(&[Content { kind: json::TYPE, schema: |_| json!({"type": "object"}) }])],
    refuses: &[OF_LOOKS],
    ..About::NOTHING
};

/// What holds for all endpoints.
const DESCRIPTION: &str = "A replicated key/value store. Besides what is listed for each operation: a path that is not \
    served is 404 `unknown_path`, a method that a path does not have is 405 with `Allow`, both as problem documents; a head \
    that is no HTTP is a bare 400, one whose target is too long may be a bare 414, one that does not arrive in time 408, and a \
    connection that finds no place 503; the connection closes after those. An operation without a request body rejects any but \
    an empty one or `{}` with 400.";

const REQUEST_ID: Parameter = Parameter::header(
    "Flotilla-Request-Id",
    "32 hexadecimal digits; any other form is replaced. Goes through answers, logs and traces. X-Request-Id is taken, too.",
    || json!({"type": "string"}),
)
.shared("RequestId");

async fn openapi(asked: Asked<'_>) -> Result<Response, Problem> {
    static PAGE: LazyLock<Bytes> = LazyLock::new(|| json::write(&page(api::ROUTES)).into());
    asked.query()?;
    Ok(front::body(json::TYPE, PAGE.clone()))
}

/// The description of `routes`.
fn page(routes: Routes) -> Value {
    let mut parts = Parts::default();
    let mut paths = Map::new();
    for (_, route) in route::all(routes) {
        let mut methods = Map::new();
        for endpoint in route.endpoints {
            for method in endpoint.methods {
                methods.insert(method.to_lowercase(), parts.operation(endpoint, method));
            }
        }
        paths.insert(route.path.into(), methods.into());
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": "flotilla", "version": "1", "description": DESCRIPTION},
        "paths": paths,
        // A node may or may not require tokens.
        "security": [{"token": []}, {}],
        "components": {
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
            "parameters": parts.parameters,
            "headers": parts.headers,
            "responses": parts.responses,
            "schemas": parts.schemas.0,
        },
    })
}

/// What several operations refer to, by name.
#[derive(Default)]
struct Parts {
    parameters: Map<String, Value>,
    headers: Map<String, Value>,
    responses: Map<String, Value>,
    schemas: Schemas,
}

impl Parts {
    fn operation(&mut self, endpoint: &Endpoint, method: &str) -> Value {
        let about = endpoint.about;
        // What answers GET, too, has one name for both.
        let is_second = endpoint.methods.first().is_some_and(|first| *first != method);
        let id = if is_second { format!("{}Head", about.id) } else { about.id.into() };
        let parameters: Vec<Value> =
            about.takes.iter().chain([&REQUEST_ID]).map(|parameter| self.parameter(parameter)).collect();
        let statuses =
            about.answers.iter().chain(about.refuses.iter().copied().flatten()).chain([&HEAD_TOO_LARGE]);
        let responses: Map<String, Value> =
            statuses.map(|status| (status.code.to_string(), self.response(status, method))).collect();
        let mut operation = json!({"operationId": id, "summary": about.summary, "parameters": parameters, "responses": responses});
        if !about.details.is_empty() {
            operation["description"] = about.details.into();
        }
        if let Some(body) = about.body {
            let content = self.content(body.contents);
            operation["requestBody"] = json!({"required": body.is_required, "content": content});
        }
        operation
    }

    fn parameter(&mut self, parameter: &Parameter) -> Value {
        let place = match parameter.place {
            Place::Path => "path",
            Place::Query => "query",
            Place::Header => "header",
        };
        let mut schema = (parameter.schema)();
        schema["description"] = parameter.says.into();
        let mut schema = portable(schema, SchemaDirection::Request);
        let description = schema.as_object_mut().and_then(|keywords| keywords.remove("description"));
        let mut told = json!({"name": parameter.name, "in": place, "schema": schema});
        if parameter.is_required {
            told["required"] = true.into();
        }
        if let Some(description) = description.filter(|description| description != "") {
            told["description"] = description;
        }
        if let Some((name, value)) = parameter.example {
            told["examples"] = json!({name: {"value": value}});
        }
        match parameter.part {
            Some(part) => refer(&mut self.parameters, "parameters", part, told),
            None => told,
        }
    }

    fn response(&mut self, status: &Status, method: &str) -> Value {
        // What answers many methods tells itself which headers only reads have.
        let of_reads: &[Header] = match status.part.is_none() && READ.contains(&method) {
            true => &[headers::CACHE_CONTROL, headers::CONTENT_TYPE_OPTIONS],
            false => &[],
        };
        let headers = [headers::REQUEST_ID].iter().chain(status.headers).chain(of_reads);
        let headers: Map<String, Value> =
            headers.map(|header| (header.name.into(), self.header(header))).collect();
        let mut told = json!({"description": status.says, "headers": headers});
        // A generated client would try to parse the body that a response to HEAD does not have.
        let omits_body = method == "HEAD" && !status.contents.is_empty();
        if !status.contents.is_empty() && !omits_body {
            told["content"] = self.content(status.contents);
        }
        match status.part {
            Some(part) if omits_body => refer(&mut self.responses, "responses", &format!("{part}Head"), told),
            Some(part) => refer(&mut self.responses, "responses", part, told),
            None => told,
        }
    }

    fn header(&mut self, header: &Header) -> Value {
        let told = json!({"description": header.says, "schema": portable((header.schema)(), SchemaDirection::Response)});
        refer(&mut self.headers, "headers", header.part, told)
    }

    fn content(&mut self, contents: &[Content]) -> Value {
        let told = contents.iter().map(|content| {
            let schema = (content.schema)(&mut self.schemas);
            (content.kind.to_owned(), json!({"schema": schema}))
        });
        Value::Object(told.collect())
    }
}

/// Adds a part of the page under its name, and refers to it.
fn refer(parts: &mut Map<String, Value>, kind: &str, name: &str, told: Value) -> Value {
    parts.insert(name.into(), told);
    json!({"$ref": format!("#/components/{kind}/{name}")})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::problem::PROBLEM_TYPE;
    use std::collections::BTreeSet;

    /// Every reference leads to a part, every part is referred to, and no two things of a kind share a name.
    #[test]
    fn the_page_holds_together() {
        let page = page(api::ROUTES);
        let mut referred = BTreeSet::new();
        references(&page, &mut referred);
        for reference in &referred {
            assert!(page.pointer(reference).is_some(), "{reference}");
        }
        let parts = page["components"].as_object().unwrap().iter();
        let parts = parts.filter(|(kind, _)| *kind != "securitySchemes").flat_map(|(kind, parts)| {
            parts.as_object().unwrap().keys().map(move |name| format!("/components/{kind}/{name}"))
        });
        assert_eq!(referred, parts.collect());
        let operations =
            page["paths"].as_object().unwrap().values().flat_map(|path| path.as_object().unwrap());
        let ids: Vec<&str> = operations.map(|(_, told)| told["operationId"].as_str().unwrap()).collect();
        assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len(), "{ids:?}");
    }

    fn references(value: &Value, found: &mut BTreeSet<String>) {
        match value {
            Value::Array(values) => values.iter().for_each(|value| references(value, found)),
            Value::Object(members) => {
                let reference = members.get("$ref").and_then(Value::as_str);
                found.extend(reference.and_then(|reference| reference.strip_prefix('#')).map(str::to_owned));
                members.values().for_each(|value| references(value, found));
            }
            _ => {}
        }
    }

    /// The description has nothing that a client generator skips or turns into broken code.
    #[test]
    fn generators_can_use_every_part() {
        let page = page(api::ROUTES);
        check_portable(&page, "");
        for name in page["components"]["schemas"].as_object().unwrap().keys() {
            assert!(!name.starts_with("New"), "in Go, {name} is the name of a constructor");
        }
    }

    fn check_portable(value: &Value, pointer: &str) {
        match value {
            Value::Array(values) => values.iter().for_each(|value| check_portable(value, pointer)),
            Value::Object(members) => {
                for keyword in ["oneOf", "const", "default", "prefixItems"] {
                    assert!(!members.contains_key(keyword), "{pointer} has {keyword}");
                }
                assert!(value["type"] != "integer" || value["format"] == "int64", "{pointer} has 32 bits");
                assert!(
                    value["in"] != "query" || value["schema"]["type"] != "object",
                    "{pointer} is an object"
                );
                if let Some(content) = value["content"].as_object() {
                    let known = [json::TYPE, PROBLEM_TYPE, Content::BYTES.kind, Content::TEXT.kind];
                    let is_known = content.keys().all(|kind| known.contains(&kind.as_str()));
                    assert!(
                        content.len() == 1 && is_known,
                        "{pointer} has {:?}",
                        content.keys().collect::<Vec<_>>()
                    );
                }
                members.iter().for_each(|(name, value)| check_portable(value, &format!("{pointer}/{name}")));
            }
            _ => {}
        }
    }

    /// Each name in a path's braces is a parameter that is told of, and no other is.
    #[test]
    fn parameters_of_paths_are_told() {
        for (_, route) in route::all(api::ROUTES) {
            let named: Vec<&str> =
                route.path.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0)).collect();
            for endpoint in route.endpoints {
                let takes = endpoint.about.takes.iter().filter(|parameter| parameter.place == Place::Path);
                assert_eq!(
                    takes.map(|parameter| parameter.name).collect::<Vec<_>>(),
                    named,
                    "{}",
                    route.path
                );
            }
        }
    }
}
