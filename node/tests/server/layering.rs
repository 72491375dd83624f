//! No product crate has a dependency cycle between its top-level modules, and no Kafka handler bypasses the rights checks.
//! The parts of `core` follow the order in its header.
//! Only the listed files add methods to `Core`, and to raft's `Group`, `Groups` and `Journal`.
//!
//! Dependencies are read from the paths in the source. Comments and tests don't count.

use std::collections::{BTreeMap, BTreeSet};
use std::{fs, path::Path};

type Edges = BTreeSet<(String, String)>;

/// The statements of a file's product code, as split at semicolons.
fn statements(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).expect("a source file");
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or("");
    let lines: Vec<_> = code
        .lines()
        .filter_map(|line| line.split("//").next())
        .collect();
    lines.join(" ").split(';').map(str::to_owned).collect()
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
}

/// The text from each branch of a path or use tree on: from `a` and from `d` in `{a::{b, c}, d}`.
fn branches(tree: &str) -> Vec<&str> {
    let (mut branches, mut depth) = (vec![tree.trim_start_matches('{').trim_start()], 0);
    for (at, c) in tree.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (depth, c) {
            (0, _) => break,
            (1, ',') => branches.push(tree[at + 1..].trim_start()),
            _ => {}
        }
    }
    branches.retain(|branch| !branch.starts_with('}'));
    branches
}

/// The first segment of a branch.
fn head(branch: &str) -> &str {
    let end = branch.find(|c: char| !c.is_alphanumeric() && c != '_' && c != '*');
    &branch[..end.unwrap_or(branch.len())]
}

/// A directory whose modules are compared.
struct Scope<'a> {
    dir: &'a Path,
    /// Whether the root is a part too. Otherwise a name that no module has comes from another crate.
    has_root: bool,
    /// The files whose imports don't count.
    exempt: &'a [&'a str],
}

/// The name of a crate's root among its modules.
const ROOT: &str = "lib";

fn is_test_code(name: &str) -> bool {
    name.ends_with("tests") || name == "fake" || name == "samples"
}

/// The names at the scope's root that a module and its submodules use.
fn used_by(scope: &Scope<'_>, path: &Path, depth: usize, used: &mut BTreeSet<String>) {
    let name = path.file_stem().expect("a name").to_string_lossy();
    if is_test_code(&name) || scope.exempt.iter().any(|file| scope.dir.join(file) == path) {
        return;
    }
    if let Ok(entries) = fs::read_dir(path) {
        return entries
            .for_each(|entry| used_by(scope, &entry.expect("listed").path(), depth + 1, used));
    }
    let up_to_root = "super::".repeat(depth - usize::from(name == "mod" || name == ROOT));
    for code in &statements(path) {
        if up_to_root.is_empty() {
            let paths = code.split("::").zip(code.split("::").skip(1));
            let paths = paths.filter(|_| !code.contains("use imprint_"));
            used.extend(paths.filter_map(|(before, _)| Some(words(before).last()?.to_owned())));
            continue;
        }
        let code = code.replace("pub(in crate::", "");
        let mut found = Vec::from_iter(code.split("crate::").skip(1).flat_map(branches));
        found.extend(code.split(&up_to_root).skip(1).flat_map(branches));
        used.extend(found.into_iter().map(|branch| head(branch).to_owned()));
    }
}

fn crate_dependencies(src: &Path) -> Edges {
    dependencies(&Scope {
        dir: src,
        has_root: false,
        exempt: &[],
    })
}

fn dependencies(scope: &Scope<'_>) -> Edges {
    let mut modules: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for entry in fs::read_dir(scope.dir).expect("a directory") {
        let path = entry.expect("listed").path();
        let name = path.file_stem().expect("a name").to_string_lossy().into();
        used_by(scope, &path, 1, modules.entry(name).or_default());
    }
    let root = statements(&scope.dir.join("lib.rs"));
    let exports = || {
        root.iter()
            .filter_map(|code| Some(code.split_once("use ")?.1))
            .filter(|path| !path.starts_with("imprint_"))
    };
    // A name that the root re-exports belongs to the last module named before it.
    let module_of = |name: &str| {
        if modules.contains_key(name) {
            return Some(name.to_owned());
        }
        let export = exports().find(|export| words(export).any(|word| word == name))?;
        let before = words(export).take_while(|word| *word != name);
        before
            .filter(|word| modules.contains_key(*word))
            .last()
            .map(str::to_owned)
    };
    let owner = |name: &str| module_of(name).or(scope.has_root.then(|| ROOT.to_owned()));
    let edges = modules.iter().flat_map(|(from, used)| {
        used.iter()
            .filter_map(|name| Some((from.clone(), owner(name)?)))
    });
    edges.filter(|(from, to)| from != to).collect()
}

/// Removes edges from sources and to sinks until only cycles are left.
fn cycles(mut edges: Edges) -> Edges {
    loop {
        let (users, used): (BTreeSet<_>, BTreeSet<_>) = edges.iter().cloned().unzip();
        let before = edges.len();
        edges.retain(|(from, to)| used.contains(from) && users.contains(to));
        if edges.len() == before {
            return edges;
        }
    }
}

#[test]
fn no_product_crate_has_a_cycle_between_top_level_modules() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let found = [
        "proto",
        "raft",
        "client",
        "node",
        "node/base",
        "node/state",
        "node/server",
        "node/mirror",
        "node/schemas",
    ]
    .map(|name| {
        let edges = crate_dependencies(&workspace.join(name).join("src"));
        assert!(!edges.is_empty(), "no dependency was found in {name}");
        (name, cycles(edges))
    });
    assert!(found.iter().all(|(_, edges)| edges.is_empty()), "{found:?}");
}

#[test]
fn a_cycle_is_found_through_use_trees_relative_paths_and_re_exports() {
    let src = tempfile::tempdir().expect("dir");
    for (file, code) in [
        ("lib.rs", "pub use a::A;"),
        ("a.rs", "use crate::{d::{c, D}, b::B};"),
        ("b.rs", "fn f() { super::c::g() }"),
        ("c.rs", "use crate::A;"),
        ("d.rs", "// crate::a"),
    ] {
        fs::write(src.path().join(file), code).expect("written");
    }
    let expected = [("a", "b"), ("b", "c"), ("c", "a")].map(|(a, b)| (a.into(), b.into()));
    assert_eq!(
        cycles(crate_dependencies(src.path())),
        Edges::from(expected)
    );
}

/// The rows of the diagram in the header of `core/src/lib.rs`, from the top. A row's label ends before its tenth column.
fn rows_of_core(dir: &Path) -> Vec<Vec<String>> {
    let text = fs::read_to_string(dir.join("lib.rs")).expect("a source file");
    let lines = text.lines().map_while(|line| line.strip_prefix("//!"));
    let diagram = lines.skip_while(|line| *line != " ```text").skip(1);
    let rows = diagram.take_while(|line| *line != " ```");
    rows.map(|row| {
        words(&row[10..])
            .map(|part| part.replace("Core", ROOT))
            .collect()
    })
    .collect()
}

/// The dependencies that don't lead to a lower row. Without any, there is no cycle either.
fn against_the_order(edges: &Edges, rows: &[Vec<String>]) -> Vec<String> {
    let row_of = |part: &String| rows.iter().position(|row| row.contains(part)).expect(part);
    let found = edges.iter().filter(|(from, to)| row_of(from) >= row_of(to));
    found.map(|(from, to)| format!("{from} → {to}")).collect()
}

#[test]
fn each_part_of_core_imports_only_the_rows_below_it() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("core/src");
    let edges = dependencies(&Scope {
        dir: &dir,
        has_root: true,
        // The table of internal topics names each one's driver, and gives it the `Core`.
        exempt: &["replicated/table.rs"],
    });
    let rows = rows_of_core(&dir);
    let parts = BTreeSet::from_iter(edges.iter().flat_map(|(from, to)| [from, to]));
    let mut listed = Vec::from_iter(rows.iter().flatten());
    listed.sort();
    assert_eq!(
        listed,
        Vec::from_iter(parts),
        "the header of core/src/lib.rs must list each part once"
    );
    let found = against_the_order(&edges, &rows);
    assert!(
        found.is_empty(),
        "the imports {found:?} go against the header of core/src/lib.rs: move what the parts share below both"
    );
}

#[test]
fn an_import_against_the_order_is_found_without_a_cycle() {
    let dir = tempfile::tempdir().expect("dir");
    fs::create_dir(dir.path().join("c")).expect("made");
    for (file, code) in [
        ("lib.rs", "pub use b::B; pub struct Core(a::A);"),
        ("a.rs", "use crate::{c::{C}};"),
        ("b.rs", "pub(in crate::a) struct B;"),
        ("c/mod.rs", "use crate::{B, d}; use imprint_proto::a;"),
        ("c/exempt.rs", "use crate::a::A;"),
        ("c/inner.rs", "use super::{a, C}; use super::super::e::E;"),
        ("d.rs", "use super::Core;"),
        ("e.rs", "use super::*;"),
        ("f.rs", "use crate::Core;"),
    ] {
        fs::write(dir.path().join(file), code).expect("written");
    }
    let edges = dependencies(&Scope {
        dir: dir.path(),
        has_root: true,
        exempt: &["c/exempt.rs"],
    });
    let rows = ["a", "lib", "b", "c d", "e f"].map(|row| words(row).map(str::to_owned).collect());
    let found = against_the_order(&edges, &rows);
    assert_eq!(
        found,
        ["c → b", "c → d", "d → lib", "e → lib", "f → lib", "lib → a"]
    );
}

/// The name and product code of each file below a path, without white space.
fn code_below(path: &Path) -> Vec<(String, String)> {
    let Ok(entries) = fs::read_dir(path) else {
        let name = path.file_name().expect("a name").to_string_lossy();
        let code = statements(path).concat().split_whitespace().collect();
        return vec![(name.into(), code)];
    };
    entries
        .flat_map(|entry| code_below(&entry.expect("listed").path()))
        .collect()
}

#[test]
fn kafka_handlers_reach_coordinators_only_through_a_rights_check() {
    let handlers = Path::new(env!("CARGO_MANIFEST_DIR")).join("server/src/listener/kafka");
    let mut files = code_below(&handlers);
    files.retain(|(name, _)| name != "call.rs" && name != "partitions.rs");
    assert!(!files.is_empty());
    // These name no consumer group or transactional id. Lists are filtered by `Call::sees`.
    let exempt = [".visit_groups(", ".list_local(", ".check_timeout("];
    for (name, code) in files {
        for direct in ["core.coordinator", "core.transactions", ".authorize("] {
            let mut uses = code.split(direct).skip(1);
            let is_checked = uses.all(|rest| exempt.iter().any(|call| rest.starts_with(call)));
            assert!(is_checked, "{name} uses {direct}: go through `Call`");
        }
    }
}

/// Fails if a file of the crate has an inherent `impl` of the type and is not in `allowed`.
fn assert_extended_only_in(src: &str, name: &str, allowed: &[&str]) {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join(src);
    let (mut paths, mut found) = (vec![src.clone()], Vec::new());
    let extends = |code: &String| {
        code.split("impl ").skip(1).any(|rest| {
            let target = rest.split('{').next().unwrap_or("");
            !target.contains(" for ") && target.trim().rsplit("::").next() == Some(name)
        })
    };
    while let Some(path) = paths.pop() {
        if let Ok(entries) = fs::read_dir(&path) {
            paths.extend(entries.map(|entry| entry.expect("listed").path()));
        } else if path.extension() == Some("rs".as_ref()) && statements(&path).iter().any(extends) {
            found.push(path);
        }
    }
    assert!(!found.is_empty(), "no `impl {name}` was found");
    found.retain(|path| !allowed.iter().any(|file| src.join(file) == *path));
    assert!(
        found.is_empty(),
        "{found:?} extend `{name}`: put the methods on the type that owns their subject"
    );
}

#[test]
fn only_the_listed_files_extend_core() {
    let allowed = [
        "calls.rs",
        "dispatch.rs",
        "front/activity.rs",
        "front/describe_node.rs",
        "front/keys.rs",
        "front/mod.rs",
        "front/partitions.rs",
        "front/readers.rs",
        "front/rights.rs",
        "front/streams.rs",
        "front/topics.rs",
        "lib.rs",
    ];
    assert_extended_only_in("core/src", "Core", &allowed);
}

#[test]
fn only_the_listed_files_extend_the_raft_group() {
    let allowed = [
        "consensus/freshness.rs",
        "consensus/group.rs",
        "consensus/history/group.rs",
        "consensus/integrity/compare.rs",
        "consensus/integrity/eligibility.rs",
        "consensus/integrity/longest_log.rs",
        "consensus/integrity/suspect.rs",
        "consensus/lane.rs",
        "consensus/leadership/failover.rs",
        "consensus/leadership/heartbeat.rs",
        "consensus/leadership/lease.rs",
        "consensus/leadership/mod.rs",
        "consensus/leadership/progress.rs",
        "consensus/leadership/sleep.rs",
        "consensus/leadership/transfer.rs",
        "consensus/membership/change.rs",
        "consensus/membership/volume_replacement.rs",
        "consensus/quiesce.rs",
        "consensus/repair/divergence.rs",
        "consensus/repair/free_space.rs",
        "consensus/space.rs",
        "consensus/steps.rs",
    ];
    assert_extended_only_in("../raft/src", "Group", &allowed);
}

#[test]
fn only_the_listed_files_extend_the_registry_of_replicas() {
    let allowed = [
        "consensus/catchup.rs",
        "consensus/groups/close.rs",
        "consensus/groups/mod.rs",
        "consensus/groups/open.rs",
        "consensus/history/rpc.rs",
        "consensus/history/tier/mod.rs",
        "consensus/history/tier/sweep.rs",
        "consensus/integrity/compare.rs",
        "consensus/integrity/longest_log.rs",
        "consensus/integrity/missing_files.rs",
        "consensus/integrity/reopen.rs",
        "consensus/integrity/scrub.rs",
        "consensus/integrity/suspect.rs",
        "consensus/leadership/campaigns.rs",
        "consensus/leadership/crowd.rs",
        "consensus/leadership/cut_links.rs",
        "consensus/leadership/failover.rs",
        "consensus/leadership/heartbeat.rs",
        "consensus/leadership/node_heartbeat.rs",
        "consensus/leadership/sick.rs",
        "consensus/learner_throttle.rs",
        "consensus/membership/assignments.rs",
        "consensus/membership/bootstrap.rs",
        "consensus/membership/volume_replacement.rs",
        "consensus/outbound.rs",
        "consensus/quiesce.rs",
        "consensus/repair/divergence.rs",
        "consensus/repair/free_space.rs",
        "consensus/repair/gaps.rs",
        "consensus/repair/mod.rs",
        "consensus/repair/offline_replica.rs",
    ];
    assert_extended_only_in("../raft/src", "Groups", &allowed);
}

#[test]
fn only_the_listed_files_extend_the_journal() {
    let allowed = [
        "journal/append.rs",
        "journal/checkpoint.rs",
        "journal/files.rs",
        "journal/gap/holding.rs",
        "journal/history/file.rs",
        "journal/history/index.rs",
        "journal/history/store.rs",
        "journal/integrity/check.rs",
        "journal/integrity/damage.rs",
        "journal/integrity/failed.rs",
        "journal/integrity/hash.rs",
        "journal/integrity/sealing.rs",
        "journal/integrity/unverified.rs",
        "journal/lookup.rs",
        "journal/mod.rs",
        "journal/page_cache.rs",
        "journal/producers/persist.rs",
        "journal/producers/transactions.rs",
        "journal/read.rs",
        "journal/recovery/mod.rs",
        "journal/repair/finish.rs",
        "journal/repair/online.rs",
        "journal/repair/rewrite.rs",
        "journal/roll.rs",
        "journal/server_time.rs",
        "journal/sizes.rs",
        "journal/snapshot.rs",
        "journal/tail_cache.rs",
        "journal/time_index.rs",
        "journal/transactions.rs",
        "journal/truncate_and_trim.rs",
        "journal/unlinked_files.rs",
        "journal/writer/mod.rs",
        "journal/writer/wal_writes.rs",
    ];
    assert_extended_only_in("../raft/src", "Journal", &allowed);
}
