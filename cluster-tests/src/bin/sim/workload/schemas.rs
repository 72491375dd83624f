//! Clients that register, read and delete schemas at once, each through one node (I36, I37).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::future::join_all;
use imprint_client::{ClientOptions, Schemas, v1};

use super::{Actor, DEADLINE, connect, sleep};
use crate::check::Invariant::{Liveness, SchemaIds, SchemaVersions};
use crate::history::{note, require, violated};
use crate::random_faults;
use crate::world::{Host, Millis, Rng, World, now};

const FAULTS_FOR: Millis = 20_000;
/// No schema of one reads the records of another.
const KINDS: [&str; 3] = ["int", "string", "boolean"];
/// All clients move on to a new subject this often, and race for its first version.
const SUBJECT_EVERY: Millis = 1500;

#[derive(Default)]
struct Seen {
    texts: BTreeMap<u32, String>,
    /// The acknowledged versions of the subjects that nobody deletes, with their ids.
    versions: BTreeMap<(String, u32), u32>,
}

impl Seen {
    fn note_text(&mut self, id: u32, text: &str) {
        let known = self.texts.entry(id).or_insert_with(|| text.to_owned());
        require!(
            SchemaIds,
            known == text,
            "id {id} is {known}, and also {text}"
        );
    }
}

/// Returns only if every invariant has held.
pub fn run(seed: u64) {
    let rng = Rng::new(seed);
    // With five, two nodes have no replica.
    let world = World::new(rng.pick(&[3, 3, 5]), 0, &[], &rng, &rng.fork());
    let (actor, has_faults) = (
        Actor::new(&world, &Rc::default(), false, rng.fork()),
        Rc::new(Cell::new(false)),
    );
    let task = world.spawn_client(play(actor, Rc::clone(&has_faults)));
    random_faults::run(world, &task, &has_faults, &rng, |world, rng| {
        random_faults::hit(rng.pick(&world.nodes()), world, rng)
    });
}

async fn play(actor: Actor, has_faults: Rc<Cell<bool>>) {
    let seen = RefCell::default();
    let through = |node: &Host| {
        let options = ClientOptions {
            deadline: DEADLINE,
            ..ClientOptions::default()
        };
        connect(&[*node], &actor.network, options, &actor.rng).schemas()
    };
    let clients = Vec::from_iter(actor.nodes.iter().chain(&actor.nodes).map(through));
    until_served(async || register(&actor, &clients[0], &seen, "first", "int").await).await;
    has_faults.set(true);
    let end = now() + FAULTS_FOR;
    join_all(clients.iter().map(async |client| {
        while now() < end {
            sleep(actor.rng.within(0..300)).await;
            step(&actor, client, &seen).await;
        }
    }))
    .await;
    has_faults.set(false);
    for client in &clients {
        until_served(async || audit(client, &seen).await).await;
    }
    note!(
        "audit: {} ids, {} versions",
        seen.borrow().texts.len(),
        seen.borrow().versions.len()
    );
}

/// One such client among those of a plan.
pub(crate) async fn use_registry(actor: &Actor) {
    let (client, seen) = (actor.client.schemas(), RefCell::default());
    until_served(async || register(actor, &client, &seen, "first", "int").await).await;
    while actor.next_turn(1..100).await {
        step(actor, &client, &seen).await;
    }
    until_served(async || audit(&client, &seen).await).await;
}

async fn until_served(call: impl AsyncFn() -> Option<()>) {
    let end = now() + 30_000;
    while call().await.is_none() {
        require!(
            Liveness,
            now() < end,
            "a healthy cluster's registry does not answer"
        );
        sleep(100).await;
    }
}

async fn step(actor: &Actor, client: &Schemas, seen: &RefCell<Seen>) {
    let scratch = format!("scratch-{}", actor.rng.within(0..3));
    match actor.rng.within(0..8) {
        0..3 => drop(
            register(
                actor,
                client,
                seen,
                &format!("kept-{}", now() / SUBJECT_EVERY),
                actor.rng.pick(&KINDS),
            )
            .await,
        ),
        3 => drop(register(actor, client, seen, &scratch, "long").await),
        4 => {
            for permanent in [false, true] {
                let deleted = actor
                    .call(client.delete(v1::DeleteSchemaRequest {
                        subject: scratch.clone(),
                        version: None,
                        permanent,
                    }))
                    .await;
                note!(
                    "delete {scratch}, permanent {permanent}: {:?}",
                    deleted
                        .map(|deleted| deleted.versions)
                        .map_err(|error| error.to_string())
                );
            }
        }
        _ => {
            let (id, is_kept) = {
                let seen = seen.borrow();
                let id = (seen.texts.keys().next_back().copied().unwrap_or(0) + 2)
                    .saturating_sub(actor.rng.within(0..6) as u32);
                (id, seen.versions.values().any(|kept| *kept == id))
            };
            match actor
                .call(client.get(v1::GetSchemaRequest {
                    id,
                    ..Default::default()
                }))
                .await
            {
                Ok(found) => seen
                    .borrow_mut()
                    .note_text(id, &found.schema.unwrap_or_default().text),
                Err(error) => require!(
                    SchemaIds,
                    !is_kept || error.reason() != Some("SCHEMA_NOT_FOUND"),
                    "the acknowledged id {id} is not found"
                ),
            }
        }
    }
}

async fn register(
    actor: &Actor,
    client: &Schemas,
    seen: &RefCell<Seen>,
    subject: &str,
    kind: &str,
) -> Option<()> {
    let text = format!(
        r#"{{"type":"{kind}","note":"{}"}}"#,
        actor.rng.within(0..60)
    );
    let schema = Some(v1::Schema {
        text: text.clone(),
        ..Default::default()
    });
    let added = actor
        .call(client.register(v1::RegisterSchemaRequest {
            subject: subject.to_owned(),
            schema,
            ..Default::default()
        }))
        .await;
    note!(
        "register {text} in {subject}: {:?}",
        added
            .as_ref()
            .map(|added| &added.version)
            .map_err(ToString::to_string)
    );
    let v1::SchemaVersion { version, id, .. } = added.ok()?.version?;
    let mut seen = seen.borrow_mut();
    seen.note_text(id, &text);
    if !subject.starts_with("scratch") {
        let known = *seen
            .versions
            .entry((subject.to_owned(), version))
            .or_insert(id);
        require!(
            SchemaVersions,
            known == id,
            "version {version} of {subject} has the ids {known} and {id}"
        );
    }
    Some(())
}

async fn audit(client: &Schemas, seen: &RefCell<Seen>) -> Option<()> {
    let entries = client
        .export(v1::ExportSchemasRequest::default())
        .await
        .ok()?
        .entries;
    let (mut seen, mut kinds, mut versions) = (seen.borrow_mut(), BTreeMap::new(), BTreeMap::new());
    for v1::SchemaEntry { version, schema } in entries {
        let (
            v1::SchemaVersion {
                subject,
                version,
                id,
                ..
            },
            text,
        ) = (version?, schema?.text);
        seen.note_text(id, &text);
        let kind = KINDS.into_iter().find(|kind| text.contains(kind));
        require!(
            SchemaVersions,
            *kinds.entry(subject.clone()).or_insert(kind) == kind,
            "version {version} of {subject} is incompatible"
        );
        versions.insert((subject, version), id);
    }
    if let Some((version, id)) = seen
        .versions
        .iter()
        .find(|(version, id)| versions.get(*version) != Some(*id))
    {
        violated!(
            SchemaVersions,
            "the acknowledged version {version:?} with id {id} is gone"
        );
    }
    Some(())
}
