use super::*;
use crate::replicated::StateMachine;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::collections::BTreeMap;

fn schema(text: &str, references: &[(&str, u32)]) -> StoredSchema {
    let reference = |&(subject, version): &(&str, u32)| Reference {
        name: subject.into(),
        subject: subject.into(),
        version,
    };
    let mut schema = StoredSchema {
        format: "AVRO".into(),
        text: text.into(),
        references: references.iter().map(reference).collect(),
        canonical: [0; 16],
        guid: [0; 16],
    };
    schema.canonical = schema.hash_with(text.trim());
    schema.guid = schema.canonical;
    schema
}

fn register_after(
    state: &mut SchemasState,
    subject: &str,
    schema: StoredSchema,
    recoveries: u32,
) -> Result<u32, u32> {
    let register = Register {
        revision: state.revision(),
        subject: subject.into(),
        schema,
        recoveries,
        spread: 0,
    };
    refusal(state, SchemaCommand::Register(register))?;
    Ok(state.version(subject, 0, false).unwrap().id)
}

fn register(state: &mut SchemasState, subject: &str, text: &str) -> u32 {
    register_after(state, subject, schema(text, &[]), 0).unwrap()
}

fn refusal(state: &mut SchemasState, command: SchemaCommand) -> Result<(), u32> {
    state
        .apply(command)
        .refusal
        .map_or(Ok(()), |refusal| Err(refusal.code))
}

fn delete(
    state: &mut SchemasState,
    subject: &str,
    version: Option<u32>,
    permanent: bool,
) -> Result<(), u32> {
    refusal(
        state,
        SchemaCommand::Delete(Delete {
            subject: subject.into(),
            version,
            permanent,
        }),
    )
}

fn set_mode(state: &mut SchemasState, mode: &str) {
    let configure = Configure {
        subject: String::new(),
        level: None,
        mode: Some(mode.into()),
        imported: false,
    };
    refusal(state, SchemaCommand::Configure(configure)).unwrap();
}

fn import(
    state: &mut SchemasState,
    (subject, version, id): (&str, u32, u32),
    schema: StoredSchema,
) -> Result<(), u32> {
    refusal(
        state,
        SchemaCommand::Import(Import {
            subject: subject.into(),
            version,
            id,
            deleted: false,
            schema,
        }),
    )
}

#[test]
fn equal_schemas_share_an_id_and_a_stale_check_adds_nothing() {
    let mut state = SchemasState::default();
    assert_eq!(
        [("a", "x"), ("b", " x "), ("b", "y")]
            .map(|(subject, text)| register(&mut state, subject, text)),
        [1, 1, 2]
    );
    let stale = Register {
        revision: 1,
        subject: "b".into(),
        schema: schema("z", &[]),
        recoveries: 0,
        spread: 0,
    };
    assert_eq!(
        state.apply(SchemaCommand::Register(stale)),
        SchemaAnswer::default()
    );
    assert_eq!(state.versions("b", true).count(), 2);
}

#[test]
fn a_referenced_version_outlives_what_refers_to_it() {
    let mut state = SchemasState::default();
    register(&mut state, "money", "m");
    register_after(&mut state, "order", schema("o", &[("money", 1)]), 0).unwrap();
    assert_eq!(delete(&mut state, "money", None, false), Err(42206));
    assert_eq!(delete(&mut state, "order", None, true), Err(40405));
    assert_eq!(delete(&mut state, "order", None, false), Ok(()));
    assert_eq!(delete(&mut state, "order", Some(1), false), Err(40406));
    assert_eq!(delete(&mut state, "money", Some(0), false), Ok(()));
    assert_eq!(delete(&mut state, "money", Some(1), true), Err(42206));
    assert_eq!(
        state
            .source(state.schema(2).unwrap().clone())
            .unwrap()
            .dependencies
            .len(),
        1
    );
    assert!(
        state.is_id_readable(1, &|subject| subject == "order")
            && !state.is_id_readable(2, &|subject| subject == "money")
    );
    for subject in ["order", "money"] {
        assert_eq!(delete(&mut state, subject, None, true), Ok(()));
    }
    assert_eq!((state.bytes(), register(&mut state, "money", "m")), (64, 3));
}

#[test]
fn ids_leave_a_gap_after_an_import_or_a_recovery() {
    let mut state = SchemasState::default();
    assert_eq!(
        import(&mut state, ("a", 3, 7), schema("x", &[])),
        Err(42205)
    );
    set_mode(&mut state, READONLY);
    assert_eq!(import(&mut state, ("a", 3, 7), schema("x", &[])), Ok(()));
    for (place, text) in [
        (("b", 1, 7), "y"),
        (("a", 3, 8), "y"),
        (("b", 1, 1 << 31), "y"),
    ] {
        assert_eq!(import(&mut state, place, schema(text, &[])), Err(42205));
    }
    assert_eq!(
        import(&mut state, ("b", 1, 8), schema("y", &[("c", 1)])),
        Err(42201)
    );
    assert_eq!(state.export(0, 0, &|_| true).next_id, 1_000_008);
    set_mode(&mut state, READWRITE);
    assert_eq!(
        ["y", "z"].map(|text| register(&mut state, "a", text)),
        [1_000_008, 1_000_009]
    );
    assert_eq!(
        ["u", "v"].map(|text| register_after(&mut state, "a", schema(text, &[]), 1)),
        [Ok(2_000_010), Ok(2_000_011)]
    );
    assert_eq!(
        register_after(&mut SchemasState::default(), "a", schema("x", &[]), 2),
        Ok(200_000_001)
    );
    assert_eq!(
        SchemasState::default().export(0, 1, &|_| true).next_id,
        100_000_001
    );
    assert_eq!(
        [1, 2].map(|recoveries| state.next_id(recoveries, 4_000_007)),
        [2_000_012, 3_000_019]
    );
}

#[test]
fn a_full_registry_refuses_new_schemas_and_still_deletes() {
    let mut state = SchemasState::default();
    let large = |number: usize| schema(&format!("{number}{}", "x".repeat(1 << 20)), &[]);
    let refused =
        (0..40).find(|number| register_after(&mut state, "a", large(*number), 0).is_err());
    assert_eq!(refused, Some(31));
    assert_eq!(
        [false, true].map(|permanent| delete(&mut state, "a", Some(1), permanent)),
        [Ok(()), Ok(())]
    );
    assert_eq!(register_after(&mut state, "a", large(31), 0), Ok(32));
    let pages = std::iter::successors(Some(state.export(0, 0, &|_| true)), |page| {
        (page.next_page_token > 0).then(|| state.export(page.next_page_token, 0, &|_| true))
    });
    assert!(
        pages
            .flat_map(|page| page.entries)
            .map(|entry| entry.schema.unwrap().id)
            .eq(2..=32)
    );
}

#[test]
fn random_commands_never_change_an_id_and_survive_a_snapshot() {
    for seed in 0..30 {
        let (mut rng, mut state, mut seen) = (
            StdRng::seed_from_u64(seed),
            SchemasState::default(),
            BTreeMap::new(),
        );
        for _ in 0..200 {
            let [subject, other] = [(); 2].map(|()| ["a", "b", "c"][rng.random_range(0..3)]);
            let references = Vec::from_iter(
                state
                    .version(other, 0, true)
                    .iter()
                    .filter(|_| rng.random_bool(0.3))
                    .map(|one| (other, one.version)),
            );
            let schema = schema(&rng.random_range(0..9).to_string(), &references);
            let _ = match rng.random_range(0..8) {
                0 | 1 => register_after(&mut state, subject, schema, 0).map(drop),
                2 | 3 => import(
                    &mut state,
                    (subject, rng.random_range(0..5), rng.random_range(1..12)),
                    schema,
                ),
                4 => {
                    set_mode(&mut state, [READWRITE, "IMPORT"][rng.random_range(0..2)]);
                    Ok(())
                }
                _ => delete(
                    &mut state,
                    subject,
                    rng.random_bool(0.7).then(|| rng.random_range(0..4)),
                    rng.random(),
                ),
            };
            for (id, schema) in &state.schemas {
                assert_eq!(
                    seen.entry(*id).or_insert(schema.canonical),
                    &schema.canonical,
                    "seed {seed}"
                );
                assert!(
                    state.source(schema.clone()).is_ok() && state.uses(*id).next().is_some(),
                    "seed {seed}"
                );
            }
        }
        assert_eq!(
            SchemasState::restore(state.snapshot()).unwrap(),
            state,
            "seed {seed}"
        );
    }
}

#[test]
fn a_text_is_not_taken_for_a_schema_that_an_earlier_release_hashed_as_that_text() {
    let mut state = SchemasState::default();
    let mut old = schema("spelled out", &[]);
    old.canonical = old.hash_with("folded");
    assert_eq!(register_after(&mut state, "s", old, 0), Ok(1));
    let mut new = schema("folded", &[]);
    new.canonical = new.hash_with("folded, with indexes");
    assert_eq!(state.find_text("s", &new, false), None);
    state.keep_apart(&mut new);
    assert_eq!(register_after(&mut state, "s", new, 0), Ok(2));
}
