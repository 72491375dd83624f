//! Prints a crate's public items, one per line. The arguments are the present list and the crate's rustdoc JSON.
//!
//! A hidden item is internal, unless the present list has it: releases have promised some.
//!
//! Blanket, auto-trait and derived impls are left out. A re-exported module or type has a line for each path, and its members are
//! listed under the first.

use public_api::{Builder, PublicItem, tokens::Token};
use std::{
    collections::HashSet,
    error::Error,
    fs,
    path::{Path, PathBuf},
};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1).map(PathBuf::from));
    let [present, json] = &arguments[..] else {
        return Err("usage: list-public-api LIST JSON".into());
    };
    let (present, visible) = (fs::read_to_string(present)?, lines(&without_hidden(json)?)?);
    let kept: HashSet<&str> = present
        .lines()
        .chain(visible.iter().map(String::as_str))
        .collect();
    for line in lines(json)? {
        if kept.contains(line.as_str()) {
            println!("{line}");
        }
    }
    Ok(())
}

/// Writes a copy beside `json`.
fn without_hidden(json: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let mut all: serde_json::Value = serde_json::from_slice(&fs::read(json)?)?;
    let index = all["index"].as_object_mut().ok_or("no index of items")?;
    index.retain(|_, item| !item["attrs"].to_string().contains("doc(hidden)"));
    let copy = json.with_extension("visible");
    fs::write(&copy, all.to_string())?;
    Ok(copy)
}

fn lines(json: &Path) -> Result<Vec<String>, Box<dyn Error>> {
    let api = Builder::from_rustdoc_json(json)
        .omit_blanket_impls(true)
        .omit_auto_trait_impls(true)
        .omit_auto_derived_impls(true)
        .build()?;
    let mut trait_impls = HashSet::new();
    let (mut listed, mut lines) = (HashSet::new(), Vec::new());
    for item in api.items() {
        let has = |token: Token| item.tokens().any(|other| *other == token);
        let is_impl = item.tokens().take(3).any(|token| token.text() == "impl");
        let is_trait_impl = is_impl && has(Token::Keyword("for".into()));
        if is_trait_impl {
            trait_impls.insert(item.id());
        }
        // A trait fixes the signatures of its methods, and the methods of a plain impl name their type.
        let is_implied = if is_impl {
            !is_trait_impl && !has(Token::Symbol("<".into()))
        } else {
            has(Token::Kind("fn".into()))
                && item.parent_id().is_some_and(|id| trait_impls.contains(&id))
        };
        let name = render(item, 0);
        if !is_implied && listed.insert((item.parent_id(), item.id(), name)) {
            lines.push(render(item, usize::from(!is_impl)));
        }
    }
    Ok(lines)
}

/// Keeps the first `full_paths` paths. The others lose their modules if they lead into Imprint, `core` or `alloc`, so that moving a type
/// does not change every signature that uses it.
fn render(item: &PublicItem, full_paths: usize) -> String {
    let tokens: Vec<&str> = item.tokens().map(Token::text).collect();
    let mut line = String::new();
    let mut paths = 0;
    for path in tokens.chunk_by(|a, b| *a == "::" || *b == "::") {
        let mut shown = path;
        if let ["core" | "alloc", "::", "io", ..] = path {
            // Users know these from `std`, and would take `io::Result` for `Result`.
            line.push_str("std");
            shown = &path[1..];
        } else if let [root, "::", rest @ ..] = path
            && (root.starts_with("imprint_") || ["core", "alloc"].contains(root))
        {
            paths += 1;
            let last = &path[path.len() - 1..];
            shown = if paths <= full_paths { rest } else { last };
        }
        line.extend(shown.iter().copied());
    }
    line
}
