//! The console's files, compiled into the binary. A debug build reads them from the source folder, so that a change
//! shows at the next reload.

use super::problem::Problem;
use axum::{
    extract::Path,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use std::borrow::Cow;

macro_rules! files {
    ($($name:literal),+ $(,)?) => {
        &[$(($name, include_str!(concat!("../console/", $name)))),+]
    };
}

const FILES: &[(&str, &str)] = files![
    "index.html",
    "console.css",
    "icon.svg",
    "console.js",
    "api.js",
    "change.js",
    "chart.js",
    "checks.js",
    "events.js",
    "figures.js",
    "hints.js",
    "history.js",
    "hot.js",
    "keys.js",
    "member.js",
    "namespaces.js",
    "network.js",
    "nodes.js",
    "overview.js",
    "page.js",
    "plot.js",
    "predictions.js",
    "regions.js",
    "ring.js",
    "traffic.js",
    "words.js",
];

pub(super) async fn index() -> Response {
    answer("index.html")
}

pub(super) async fn file(Path(name): Path<String>) -> Response {
    answer(&name)
}

fn answer(name: &str) -> Response {
    let Some((name, text)) = FILES.iter().find(|(known, _)| *known == name) else {
        let what = format!("the console has no file {name:?}");
        return Problem::new(StatusCode::NOT_FOUND, "no_such_route", what, "open / for the console").into_response();
    };
    let kind = match name.rsplit_once('.').map(|(_, ending)| ending) {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    // After an upgrade of the node the page must not be a mix of versions.
    let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "no-cache")];
    (headers, newest(name, text).into_owned()).into_response()
}

fn newest(name: &str, compiled: &'static str) -> Cow<'static, str> {
    if cfg!(debug_assertions)
        && let Ok(text) = std::fs::read_to_string(format!("{}/console/{name}", env!("CARGO_MANIFEST_DIR")))
    {
        return text.into();
    }
    compiled.into()
}
