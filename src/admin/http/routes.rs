//! The table of all routes: path, right, parameters, answer. The router and the OpenAPI document are both made from it,
//! so they list the same routes.

use super::{Api, changes, console, keys, listing, mesh, middleware, openapi, streams};
use axum::{
    Router,
    extract::DefaultBodyLimit,
    routing::{MethodRouter, delete, get, patch, post, put},
};
use meshwork_transport::Right;

/// The kind of a request's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestBody {
    /// No body.
    Nothing,
    /// Settings as JSON.
    Settings,
    /// Bytes.
    Value,
}

/// One method of one path.
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// `None`: no right is needed.
    pub(super) right: Option<Right>,
    /// A one-line description.
    pub(super) about: &'static str,
    /// Parameters of the query, each with its meaning. A `!` marks required ones.
    pub(super) query: &'static [(&'static str, &'static str)],
    /// Headers that it reads, each with its meaning.
    pub(super) headers: &'static [(&'static str, &'static str)],
    /// The headers of a successful response.
    pub(super) response_headers: &'static [(&'static str, &'static str)],
    pub(super) body: RequestBody,
    /// The schema name of a successful response; `None` if it is not JSON.
    pub(super) response_schema: Option<&'static str>,
    handler: fn() -> MethodRouter<Api>,
}

const DRY: (&str, &str) = ("dry_run", "true: say what it would do, and change nothing");
const TTL: (&str, &str) = ("ttl", "time to live, as 30s, 5m, 1h or 14d");

pub(super) const IF_MATCH: (&str, &str) =
    ("If-Match", "a version in quotes, as ETag has it: the change happens only if the value has this version");
const IF_NONE_MATCH: (&str, &str) = ("If-None-Match", "*: the value is written only if there is none");
const CONSISTENCY: (&str, &str) =
    ("Meshwork-Consistency", "votes for this request, as r=2,w=2,strict; default: those of the namespace");
const DEADLINE: (&str, &str) = ("Meshwork-Deadline", "how long this request may take, as 250ms");

/// The response headers with a value's version and its quorum information.
pub(super) const QUORUM_HEADERS: &[(&str, &str)] = &[
    ("ETag", "the version in quotes, for If-Match"),
    ("Meshwork-Version", "the version"),
    ("Meshwork-Acks", "how many replicas answered"),
    ("Meshwork-Flags", "any of sloppy, degraded, warming, stale and superseded, with commas between them"),
];
const VALUE: &[(&str, &str)] = &[
    QUORUM_HEADERS[0],
    QUORUM_HEADERS[1],
    QUORUM_HEADERS[2],
    QUORUM_HEADERS[3],
    ("Meshwork-TTL", "seconds until the value expires; missing: it does not"),
    ("Meshwork-Kind", "the kind of a value with elements, which are the body as JSON; missing: the body is the value"),
    ("Meshwork-Cursor", "the cursor of the next page of a large collection; missing: no page follows"),
];

const fn report(
    path: &'static str,
    about: &'static str,
    response_schema: &'static str,
    handler: fn() -> MethodRouter<Api>,
) -> Route {
    let (method, right, body) = ("get", Some(Right::Read), RequestBody::Nothing);
    Route {
        method,
        path,
        right,
        about,
        query: &[],
        headers: &[],
        response_headers: &[],
        body,
        response_schema: Some(response_schema),
        handler,
    }
}

const fn change(
    method: &'static str,
    path: &'static str,
    about: &'static str,
    query: &'static [(&'static str, &'static str)],
    handler: fn() -> MethodRouter<Api>,
) -> Route {
    let (right, body) = (Some(Right::Operate), RequestBody::Nothing);
    Route {
        method,
        path,
        right,
        about,
        query,
        headers: &[],
        response_headers: &[],
        body,
        response_schema: Some("Changed"),
        handler,
    }
}

const SETTINGS_BYTES_MAX: usize = 64 << 10;

pub(super) const KEY: &str = "/v1/ns/{ns}/keys/{key}";

/// Responds with server-sent events, as [`EVENTS`] does.
pub(super) const WATCH: &str = "/v1/ns/{ns}/watch";
pub(super) const EVENTS: &str = "/v1/events";
/// The paths whose status never depends on other nodes. Event streams report errors of the mesh as events.
pub(super) const LOCAL_PATHS: [&str; 6] =
    [WATCH, EVENTS, "/v1/events/past", "/v1/history", "/v1/caller", "/v1/openapi.json"];

pub(super) const ROUTES: &[Route] = &[
    report("/v1/nodes", "All nodes, as others see them and in their own words", "Nodes", || get(mesh::nodes)),
    report("/v1/nodes/{node}", "One node, by its name or id", "Node", || get(mesh::node)),
    report("/v1/ring", "The share of each member in the newest layout", "Ring", || get(mesh::ring)),
    Route {
        query: &[("!key", "the key"), ("namespace", "its namespace; default: default")],
        ..report("/v1/ring/owners", "Owners and fallback nodes of a key", "Owners", || get(mesh::owners))
    },
    report("/v1/plan", "Staged changes of the layout, and where a running one stands", "Plan", || get(mesh::plan)),
    report("/v1/check", "What is wrong with the mesh, and what to do", "Check", || get(mesh::check)),
    report("/v1/rollout", "Whether it is safe to stop a node", "Rollout", || get(mesh::rollout)),
    report("/v1/upgrade", "Versions of the members, and the features that wait for `finalize`", "Upgrade", || {
        get(mesh::upgrade)
    }),
    report("/v1/hints", "Writes that wait for nodes which were away", "Hints", || get(mesh::hints)),
    Route {
        query: &[("after", "only rates after this time, seconds since 1970")],
        ..report("/v1/history", "Rates of nodes, namespaces and the mesh over the last 15 minutes", "History", || {
            get(mesh::history)
        })
    },
    Route {
        right: Some(Right::Data),
        ..report("/v1/traffic", "Keys that are read most, and slow requests", "Traffic", || get(mesh::traffic))
    },
    report("/v1/network", "Round trips and clock differences between the nodes", "Network", || get(mesh::network)),
    report("/v1/events/past", "What changed in the mesh since this node started, the newest first", "Events", || {
        get(mesh::past_events)
    }),
    report("/v1/ns", "All namespaces with their settings", "Namespaces", || get(mesh::namespaces)),
    report("/v1/ns/{ns}", "The settings of a namespace", "Namespace", || get(mesh::namespace)),
    report("/v1/ns/{ns}/keys/{key}/explain", "Every copy of a key, and what repairs a difference", "Explained", || {
        get(keys::explained)
    }),
    Route {
        response_schema: None,
        ..report(EVENTS, "The state of the mesh every two seconds, as server-sent events", "", || get(mesh::events))
    },
    Route { right: None, ..report("/v1/caller", "The caller's name and rights", "Caller", || get(mesh::caller)) },
    Route { right: None, ..report("/v1/openapi.json", "This document", "Document", || get(openapi::document)) },
    Route {
        right: Some(Right::Data),
        response_schema: None,
        ..report("/v1/ns/{ns}/backup", "All entries, as the file that `meshwork restore` reads", "", || {
            get(streams::backup)
        })
    },
    Route {
        right: Some(Right::Data),
        response_schema: None,
        query: &[("prefix", "the beginning of the keys")],
        ..report(WATCH, "Changes of entries as they happen, as server-sent events", "", || get(streams::watch))
    },
    change("post", "/v1/nodes/{node}/drain", "Send clients to other nodes", &[DRY], || post(changes::drain)),
    change("post", "/v1/nodes/{node}/undrain", "Send clients to a drained node again", &[DRY], || {
        post(changes::undrain)
    }),
    change("post", "/v1/nodes/{node}/leave", "Move a node's partitions to others", &[DRY], || post(changes::leave)),
    change(
        "post",
        "/v1/nodes/{node}/remove",
        "Remove a lost node permanently",
        &[DRY, ("force", "true: remove it although it is alive; data that only it has is lost")],
        || post(changes::remove),
    ),
    change(
        "post",
        "/v1/nodes/{node}/replace",
        "Give the partitions of a lost node to a new one",
        &[("!with", "name or id of the new node"), DRY],
        || post(changes::replace),
    ),
    change(
        "post",
        "/v1/nodes/{node}/weight",
        "Change a node's share of the ring",
        &[("!to", "the weight, 1 to 1000; 100 is one share"), DRY],
        || post(changes::weight),
    ),
    change("post", "/v1/nodes/{node}/zone", "Move a node to another zone", &[("!to", "the zone"), DRY], || {
        post(changes::zone)
    }),
    change("post", "/v1/upgrade/finalize", "Turn on all features that all members know", &[DRY], || {
        post(changes::finalize)
    }),
    change(
        "post",
        "/v1/plan/commit",
        "Apply the staged changes",
        &[("!version", "the version that /v1/plan has in staged"), DRY],
        || post(changes::commit),
    ),
    change("delete", "/v1/plan", "Discard staged weights, zones and departures", &[DRY], || delete(changes::clear)),
    change(
        "post",
        "/v1/plan/skip-dead",
        "Finish a change of layouts without the nodes that are down",
        &[("!accept_data_loss", "true: accept that data which only they have is lost"), DRY],
        || post(changes::skip_dead),
    ),
    Route {
        body: RequestBody::Settings,
        response_schema: Some("Created"),
        ..change("put", "/v1/ns/{ns}", "Create a namespace", &[DRY], || put(changes::create))
    },
    Route {
        body: RequestBody::Settings,
        ..change("patch", "/v1/ns/{ns}", "Change settings of a namespace; kind, n and ack are fixed", &[DRY], || {
            patch(changes::set)
        })
    },
    Route {
        response_schema: Some("Emptied"),
        ..change("post", "/v1/ns/{ns}/flush", "Delete all entries of a namespace", &[DRY], || post(changes::flush))
    },
    Route {
        response_schema: Some("Emptied"),
        ..change("delete", "/v1/ns/{ns}", "Delete a namespace and all its entries", &[DRY], || delete(changes::delete))
    },
    Route {
        right: Some(Right::Data),
        query: &[
            ("prefix", "the beginning of the keys"),
            ("cursor", "where to go on: the cursor of the answer before"),
            ("limit", "about how many keys, 1 to 1000; default: 100"),
        ],
        ..report("/v1/ns/{ns}/keys", "List keys, in no meaningful order", "Keys", || get(listing::list))
    },
    Route {
        right: Some(Right::Data),
        headers: &[CONSISTENCY, DEADLINE],
        query: &[("cursor", "for the next page of a large collection: the header Meshwork-Cursor of the previous one")],
        response_headers: VALUE,
        response_schema: None,
        ..report(KEY, "Read a value; headers give its version and how many nodes answered", "", || get(keys::read))
    },
    Route {
        right: Some(Right::Data),
        headers: &[IF_MATCH, IF_NONE_MATCH, CONSISTENCY, DEADLINE],
        response_headers: QUORUM_HEADERS,
        body: RequestBody::Value,
        response_schema: Some("Written"),
        ..change("put", KEY, "Write a value; If-Match and If-None-Match: * are conditions", &[TTL, DRY], || {
            put(keys::write)
        })
    },
    Route {
        right: Some(Right::Data),
        headers: &[CONSISTENCY, DEADLINE],
        response_schema: Some("Touched"),
        ..change("patch", KEY, "Change the expiry of a value", &[("!ttl", TTL.1), DRY], || patch(keys::touch))
    },
    Route {
        right: Some(Right::Data),
        headers: &[IF_MATCH, CONSISTENCY, DEADLINE],
        response_headers: QUORUM_HEADERS,
        response_schema: Some("Written"),
        ..change("delete", KEY, "Delete a value; If-Match is a condition", &[DRY], || delete(keys::delete))
    },
];

/// All routes, the console's too.
pub(super) fn router(api: &Api) -> Router {
    let mut router = Router::new().route("/", get(console::index)).route("/console/{file}", get(console::file));
    for route in ROUTES {
        let mut handler = (route.handler)();
        if route.method != "get" {
            handler = handler.route_layer(axum::middleware::from_fn_with_state(route, middleware::check_query));
        }
        // `explain` does not need the right `data`, but it reveals which keys exist.
        let is_of_entries = route.right == Some(Right::Data) && route.path.contains("{ns}");
        if is_of_entries || route.path.contains("/keys") {
            handler =
                handler.route_layer(axum::middleware::from_fn_with_state((api.clone(), route), middleware::admit));
        }
        let handler = match route.right {
            Some(right) => handler.route_layer(axum::middleware::from_fn_with_state(right, middleware::allow)),
            None => handler,
        };
        router = router.route(route.path, handler);
    }
    router
        // Settings are short. Values have a limit of their own (`keys`).
        .layer(DefaultBodyLimit::max(SETTINGS_BYTES_MAX))
        .fallback(super::unknown)
        .method_not_allowed_fallback(super::not_allowed)
        .layer(axum::middleware::from_fn(middleware::guard))
        .with_state(api.clone())
}
