//! The three formats: examples, generated pairs of schemas against other implementations, and bad input.

mod avro;
mod bad_input;
mod exact;
mod identity;
mod json;
mod protobuf;

use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_schemas::{Budget, Format, Framed, Schema};
use prost::Message;
use prost_types::FileDescriptorProto;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

fn parse(format: Format, text: &str) -> Schema {
    Schema::parse(format, text, &[]).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn proto3(body: &str) -> Schema {
    parse(Format::Protobuf, &format!("syntax = \"proto3\"; {body}"))
}

fn descriptor(schema: &Schema) -> String {
    schema.descriptor().unwrap().unwrap()
}

fn file_of(schema: &Schema) -> FileDescriptorProto {
    FileDescriptorProto::decode(&STANDARD.decode(descriptor(schema)).unwrap()[..]).unwrap()
}

/// The mismatch as text; empty if there is none.
fn verdict(reader: &Schema, writer: &Schema) -> String {
    reader
        .reads(writer, &mut Budget::default())
        .err()
        .map_or(String::new(), |mismatch| mismatch.to_string())
}

/// Each case is a reader, a writer and a part of the mismatch.
fn assert_verdicts(parse: impl Fn(&str) -> Schema, cases: &[(&str, &str, &str)]) {
    for (reader, writer, expected) in cases {
        let found = verdict(&parse(reader), &parse(writer));
        assert!(
            found.contains(expected) && found.is_empty() == expected.is_empty(),
            "{reader} reads {writer}: {found:?}"
        );
    }
}

fn decode(schema: &Schema, record: &[u8]) -> Result<String, String> {
    schema
        .decode(Framed::of(record, None).expect("framed"))
        .map_err(|error| error.to_string())
}

fn round_trip(schema: &Schema, json: &str) -> Result<String, String> {
    decode(
        schema,
        &schema
            .encode(7, None, json)
            .map_err(|error| error.to_string())?,
    )
}

/// Makes two schemas alike: two dice with one seed agree, except where one of them strays.
struct Dice {
    shared: StdRng,
    own: StdRng,
    strays: f64,
}

impl Dice {
    fn pair(seed: u64) -> [Self; 2] {
        [0, 1].map(|side| Self {
            shared: StdRng::seed_from_u64(seed),
            own: StdRng::seed_from_u64(!seed - side),
            strays: 0.06,
        })
    }

    fn below(&mut self, end: usize) -> usize {
        let (shared, own) = (self.shared.random::<u32>(), self.own.random::<u32>());
        (if self.own.random_bool(self.strays) {
            own
        } else {
            shared
        }) as usize
            % end
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    /// For a part, so that a difference in it leaves the later parts alike.
    fn fork(&mut self) -> Self {
        Self {
            shared: StdRng::seed_from_u64(self.shared.random()),
            own: StdRng::seed_from_u64(self.own.random()),
            strays: self.strays,
        }
    }
}

fn any<T: Clone>(rng: &mut StdRng, all: &[T]) -> T {
    all.choose(rng).expect("not empty").clone()
}
