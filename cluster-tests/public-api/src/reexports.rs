//! Joins the rustdoc JSON of a crate with that of the inner crates whose items it re-exports, as if they were one crate.
//!
//! An inner crate contributes only what is re-exported, without hidden members and without impls that name its other items.

use serde_json::{Map, Value};
use std::collections::{HashMap, HashSet};

/// Each crate's ids get a range of this size.
const IDS_PER_CRATE: u64 = 10_000_000;

/// The first crate is the outer one, whose hidden items stay if `with_hidden`.
pub fn join(mut crates: Vec<Value>, with_hidden: bool) -> Value {
    let defined = definitions(&crates);
    let (mut index, mut paths) = (Map::new(), Map::new());
    for (place, json) in (0..).zip(&mut crates) {
        let own_paths = take(json, "paths");
        let joined_id = |id: u64| {
            let path = own_paths.get(&id.to_string());
            let definition = path.and_then(|path| defined.get(&key_of(path)));
            definition.map_or(place * IDS_PER_CRATE + id, |id| *id)
        };
        for (id, path) in &own_paths {
            let id = joined_id(id.parse().expect("an id"));
            paths.insert(id.to_string(), path.clone());
        }
        for (_, mut item) in take(json, "index") {
            each_id(&mut item, &mut |id| *id = joined_id(*id));
            let is_hidden = item["attrs"].to_string().contains("doc(hidden)");
            let is_kept = match place {
                0 => with_hidden || !is_hidden,
                _ => item["crate_id"] == 0 && !is_hidden,
            };
            if is_kept {
                index.insert(item["id"].to_string(), item);
            }
        }
    }
    let uses = index.values().filter(|item| is_outer(&item["id"]));
    let exported: HashSet<u64> = uses
        .filter_map(|item| item["inner"]["use"]["id"].as_u64())
        .collect();
    let internal: HashSet<&u64> = defined
        .values()
        .filter(|id| !exported.contains(id))
        .collect();
    index.retain(|_, item| {
        let mut is_public = true;
        for part in ["trait", "for"] {
            let mut named = item["inner"]["impl"][part].clone();
            each_id(&mut named, &mut |id| is_public &= !internal.contains(&*id));
        }
        is_public
    });
    prefer_own_paths(&mut index, &paths);
    let mut joined = crates.swap_remove(0);
    (joined["index"], joined["paths"]) = (index.into(), paths.into());
    joined
}

/// Of an item's paths, the lister prefers one that is no re-export. So a re-export at the path that the item has in its inner crate
/// becomes the item itself.
fn prefer_own_paths(index: &mut Map<String, Value>, paths: &Map<String, Value>) {
    let in_crate = |id: &Value| Some(&paths.get(&id.to_string())?["path"].as_array()?[1..]);
    let before = index.clone();
    for module in index.values_mut() {
        let place = in_crate(&module["id"]).unwrap_or_default();
        let items = module.pointer_mut("/inner/module/items");
        for id in items.and_then(Value::as_array_mut).into_iter().flatten() {
            let Some(item) = before.get(&id.to_string()) else {
                continue;
            };
            let export = &item["inner"]["use"];
            let path = in_crate(&export["id"]).and_then(<[Value]>::split_last);
            if path == Some((&export["name"], place))
                && before.contains_key(&export["id"].to_string())
            {
                *id = export["id"].clone();
            }
        }
    }
}

fn is_outer(id: &Value) -> bool {
    id.as_u64().is_some_and(|id| id < IDS_PER_CRATE)
}

fn take(json: &mut Value, table: &str) -> Map<String, Value> {
    std::mem::take(json[table].as_object_mut().expect("a table"))
}

/// What identifies an item in every crate.
fn key_of(path: &Value) -> String {
    format!("{} {}", path["kind"], path["path"])
}

/// The joined id of each item that an inner crate defines.
fn definitions(crates: &[Value]) -> HashMap<String, u64> {
    let mut defined = HashMap::new();
    for (place, json) in (0..).zip(crates).skip(1) {
        for (id, path) in json["paths"].as_object().expect("a table") {
            if path["crate_id"] == 0 {
                let id: u64 = id.parse().expect("an id");
                defined.insert(key_of(path), place * IDS_PER_CRATE + id);
            }
        }
    }
    defined
}

fn each_id(json: &mut Value, visit: &mut dyn FnMut(&mut u64)) {
    match json {
        Value::Number(number) => {
            let mut id = number.as_u64().expect("an id");
            visit(&mut id);
            *json = id.into();
        }
        Value::Array(values) => values.iter_mut().for_each(|value| each_id(value, visit)),
        Value::Object(fields) => {
            for (name, value) in fields {
                // Only these hold other numbers.
                if !["attrs", "crate_id", "span"].contains(&name.as_str()) {
                    each_id(value, visit);
                }
            }
        }
        _ => {}
    }
}
