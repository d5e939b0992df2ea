//! The table of all routes: path, right, parameters, answer. The router and the OpenAPI document are both made from it,
//! so they list the same routes.

use super::{Api, changes, console, keys, listing, mesh, middleware, openapi, regions, streams};
use crate::core_schemas::{Namespace, Owners, Plan};
use crate::manage::{changes::Changed, upgrade::Upgrade};
use crate::monitor::{
    check::CheckReport, explain::KeyReport, hints::Hints, network::Network, regions::Regions, ring::Ring,
    rollout::Rollout,
};
use ParameterType::{Boolean, Duration, Integer, Number, Text};
use axum::{
    Router,
    extract::DefaultBodyLimit,
    routing::{MethodRouter, delete, get, patch, post, put},
};
use meshwork_transport::{Caller, Right};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value};

/// The kind of a request's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestBody {
    /// No body.
    Nothing,
    /// Settings as JSON.
    Settings,
    /// A region as JSON.
    Region,
    /// Bytes.
    Value,
}

/// The type of a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ParameterType {
    Text,
    Boolean,
    /// An integer in this inclusive range.
    Integer(u64, u64),
    Number,
    /// A number with a unit, such as `30s`.
    Duration,
}

/// A query parameter or a request header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Parameter {
    pub(super) name: &'static str,
    pub(super) kind: ParameterType,
    pub(super) is_required: bool,
    pub(super) about: &'static str,
}

const fn optional(name: &'static str, kind: ParameterType, about: &'static str) -> Parameter {
    Parameter { name, kind, is_required: false, about }
}

const fn required(name: &'static str, kind: ParameterType, about: &'static str) -> Parameter {
    Parameter { name, kind, is_required: true, about }
}

/// Adds the schema of a response to the document, and returns a reference to it.
type ResponseSchema = fn(&mut SchemaGenerator) -> Schema;

const fn json<T: JsonSchema>() -> Option<ResponseSchema> {
    Some(SchemaGenerator::subschema_for::<T>)
}

/// One method of one path.
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// `None`: no right is needed.
    pub(super) right: Option<Right>,
    /// A one-line description.
    pub(super) about: &'static str,
    pub(super) query: &'static [Parameter],
    /// The request headers that the route reads.
    pub(super) headers: &'static [Parameter],
    /// The headers of a successful response.
    pub(super) response_headers: &'static [(&'static str, &'static str)],
    pub(super) body: RequestBody,
    /// The schema of a successful response; `None` if it is not JSON.
    pub(super) response_schema: Option<ResponseSchema>,
    handler: fn() -> MethodRouter<Api>,
}

impl Route {
    /// A right that also allows the route, whatever the readers and writers of its namespace are.
    pub(super) fn other_right(&self) -> Option<Right> {
        (self.path == FLUSH).then_some(Right::Operate)
    }

    /// Whether the caller has the `other_right`.
    pub(super) fn exempts(&self, caller: &Caller) -> bool {
        self.other_right().is_some_and(|right| caller.rights.has(right))
    }
}

const DRY: Parameter = optional("dry_run", Boolean, "true: say what it would do, and change nothing");
const TTL: Parameter = optional("ttl", Duration, "time to live, as 30s, 5m, 1h or 14d");
const KEEP_TTL: Parameter = optional("keep_ttl", Boolean, "true: an existing key keeps its expiry, or its lack of one");

pub(super) const IF_MATCH: Parameter =
    optional("If-Match", Text, "versions in quotes, as ETag has them, or * for any: the value must have one of them");
const IF_NONE_MATCH: Parameter = optional("If-None-Match", Text, "*: the value is written only if there is none");
pub(super) const IF_CHANGED: Parameter =
    optional("If-None-Match", Text, "versions in quotes: the answer is 304 if a string still has one of them");
const CONSISTENCY: Parameter = optional(
    "Meshwork-Consistency",
    Text,
    "votes for this request, as r=2,w=2,strict; default: those of the namespace",
);
const DEADLINE: Parameter = optional("Meshwork-Deadline", Duration, "how long this request may take, as 250ms");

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
    response_schema: Option<ResponseSchema>,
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
        response_schema,
        handler,
    }
}

const fn change(
    method: &'static str,
    path: &'static str,
    about: &'static str,
    query: &'static [Parameter],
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
        response_schema: json::<Changed>(),
        handler,
    }
}

const SETTINGS_BYTES_MAX: usize = 64 << 10;

pub(super) const KEY: &str = "/v1/ns/{ns}/keys/{key}";
const FLUSH: &str = "/v1/ns/{ns}/flush";

/// Responds with server-sent events, as [`EVENTS`] does.
pub(super) const WATCH: &str = "/v1/ns/{ns}/watch";
pub(super) const EVENTS: &str = "/v1/events";
/// The paths whose status never depends on other nodes. Event streams report errors of the mesh as events.
pub(super) const LOCAL_PATHS: [&str; 6] =
    [WATCH, EVENTS, "/v1/events/past", "/v1/history", "/v1/caller", "/v1/openapi.json"];

pub(super) const ROUTES: &[Route] = &[
    report("/v1/nodes", "All nodes, as others see them and in their own words", json::<mesh::Nodes>(), || {
        get(mesh::nodes)
    }),
    report("/v1/nodes/{node}", "One node, by its name or id", json::<mesh::NodeView>(), || get(mesh::node)),
    report("/v1/ring", "The share of each member in the newest layout", json::<Ring>(), || get(mesh::ring)),
    Route {
        query: &[required("key", Text, "the key"), optional("namespace", Text, "its namespace; default: default")],
        ..report("/v1/ring/owners", "Owners and fallback nodes of a key", json::<Owners>(), || get(mesh::owners))
    },
    report("/v1/plan", "Staged changes of the layout, and where a running one stands", json::<Plan>(), || {
        get(mesh::plan)
    }),
    report("/v1/check", "What is wrong with the mesh, and what to do", json::<CheckReport>(), || get(mesh::check)),
    report("/v1/rollout", "Whether it is safe to stop a node", json::<Rollout>(), || get(mesh::rollout)),
    report(
        "/v1/upgrade",
        "Versions of the members, and the features that wait for `finalize`",
        json::<Upgrade>(),
        || get(mesh::upgrade),
    ),
    report("/v1/regions", "State, lag and backlog of the links to other regions", json::<Regions>(), || {
        get(regions::status)
    }),
    report("/v1/hints", "Writes that wait for nodes which were away", json::<Hints>(), || get(mesh::hints)),
    Route {
        query: &[optional("after", Number, "only rates after this time, seconds since 1970")],
        ..report(
            "/v1/history",
            "Rates of nodes, namespaces and the mesh over the last 15 minutes",
            json::<mesh::History>(),
            || get(mesh::history),
        )
    },
    Route {
        right: Some(Right::Data),
        ..report("/v1/traffic", "Keys that are read most, and slow requests", json::<mesh::Traffic>(), || {
            get(mesh::traffic)
        })
    },
    report("/v1/network", "Round trips and clock differences between the nodes", json::<Network>(), || {
        get(mesh::network)
    }),
    report(
        "/v1/events/past",
        "What changed in the mesh since this node started, the newest first",
        json::<mesh::Events>(),
        || get(mesh::past_events),
    ),
    report("/v1/ns", "All namespaces with their settings", json::<Vec<Namespace>>(), || get(mesh::namespaces)),
    report("/v1/ns/{ns}", "The settings of a namespace", json::<Namespace>(), || get(mesh::namespace)),
    Route {
        right: Some(Right::Data),
        ..report(
            "/v1/ns/{ns}/keys/{key}/explain",
            "Every copy of a key, and what repairs a difference",
            json::<KeyReport>(),
            || get(keys::explained),
        )
    },
    report(EVENTS, "The state of the mesh every two seconds, as server-sent events", None, || get(mesh::events)),
    Route {
        right: None,
        ..report("/v1/caller", "The caller's name and rights", json::<mesh::CallerView>(), || get(mesh::caller))
    },
    Route {
        right: None,
        ..report("/v1/openapi.json", "This document", json::<Map<String, Value>>(), || get(openapi::document))
    },
    Route {
        right: Some(Right::Data),
        query: &[optional("plain", Boolean, "true: send the plain file although the nodes encrypt their files")],
        ..report("/v1/ns/{ns}/backup", "All entries, as the file that `meshwork restore` reads", None, || {
            get(streams::backup)
        })
    },
    Route {
        right: Some(Right::Data),
        query: &[optional("prefix", Text, "the beginning of the keys")],
        ..report(WATCH, "Changes of entries as they happen, as server-sent events", None, || get(streams::watch))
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
        &[DRY, optional("force", Boolean, "true: remove it although it is alive; data that only it has is lost")],
        || post(changes::remove),
    ),
    change(
        "post",
        "/v1/nodes/{node}/replace",
        "Give the partitions of a lost node to a new one",
        &[required("with", Text, "name or id of the new node"), DRY],
        || post(changes::replace),
    ),
    change(
        "post",
        "/v1/nodes/{node}/weight",
        "Change a node's share of the ring",
        &[required("to", Integer(1, 1_000), "the weight, 1 to 1000; 100 is one share"), DRY],
        || post(changes::weight),
    ),
    change(
        "post",
        "/v1/nodes/{node}/zone",
        "Move a node to another zone",
        &[required("to", Text, "the zone"), DRY],
        || post(changes::zone),
    ),
    change("post", "/v1/upgrade/finalize", "Turn on all features that all members know", &[DRY], || {
        post(changes::finalize)
    }),
    change(
        "post",
        "/v1/plan/commit",
        "Apply the staged changes",
        &[required("version", Integer(0, u64::MAX), "the version that /v1/plan has in staged"), DRY],
        || post(changes::commit),
    ),
    change("delete", "/v1/plan", "Discard staged weights, zones and departures", &[DRY], || delete(changes::clear)),
    change(
        "post",
        "/v1/plan/skip-dead",
        "Finish a change of layouts without the nodes that are down",
        &[required("accept_data_loss", Boolean, "true: accept that data which only they have is lost"), DRY],
        || post(changes::skip_dead),
    ),
    Route {
        body: RequestBody::Region,
        ..change(
            "put",
            "/v1/regions/{region}",
            "Link another region, or change its seeds or authority; it also needs the right data",
            &[
                DRY,
                optional("accept_old_data", Boolean, "true: accept a removed region, although deleted keys can return"),
                optional("replace_local", Boolean, "true: accept it, and replace this region's entries with its own"),
                optional("accept_duplicates", Boolean, "true: link although both regions have copies of the same data"),
            ],
            || put(regions::add),
        )
    },
    change(
        "delete",
        "/v1/regions/{region}",
        "End the link to a region",
        &[DRY, optional("accept_data_loss", Boolean, "true: remove it although it has not confirmed all writes")],
        || delete(regions::remove),
    ),
    Route {
        body: RequestBody::Settings,
        response_schema: json::<changes::Created>(),
        ..change("put", "/v1/ns/{ns}", "Create a namespace", &[DRY], || put(changes::create))
    },
    Route {
        body: RequestBody::Settings,
        ..change(
            "patch",
            "/v1/ns/{ns}",
            "Change settings of a namespace; kind, n and ack are fixed",
            &[
                DRY,
                optional(
                    "accept_old_data",
                    Boolean,
                    "true: link it to a region again, although deleted keys can return",
                ),
                optional("replace_local", Boolean, "true: replace its entries with those of its linked regions"),
                optional("accept_duplicates", Boolean, "true: link although both regions have copies of the same data"),
            ],
            || patch(changes::set),
        )
    },
    Route {
        right: Some(Right::Data),
        response_schema: json::<changes::EmptiedView>(),
        ..change("post", FLUSH, "Delete all entries of a namespace", &[DRY], || post(changes::flush))
    },
    Route {
        response_schema: json::<changes::EmptiedView>(),
        ..change("delete", "/v1/ns/{ns}", "Delete a namespace and all its entries", &[DRY], || delete(changes::delete))
    },
    Route {
        right: Some(Right::Data),
        query: &[
            optional("prefix", Text, "the beginning of the keys"),
            optional("cursor", Text, "where to go on: the cursor of the answer before"),
            optional("limit", Integer(1, 1_000), "about how many keys, 1 to 1000; default: 100"),
        ],
        ..report("/v1/ns/{ns}/keys", "List keys, in no meaningful order", json::<listing::Keys>(), || {
            get(listing::list)
        })
    },
    Route {
        right: Some(Right::Data),
        headers: &[IF_MATCH, IF_CHANGED, CONSISTENCY, DEADLINE],
        query: &[optional(
            "cursor",
            Text,
            "for the next page of a large collection: the header Meshwork-Cursor of the previous one",
        )],
        response_headers: VALUE,
        ..report(KEY, "Read a value; headers give its version and how many nodes answered", None, || get(keys::read))
    },
    Route {
        right: Some(Right::Data),
        headers: &[IF_MATCH, IF_NONE_MATCH, CONSISTENCY, DEADLINE],
        response_headers: QUORUM_HEADERS,
        body: RequestBody::Value,
        response_schema: json::<keys::Written>(),
        ..change("put", KEY, "Write a value; If-Match and If-None-Match are conditions", &[TTL, KEEP_TTL, DRY], || {
            put(keys::write)
        })
    },
    Route {
        right: Some(Right::Data),
        headers: &[CONSISTENCY, DEADLINE],
        response_schema: json::<keys::Touched>(),
        ..change("patch", KEY, "Change the expiry of a value", &[Parameter { is_required: true, ..TTL }, DRY], || {
            patch(keys::touch)
        })
    },
    Route {
        right: Some(Right::Data),
        headers: &[IF_MATCH, CONSISTENCY, DEADLINE],
        response_headers: QUORUM_HEADERS,
        response_schema: json::<keys::Written>(),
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
        if route.right == Some(Right::Data) && route.path.contains("{ns}") {
            handler =
                handler.route_layer(axum::middleware::from_fn_with_state((api.clone(), route), middleware::admit));
        }
        let handler = match route.right {
            Some(right) => handler.route_layer(axum::middleware::from_fn_with_state((right, route), middleware::allow)),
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
