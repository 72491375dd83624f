//! Keeps other web sites from calling the API through a visitor's browser.
//!
//! * A cross-origin request can carry a custom header only after a CORS preflight, which is never granted.
//! * Browsers also name the source of a request in `Sec-Fetch-Site`, which holds even if a proxy grants the preflight.
//! * With DNS rebinding, a site points its own name at this node and so shares its origin. It has no credentials, and it cannot
//!   choose the `Host` header, which a node without authentication therefore checks.

use super::forbidden;
use crate::{config::keys, failure::Failure};
use axum::http::{HeaderMap, header, uri::Authority};
use imprint_node_core::Core;
use std::net::IpAddr;

pub(super) fn check(core: &Core, headers: &HeaderMap) -> Result<(), Failure> {
    if !headers.contains_key("imprint-console") {
        return Err(forbidden("the request lacks the header Imprint-Console"));
    }
    let site = headers.get("sec-fetch-site");
    if site.is_some_and(|site| site != "same-origin") {
        return Err(forbidden("the request comes from another site"));
    }
    check_host(core, headers)
}

pub(crate) fn check_host(core: &Core, headers: &HeaderMap) -> Result<(), Failure> {
    let authority = headers.get(header::HOST);
    let authority = authority.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = authority.as_ref().map_or("", Authority::host);
    let listed = core
        .node
        .settings
        .get(keys::CONSOLE_HOSTS)
        .unwrap_or_default();
    let mut names = listed.split(',').map(str::trim).chain(["localhost"]);
    if core.node.access.is_required()
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || (!host.is_empty() && names.any(|name| name.eq_ignore_ascii_case(host)))
    {
        return Ok(());
    }
    Err(forbidden(&format!(
        "this node has no authentication, so it answers only at localhost, an IP address or a name in the setting \
         console.hosts, which lacks \"{host:.253}\""
    )))
}
