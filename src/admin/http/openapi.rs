//! `/v1/openapi.json`: the OpenAPI document, generated from the table of routes. Response schemas are derived
//! from the types of the responses; `core_schemas` has the exceptions.

use super::problem::ProblemBody;
use super::regions::NewRegion;
use super::routes::{
    EVENTS, IF_CHANGED, IF_MATCH, KEY, LOCAL_PATHS, Parameter, ParameterType, QUORUM_HEADERS, ROUTES, RequestBody,
    Route, WATCH,
};
use crate::core_schemas::Settings;
use axum::Json;
use schemars::{SchemaGenerator, generate::SchemaSettings};
use serde_json::{Map, Value, json};

pub(super) async fn document() -> Json<Value> {
    Json(whole())
}

/// An error response.
struct Failure {
    status: u16,
    /// Its name among the document's responses.
    name: &'static str,
    about: &'static str,
    /// Headers of the answer.
    response_headers: &'static [(&'static str, &'static str)],
    /// Whether a route can return it.
    of: fn(&Route) -> bool,
}

const BEARER: &[(&str, &str)] = &[("WWW-Authenticate", "Bearer")];
const RETRY: &[(&str, &str)] = &[("Retry-After", "seconds to wait before the next try")];

const fn failure(status: u16, name: &'static str, about: &'static str, of: fn(&Route) -> bool) -> Failure {
    Failure { status, name, about, response_headers: &[], of }
}

fn changes(route: &Route) -> bool {
    route.method != "get"
}

fn asks_mesh(route: &Route) -> bool {
    !LOCAL_PATHS.contains(&route.path)
}

fn names_any(route: &Route) -> bool {
    route.path.contains('{')
}

const FAILURES: [Failure; 15] = [
    failure(400, "Invalid", "A parameter, header or setting is wrong; nothing changed", |route| {
        changes(route) || names_any(route) || !route.query.is_empty()
    }),
    Failure {
        response_headers: BEARER,
        ..failure(401, "UnknownToken", "The token is not known to this node", |_| true)
    },
    failure(403, "Denied", "The caller lacks the right, or a page of another origin asks for a change", |route| {
        route.right.is_some()
    }),
    failure(404, "NotFound", "There is no such node, region, namespace or key, or no layout yet", |route| {
        asks_mesh(route) && (names_any(route) || route.path == "/v1/ring")
    }),
    failure(
        409,
        "Refused",
        "A guard refused the change, or the key has another kind of value; nothing changed",
        changes,
    ),
    Failure {
        response_headers: QUORUM_HEADERS,
        ..failure(
            412,
            "Unmet",
            "The condition is not met; nothing changed. Headers tell the present version",
            |route| route.headers.contains(&IF_MATCH),
        )
    },
    failure(413, "TooLarge", "The body or the key is too long", |route| {
        route.body != RequestBody::Nothing || route.path.contains("{key}")
    }),
    Failure {
        response_headers: BEARER,
        ..failure(421, "OtherHost", "Without TLS: the request names another host", |_| true)
    },
    Failure {
        response_headers: BEARER,
        ..failure(426, "TlsNeeded", "Without TLS: the caller is on another machine", |_| true)
    },
    Failure {
        response_headers: RETRY,
        ..failure(429, "Overloaded", "Too much at once", |route| asks_mesh(route) || route.path == WATCH)
    },
    failure(501, "Unsupported", "The node that was asked is of an older version", asks_mesh),
    failure(502, "Strange", "The answer of a node does not fit the question: versions differ", asks_mesh),
    Failure { response_headers: RETRY, ..failure(503, "Unavailable", "Too few nodes can be reached", asks_mesh) },
    failure(504, "Unfinished", "Not known in time; maybe_applied tells whether a change may have been made", asks_mesh),
    failure(507, "OutOfMemory", "Memory is full, and nothing may be evicted", |route| {
        changes(route) && route.path == KEY
    }),
];

fn whole() -> Value {
    let mut settings = SchemaSettings::draft2020_12().for_serialize();
    settings.definitions_path = "/components/schemas".into();
    let (mut schemas, mut paths) = (settings.into_generator(), Map::new());
    for route in ROUTES {
        let path = paths.entry(route.path).or_insert_with(|| json!({}));
        path[route.method] = operation(route, &mut schemas);
    }
    let content = json!({ "application/problem+json": { "schema": schemas.subschema_for::<ProblemBody>() } });
    let failed =
        |it: &Failure| json!({ "description": it.about, "headers": headers(it.response_headers), "content": content });
    let responses: Map<String, Value> = FAILURES.iter().map(|it| (it.name.to_owned(), failed(it))).collect();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "meshwork",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Operate a mesh through any of its nodes. Errors are problem+json: detail says what failed, next what to do.",
        },
        "paths": paths,
        "components": {
            "schemas": schemas.take_definitions(true),
            "responses": responses,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

/// Describes response headers. All of them are optional.
fn headers(response_headers: &[(&str, &str)]) -> Value {
    let one = |(name, about): &(&str, &str)| {
        ((*name).to_owned(), json!({ "description": about, "schema": { "type": "string" } }))
    };
    Value::Object(response_headers.iter().map(one).collect())
}

fn parameter(parameter: &Parameter, location: &str) -> Value {
    let schema = match parameter.kind {
        ParameterType::Text => json!({ "type": "string" }),
        ParameterType::Boolean => json!({ "type": "boolean" }),
        ParameterType::Integer(least, u64::MAX) => json!({ "type": "integer", "format": "int64", "minimum": least }),
        ParameterType::Integer(least, most) => json!({ "type": "integer", "minimum": least, "maximum": most }),
        ParameterType::Number => json!({ "type": "number", "format": "double" }),
        ParameterType::Duration => json!({ "type": "string", "examples": ["250ms", "30s", "5m"] }),
    };
    let Parameter { name, is_required, about, .. } = parameter;
    json!({ "name": name, "in": location, "required": is_required, "description": about, "schema": schema })
}

fn operation(route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let in_path = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let in_path =
        in_path.map(|name| json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }));
    let in_query = route.query.iter().map(|it| parameter(it, "query"));
    let others = in_query.chain(route.headers.iter().map(|it| parameter(it, "header")));
    let good = match (route.response_schema, route.path) {
        (Some(schema), _) => json!({ "application/json": { "schema": schema(schemas) } }),
        (None, EVENTS | WATCH) => json!({ "text/event-stream": { "schema": { "type": "string" } } }),
        (None, _) => bytes(),
    };
    // Code generators use only one content type of a response, so the description names the other.
    let done = match (route.response_schema, route.path) {
        (None, KEY) => "The value. One with elements is JSON: then Meshwork-Kind tells its kind",
        _ => "Done",
    };
    let mut operation = json!({
        "operationId": id(route),
        "summary": route.about,
        "parameters": in_path.chain(others).collect::<Vec<_>>(),
        "responses": {
            "200": { "description": done, "headers": headers(route.response_headers), "content": good },
            "default": {
                "description": "Not done, or not known to be",
                "content": { "application/problem+json": { "schema": schemas.subschema_for::<ProblemBody>() } },
            },
        },
        // Without a token, a caller has the rights of its certificate, or those granted to the local machine.
        "security": [{ "token": [] }, {}],
    });
    for failure in FAILURES.iter().filter(|failure| (failure.of)(route)) {
        let response = json!({ "$ref": format!("#/components/responses/{}", failure.name) });
        operation["responses"][failure.status.to_string()] = response;
    }
    if route.headers.contains(&IF_CHANGED) {
        let about = "The value still has a version that If-None-Match names";
        operation["responses"]["304"] = json!({ "description": about, "headers": headers(route.response_headers) });
    }
    if let Some(right) = route.right {
        let other = route.other_right().map(|other| format!(" or {:?}", other.name())).unwrap_or_default();
        operation["description"] = format!("Needs the right {:?}{other}.", right.name()).into();
    }
    match route.body {
        RequestBody::Nothing => {}
        RequestBody::Settings => {
            let content = json!({ "application/json": { "schema": schemas.subschema_for::<Settings>() } });
            operation["requestBody"] = json!({ "required": false, "content": content });
        }
        RequestBody::Region => {
            let content = json!({ "application/json": { "schema": schemas.subschema_for::<NewRegion>() } });
            operation["requestBody"] = json!({ "required": true, "content": content });
        }
        RequestBody::Value => {
            operation["requestBody"] = json!({ "required": true, "content": bytes() });
        }
    }
    operation
}

/// The schema of a binary body. Code generators map it to bytes or a file, but cannot use an empty schema.
fn bytes() -> Value {
    json!({ "application/octet-stream": { "schema": { "type": "string", "format": "binary" } } })
}

/// An operation id such as `post_nodes_node_drain`: unique, and a valid identifier in any language.
fn id(route: &Route) -> String {
    let path = route.path.trim_start_matches("/v1/").replace(['/', '-', '.'], "_").replace(['{', '}'], "");
    format!("{}_{path}", route.method)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn everything_that_is_referred_to_is_there_and_every_operation_has_its_own_name() {
        let document = whole();
        let text = document.to_string();
        for target in text.split("\"#").skip(1).filter_map(|rest| rest.split('"').next()) {
            assert!(document.pointer(target).is_some(), "{target}");
        }
        let ids: BTreeSet<String> = ROUTES.iter().map(id).collect();
        assert_eq!(ids.len(), ROUTES.len());
    }

    /// The router adds the routes of the table in one loop. A route that is added beside it would have no entry.
    #[test]
    fn only_the_files_of_the_console_have_routes_outside_the_table() {
        let mut beside = Vec::new();
        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/http")).unwrap() {
            let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let code = text.split("#[cfg(test)]").next().unwrap();
            let routes = code.split(".route(").skip(1).map(|rest| rest.split(',').next().unwrap().trim().to_owned());
            beside.extend(routes.filter(|path| path != "route.path"));
            assert!(!code.contains(".nest(") && !code.contains(".merge(") && !code.contains("route_service("));
        }
        assert_eq!(beside, ["\"/\"", "\"/console/{file}\""]);
        let document = whole();
        let operations = document["paths"].as_object().unwrap().values().map(|path| path.as_object().unwrap().len());
        assert_eq!(operations.sum::<usize>(), ROUTES.len());
    }

    #[test]
    fn a_value_is_sent_and_answered_as_bytes() {
        let key = &whole()["paths"][KEY];
        for content in [&key["put"]["requestBody"]["content"], &key["get"]["responses"]["200"]["content"]] {
            assert_eq!(*content, bytes());
        }
    }

    #[test]
    fn a_conditional_write_is_described_with_its_headers_and_answers() {
        let document = whole();
        let headers = |method: &str| {
            let parameters = document["paths"][KEY][method]["parameters"].as_array().unwrap().iter();
            parameters.filter(|it| it["in"] == "header").map(|it| it["name"].as_str().unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(headers("put")[..2], ["If-Match", "If-None-Match"]);
        assert_eq!(headers("delete")[0], "If-Match");
        assert_eq!(headers("patch"), ["Meshwork-Consistency", "Meshwork-Deadline"]);
        let response_schema = &document["paths"][KEY]["put"]["responses"];
        assert!(
            response_schema["200"]["headers"]["ETag"].is_object() && response_schema["412"].is_object(),
            "{response_schema}"
        );
        assert!(document["paths"][KEY]["patch"]["responses"]["412"].is_null());
    }
}
