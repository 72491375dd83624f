//! The path and the parameters of a request. Unknown parameters are ignored.

use super::refused;
use crate::{failure::Failure, schemas::Code};
use axum::http::{StatusCode, Uri};
use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;

const MAX_URI_BYTES: usize = 8 << 10;

pub(super) struct Query(BTreeMap<String, String>);

/// The decoded segments of the path, without the names of the default context, and the parameters.
pub(super) fn parse(uri: &Uri) -> Result<(Vec<String>, Query), Failure> {
    let (path, query) = (uri.path(), uri.query().unwrap_or_default());
    let bytes = path.len() + query.len();
    if bytes > MAX_URI_BYTES {
        return Err(refused(
            StatusCode::URI_TOO_LONG,
            format!("the URL has {bytes} bytes; the limit is {MAX_URI_BYTES}"),
        ));
    }
    let invalid = |error: &dyn std::fmt::Display| {
        refused(StatusCode::BAD_REQUEST, format!("invalid URL: {error}"))
    };
    let path = path
        .strip_prefix("/contexts/.")
        .filter(|rest| rest.starts_with('/'))
        .unwrap_or(path);
    let segments = path
        .split('/')
        .filter(|segment| !segment.is_empty())
        .map(|segment| {
            let text = percent_decode_str(segment)
                .decode_utf8()
                .map_err(|error| invalid(&error))?;
            Ok(text
                .strip_prefix(":.:")
                .filter(|rest| !rest.is_empty())
                .unwrap_or(&text)
                .to_owned())
        });
    Ok((
        segments.collect::<Result<_, Failure>>()?,
        Query(serde_urlencoded::from_str(query).map_err(|error| invalid(&error))?),
    ))
}

/// Returns 0 for the latest version.
pub(super) fn version(text: &str) -> Result<u32, Failure> {
    match text.parse::<i32>() {
        Ok(number @ 1..) => Ok(number.cast_unsigned()),
        _ if ["latest", "-1"].contains(&text) => Ok(0),
        _ => Err(Code::InvalidVersion.failure(format!(
            "the version \"{text:.40}\" is neither latest nor a number from 1 to {}",
            i32::MAX
        ))),
    }
}

impl Query {
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// A subject's name, without that of the default context.
    pub fn subject(&self) -> Option<String> {
        let name = self.0.get("subject")?;
        Some(name.strip_prefix(":.:").unwrap_or(name).to_owned())
    }

    /// Ignores case, since Python clients write `True`.
    pub fn flag(&self, name: &str) -> bool {
        self.text(name).eq_ignore_ascii_case("true")
    }

    pub fn with_deleted(&self) -> bool {
        self.flag("deleted") || self.only_deleted()
    }

    fn only_deleted(&self) -> bool {
        self.flag("deletedOnly") || self.flag("deleted_only")
    }

    /// Whether a list includes an item with this soft-deletion state.
    pub fn shows(&self, deleted: bool) -> bool {
        if deleted {
            self.with_deleted()
        } else {
            !self.only_deleted()
        }
    }

    /// Applies `offset` and `limit`. A negative limit means no limit.
    pub fn page<T>(&self, all: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        all.into_iter()
            .skip(self.text("offset").parse().unwrap_or(0))
            .take(self.text("limit").parse().unwrap_or(usize::MAX))
    }
}
