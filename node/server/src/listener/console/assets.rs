//! The embedded files, and the security headers of every response of the console.

use axum::{
    body::Body,
    http::{Method, header, request::Parts},
    response::{IntoResponse, Response},
    routing::{MethodRouter, get},
};
use imprint_node_core::Core;
use std::sync::Arc;

/// No inline or foreign code. With Trusted Types required and no policy allowed, no script can parse a string as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($kind:literal: $($name:literal)*;)*) => {
        &[$($((concat!("/console/", $name), $kind, include_str!(concat!("../../../../console/", $name))),)*)*]
    };
}

/// Path, content type and content.
const FILES: &[(&str, &str, &str)] = files! {
    "image/svg+xml": "icon.svg";
    "text/css; charset=utf-8": "style.css";
    "text/javascript; charset=utf-8":
        "api.js" "bytes.js" "chart.js" "dom.js" "format.js" "history.js" "main.js" "reader.js" "table.js" "widgets.js"
        "pages/group.js" "pages/groups.js" "pages/message.js" "pages/messages.js" "pages/overview.js" "pages/sign-in.js"
        "pages/tenants.js" "pages/topic.js" "pages/topics.js"
        "action.js" "form.js" "search.js" "pages/access.js" "pages/create-topic.js" "pages/produce.js" "pages/reset-group.js"
        "pages/mirrors.js" "pages/queue.js" "pages/search.js" "pages/settings.js" "pages/transactions.js"
        "diff.js" "pages/change-rights.js" "pages/change-topic.js" "pages/delete-group.js" "pages/schemas.js"
        "pages/change-cluster.js" "pages/clients.js";
};
const PAGE: &str = include_str!("../../../../console/index.html");

pub(super) fn routes() -> Vec<(&'static str, MethodRouter<Arc<Core>>)> {
    let files = FILES.iter().copied();
    files
        .map(|(path, kind, text)| {
            (
                path,
                get(move || async move { response(kind, text.into()) }),
            )
        })
        .collect()
}

/// The console's page, if a browser asks for `/`. Other clients get a plain-text index there.
pub(crate) fn page_for(request: &Parts) -> Option<Response> {
    let accept = request.headers.get(header::ACCEPT)?.to_str().ok()?;
    (request.method == Method::GET && request.uri.path() == "/" && accept.contains("text/html"))
        .then(|| response("text/html; charset=utf-8", PAGE.into()))
}

pub(super) fn response(content_type: &'static str, body: Body) -> Response {
    let headers = [
        ("content-type", content_type),
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "no-referrer"),
        // Messages stay off the browser's disk, and an upgrade leaves no old script behind.
        ("cache-control", "no-store"),
    ];
    (headers, body).into_response()
}
