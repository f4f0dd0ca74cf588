//! Generates the OpenAPI document of a route table.

use crate::doc::{BodyContentDoc, ParameterDoc, ParameterLocation, ResponseDoc, ResponseHeaderDoc, RouteDoc};
use crate::pattern::PathPattern;
use crate::schemas::{SchemaDirection, SchemaRegistry, adapt_for_generators, without_null};
use crate::table::RouteTable;
use axum::http::Method;
use serde_json::{Map, Value, json};

/// The description that applies to all operations.
const DESCRIPTION: &str = "A replicated key/value store. Besides what is listed for each operation: a path that is not \
    served is 404 `unknown_path`, a method that a path does not have is 405 with `Allow`, both as problem documents; a head \
    that is no HTTP is a bare 400, one whose target is too long may be a bare 414, one that does not arrive in time 408, and a \
    connection over the limit 503; the connection closes after those. An operation without a request body rejects any but \
    an empty one or `{}` with 400.";

const REQUEST_ID_PARAMETER: ParameterDoc = ParameterDoc::optional_header(
    "Flotilla-Request-Id",
    "32 hexadecimal digits; any other form is replaced. Appears in responses, logs and traces. X-Request-Id is also accepted.",
    || json!({"type": "string"}),
)
.shared_as_component("RequestId");

const REQUEST_ID_HEADER: ResponseHeaderDoc = ResponseHeaderDoc::new(
    "Flotilla-Request-Id",
    "RequestId",
    "The request's id.",
    || json!({"type": "string", "pattern": "^[0-9a-f]{32}$"}),
);

/// The server sends this before it looks for a route.
const HEAD_TOO_LARGE: ResponseDoc = ResponseDoc::new(
    431,
    "The path, the query and the headers together are too large. The response has no problem document.",
)
.shared_as_component("HeadTooLarge");

/// Any other response of a service, which may pass on every error of the store.
const SERVICE_ERROR: ResponseDoc =
    ResponseDoc::problem(500, "The request failed.").shared_as_component("ServiceError");

/// The OpenAPI 3.1 document of the documented routes of `table`.
pub fn generate_openapi<H>(table: &RouteTable<H>) -> Value {
    let mut components = ComponentRegistry::default();
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {"title": "flotilla", "version": "1", "description": DESCRIPTION},
        // A node may or may not require tokens.
        "security": [{"token": []}, {}],
    });
    for entry in table.paths() {
        let path = entry.label.replace("{*", "{");
        for route in &entry.routes {
            let Some(doc) = &route.doc else { continue };
            for (index, method) in route.methods.iter().enumerate() {
                let name = method.as_str().to_lowercase();
                let mut operation = components.operation_object(doc, &entry.pattern, method);
                if route.is_deduplicated_by_server(method)
                    && let Some(parameters) = operation["parameters"].as_array_mut()
                {
                    parameters.push(components.parameter_json(&ParameterDoc::IDEMPOTENCY_KEY));
                }
                // The first method has the plain id: `list`, `listHead`.
                let suffix = if index == 0 { String::new() } else { name[..1].to_uppercase() + &name[1..] };
                operation["operationId"] = format!("{}{suffix}", doc.id).into();
                document["paths"][&path][name] = operation;
            }
            doc.extensions.iter().for_each(|(name, value)| document[name] = value.clone());
        }
    }
    document["components"] = json!({
        "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        "parameters": components.parameters,
        "headers": components.headers,
        "responses": components.responses,
        "schemas": components.schemas.named,
    });
    document
}

/// The named components that operations share.
#[derive(Default)]
struct ComponentRegistry {
    parameters: Map<String, Value>,
    headers: Map<String, Value>,
    responses: Map<String, Value>,
    schemas: SchemaRegistry,
}

impl ComponentRegistry {
    fn operation_object(&mut self, doc: &RouteDoc, pattern: &PathPattern, method: &Method) -> Value {
        self.schemas.service = doc.tag;
        let responses: Map<String, Value> = (doc.responses.values().chain([&HEAD_TOO_LARGE]))
            .map(|response| (response.status.to_string(), self.response_object(response, method)))
            .collect();
        let parameters = self.parameter_list(doc, pattern);
        let mut operation = json!({"summary": doc.summary, "parameters": parameters, "responses": responses});
        if !doc.details.is_empty() {
            operation["description"] = json!(doc.details);
        }
        if !doc.tag.is_empty() {
            operation["tags"] = json!([doc.tag]);
            operation["responses"]["default"] = self.response_object(&SERVICE_ERROR, method);
        }
        if let Some((content, is_required)) = doc.body {
            operation["requestBody"] =
                json!({"required": is_required, "content": self.content_object(content)});
        }
        operation
    }

    /// Those of the path come first, in the path's order: generated clients take them as positional arguments.
    fn parameter_list(&mut self, doc: &RouteDoc, pattern: &PathPattern) -> Vec<Value> {
        let (in_path, others): (Vec<&ParameterDoc>, _) =
            doc.parameters.iter().partition(|parameter| parameter.location == ParameterLocation::Path);
        let mut parameters = Vec::new();
        let path = doc.path.map_or(json!({"type": "string"}), |schema| schema());
        for (index, name) in pattern.placeholder_names().enumerate() {
            let schema = path["properties"].get(name).or(path["prefixItems"].get(index)).unwrap_or(&path);
            parameters.push(match in_path.iter().find(|parameter| parameter.name == name) {
                Some(parameter) => self.parameter_json(parameter),
                None => parameter_object(name, ParameterLocation::Path, schema.clone(), true),
            });
        }
        for query in &doc.queries {
            let schema = query();
            for (name, field) in schema["properties"].as_object().into_iter().flatten() {
                let is_required = schema["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
                parameters.push(parameter_object(name, ParameterLocation::Query, field.clone(), is_required));
            }
        }
        parameters.extend(
            others.into_iter().chain([&REQUEST_ID_PARAMETER]).map(|other| self.parameter_json(other)),
        );
        parameters
    }

    fn parameter_json(&mut self, parameter: &ParameterDoc) -> Value {
        let mut schema = (parameter.schema)();
        schema["description"] = parameter.description.into();
        let mut object = parameter_object(parameter.name, parameter.location, schema, parameter.is_required);
        if let Some((name, value)) = parameter.example {
            object["examples"] = json!({name: {"value": value}});
        }
        match parameter.component {
            Some(name) => register_component(&mut self.parameters, "parameters", name, object),
            None => object,
        }
    }

    fn response_object(&mut self, response: &ResponseDoc, method: &Method) -> Value {
        // A shared response serves several methods, and lists the headers of reads itself.
        let read_headers: &[ResponseHeaderDoc] = match response.component.is_none() && method.is_safe() {
            true => &[ResponseHeaderDoc::CACHE_CONTROL, ResponseHeaderDoc::CONTENT_TYPE_OPTIONS],
            false => &[],
        };
        let headers = [REQUEST_ID_HEADER].iter().chain(response.headers).chain(read_headers);
        let headers: Map<String, Value> =
            headers.map(|header| (header.name.into(), self.register_header(header))).collect();
        let mut object = json!({"description": response.description, "headers": headers});
        // A generated client would try to parse the body that a response to HEAD does not have.
        let omits_body = method == Method::HEAD && response.content.is_some();
        if let Some(content) = response.content.filter(|_| !omits_body) {
            object["content"] = self.content_object(content);
        }
        match response.component {
            Some(name) if omits_body => {
                register_component(&mut self.responses, "responses", &format!("{name}Head"), object)
            }
            Some(name) => register_component(&mut self.responses, "responses", name, object),
            None => object,
        }
    }

    fn register_header(&mut self, header: &ResponseHeaderDoc) -> Value {
        let schema = adapt_for_generators((header.schema)(), SchemaDirection::Response);
        let object = json!({"description": header.description, "schema": schema});
        register_component(&mut self.headers, "headers", header.component, object)
    }

    fn content_object(&mut self, content: BodyContentDoc) -> Value {
        json!({content.media_type: {"schema": (content.schema)(&mut self.schemas)}})
    }
}

/// A parameter as OpenAPI writes it; the description moves out of `schema`.
fn parameter_object(name: &str, location: ParameterLocation, schema: Value, is_required: bool) -> Value {
    let mut schema = adapt_for_generators(without_null(schema), SchemaDirection::Request);
    let description = schema.as_object_mut().and_then(|keywords| keywords.remove("description"));
    let mut object = json!({"name": name, "in": location, "schema": schema});
    if is_required {
        object["required"] = true.into();
    }
    if let Some(description) = description.filter(|description| description != "") {
        object["description"] = description;
    }
    object
}

/// Adds a component under its name, and returns a reference to it.
fn register_component(components: &mut Map<String, Value>, kind: &str, name: &str, object: Value) -> Value {
    components.insert(name.into(), object);
    json!({"$ref": format!("#/components/{kind}/{name}")})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::permission::RoutePermission;
    use crate::table::Route;
    use schemars::JsonSchema;

    #[derive(JsonSchema, serde::Serialize)]
    struct Filter {
        /// Only these.
        zone: String,
    }

    /// A service's operation has its tag, its path and query parameters, and schemas under the service's name.
    #[test]
    fn services_get_their_own_schemas() {
        let doc = RouteDoc::new("dnsFind", "Find")
            .with_tag("dns")
            .with_query_type::<Filter>()
            .with_required_body(BodyContentDoc::json_request_body::<Filter>());
        let doc = doc
            .with_json_response::<Filter>(200, "Found.")
            .with_responses(&[ResponseDoc::problem(409, "Busy.")]);
        let route = Route::new(&[Method::POST], "/v1/dns/{*name}", RoutePermission::Public, ()).with_doc(doc);
        let document = generate_openapi(&RouteTable::new(vec![], vec![route]));
        let operation = &document["paths"]["/v1/dns/{name}"]["post"];
        assert_eq!((&operation["operationId"], &operation["tags"]), (&json!("dnsFind"), &json!(["dns"])));
        assert_eq!(operation["parameters"][0]["name"], "name");
        let zone = json!({"name": "zone", "in": "query", "required": true, "description": "Only these.", "schema": {"type": "string"}});
        assert_eq!(operation["parameters"][1], zone);
        let schemas = document["components"]["schemas"].as_object().unwrap();
        assert_eq!(schemas.keys().collect::<Vec<_>>(), ["DnsFilter", "DnsFilterInput", "ServiceProblem"]);
        let body = &operation["requestBody"]["content"]["application/json"]["schema"];
        assert_eq!(body["$ref"], "#/components/schemas/DnsFilterInput");
        assert!(schemas["ServiceProblem"]["properties"]["code"].get("enum").is_none());
    }
}
