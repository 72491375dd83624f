//! Responses as trees of text, so that every field of every API is compared without code for each.
//!
//! A tree is parsed from the response's `Debug` output. List elements are keyed by what identifies them, since their order has no
//! meaning. Values that a system chooses freely, such as producer ids, are replaced by aliases.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Debug},
};

/// Fields that describe the cluster's layout or are text for people.
const IGNORED: [&str; 19] = [
    "batch_index_error_message",
    "brokers",
    "cluster_id",
    "controller_id",
    "coordinator_epoch",
    "documentation",
    "error_message",
    "host",
    "isr_nodes",
    "leader_id",
    "node_id",
    "offline_replicas",
    "port",
    "rack",
    "replica_nodes",
    "synonyms",
    "throttle_time_ms",
    "topic_id",
    "unknown_tagged_fields",
];

/// A plain value in a list is its own key. Another element is keyed by the first of these fields that it has, or else by its position.
const IDENTITIES: [&str; 12] = [
    "name",
    "topic",
    "resource_name",
    "group_id",
    "transactional_id",
    "partition_index",
    "partition",
    "index",
    "offset",
    "first_offset",
    "member_id",
    "producer_id",
];

/// The scenarios' own timestamps are far below it.
const WALL_CLOCK_MS: i64 = 1_000_000_000_000;

type Fields = BTreeMap<String, Tree>;

#[derive(Debug, PartialEq)]
pub enum Tree {
    Value(String),
    /// Keys are `.field` or `[element]`.
    Fields(Fields),
}

/// What differs between the systems by design, in the order in which the scenario met it.
#[derive(Default)]
pub struct Aliases {
    /// Of all the seed's names.
    pub prefix: String,
    pub leader_epochs: Vec<i32>,
    pub members: Vec<String>,
    /// The ids and epochs that a transaction coordinator granted.
    pub grants: BTreeSet<(i64, i16)>,
    producers: Vec<i64>,
}

impl Aliases {
    pub fn new(prefix: String) -> Self {
        Self {
            prefix,
            ..Self::default()
        }
    }

    fn apply(&mut self, fields: &mut Fields) {
        let producer = fields.get(".producer_id").and_then(Tree::number);
        for (name, tree) in fields {
            let Tree::Value(text) = tree else { continue };
            if let Some(alias) = self.alias(&name[1..], text, producer) {
                *text = alias;
            }
        }
    }

    fn alias(&mut self, field: &str, text: &str, producer: Option<i64>) -> Option<String> {
        if matches!(field, "member_id" | "leader") && text != "\"\"" {
            let known = self
                .members
                .iter()
                .position(|id| id == text.trim_matches('"'));
            return Some(known.map_or("stranger".into(), |at| format!("member{at}")));
        }
        let number: i64 = text.parse().ok().filter(|number| *number >= 0)?;
        match field {
            "producer_id" => {
                if !self.producers.contains(&number) {
                    self.producers.push(number);
                }
                let at = self.producers.iter().position(|id| *id == number)?;
                Some(format!("producer{at}"))
            }
            "session_id" => (number > 0).then(|| "open".into()),
            "producer_epoch" => {
                let id = producer?;
                self.grants.contains(&(id, 0)).then_some(())?;
                let earlier = self.grants.range((id, 0)..(id, number as i16));
                Some(format!("grant{}", earlier.count()))
            }
            "leader_epoch" | "partition_leader_epoch" => {
                let at = self
                    .leader_epochs
                    .iter()
                    .position(|epoch| i64::from(*epoch) == number);
                Some(at.map_or("unseen".into(), |at| format!("epoch{at}")))
            }
            _ => (field.contains("time") && number > WALL_CLOCK_MS).then(|| "now".into()),
        }
    }
}

impl Tree {
    pub fn of(value: &dyn Debug, aliases: &mut Aliases) -> Self {
        let text = format!("{value:?}");
        let text = match aliases.prefix.as_str() {
            "" => text,
            prefix => text.replace(prefix, ""),
        };
        Parser {
            rest: &text,
            aliases,
        }
        .value()
    }

    fn number(&self) -> Option<i64> {
        match self {
            Self::Value(text) => text.parse().ok(),
            Self::Fields(_) => None,
        }
    }

    /// Adds a line `PATH: OURS vs THEIRS` for each difference. Beside an error code, nothing counts.
    pub fn differences(&self, other: &Self, path: &str, lines: &mut Vec<String>) {
        let (ours, theirs) = match (self, other) {
            (Self::Fields(ours), Self::Fields(theirs)) => (ours, theirs),
            _ if self == other => return,
            _ => return lines.push(format!("{path}: {} vs {}", self.brief(), other.brief())),
        };
        let failed = |fields: &Fields| {
            fields
                .get(".error_code")
                .is_some_and(|code| code.number() != Some(0))
        };
        let has_failed = failed(ours) || failed(theirs);
        for key in ours.keys().chain(theirs.keys()).collect::<BTreeSet<_>>() {
            let path = format!("{path}{key}");
            match (ours.get(key), theirs.get(key)) {
                _ if has_failed && key != ".error_code" => {}
                (Some(ours), Some(theirs)) => ours.differences(theirs, &path, lines),
                (Some(_), None) => lines.push(format!("{path}: present vs absent")),
                (None, _) => lines.push(format!("{path}: absent vs present")),
            }
        }
    }

    fn brief(&self) -> &str {
        match self {
            Self::Value(text) => &text[..text.floor_char_boundary(80)],
            Self::Fields(_) => "present",
        }
    }
}

impl fmt::Display for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Fields(fields) = self else {
            return f.write_str(self.brief());
        };
        f.write_str("{")?;
        for (key, tree) in fields {
            write!(f, " {key}={tree}")?;
        }
        f.write_str(" }")
    }
}

struct Parser<'a> {
    rest: &'a str,
    aliases: &'a mut Aliases,
}

impl<'a> Parser<'a> {
    fn eat(&mut self, mark: char) -> bool {
        let rest = self.rest.trim_start_matches([' ', ',']).strip_prefix(mark);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// A name, a number or a quoted string. It is empty before a bracket.
    fn word(&mut self) -> &'a str {
        let text = self.rest.trim_start_matches([' ', ',']);
        let (mut quoted, mut escaped) = (false, false);
        let end = text.bytes().position(|byte| {
            quoted ^= byte == b'"' && !escaped;
            escaped = byte == b'\\' && !escaped;
            !quoted
                && matches!(
                    byte,
                    b' ' | b',' | b':' | b'(' | b')' | b'[' | b']' | b'{' | b'}'
                )
        });
        let (word, rest) = text.split_at(end.unwrap_or(text.len()));
        self.rest = rest;
        word
    }

    /// An empty list is the same as a null one.
    fn value(&mut self) -> Tree {
        let word = self.word();
        let is_last = self.rest.starts_with(',');
        let fields = if is_last {
            return Tree::Value(word.to_owned());
        } else if self.eat('(') {
            let inner = self.value();
            assert!(self.eat(')'), "{}", self.rest);
            return inner;
        } else if self.eat('{') {
            self.fields()
        } else if self.eat('[') {
            self.elements()
        } else {
            assert!(!word.is_empty(), "{}", self.rest);
            return Tree::Value(word.to_owned());
        };
        match fields.is_empty() {
            true => Tree::Value("None".into()),
            false => Tree::Fields(fields),
        }
    }

    fn fields(&mut self) -> Fields {
        let mut fields = Fields::new();
        while !self.eat('}') {
            let name = self.word();
            assert!(self.eat(':'), "{}", self.rest);
            let value = self.value();
            if !IGNORED.contains(&name) {
                fields.insert(format!(".{name}"), value);
            }
        }
        self.aliases.apply(&mut fields);
        fields
    }

    fn elements(&mut self) -> Fields {
        let mut elements = Fields::new();
        while !self.eat(']') {
            let element = self.value();
            let identity = match &element {
                Tree::Fields(fields) => IDENTITIES
                    .iter()
                    .find_map(|name| fields.get(&format!(".{name}"))),
                Tree::Value(_) => Some(&element),
            };
            let mut key = match identity {
                Some(identity) => format!("[{}]", identity.brief().trim_matches('"')),
                None => format!("[{}]", elements.len()),
            };
            while elements.contains_key(&key) {
                key.push('+');
            }
            elements.insert(key, element);
        }
        elements
    }
}

#[test]
fn trees_differ_by_field_in_any_order_and_not_beside_an_error() {
    use kafka_protocol::messages::{
        ListOffsetsResponse,
        list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
    };
    let tree = |partitions: &[(i32, i16, i64)]| {
        let partitions = partitions.iter().map(|(index, code, offset)| {
            ListOffsetsPartitionResponse::default()
                .with_partition_index(*index)
                .with_error_code(*code)
                .with_offset(*offset)
        });
        let topic = ListOffsetsTopicResponse::default()
            .with_name(crate::kafka::topic_name("a, \"b] c"))
            .with_partitions(partitions.collect());
        let response = ListOffsetsResponse::default().with_topics(vec![topic]);
        Tree::of(&response, &mut Aliases::default())
    };
    let ours = tree(&[(0, 0, 5), (1, 0, 6), (2, 3, 7), (3, 0, 8), (4, 0, 9)]);
    let mut lines = Vec::new();
    ours.differences(
        &tree(&[(3, 1, 0), (2, 3, 0), (1, 0, 0), (0, 0, 5)]),
        "",
        &mut lines,
    );
    let expected = [
        "[1].offset: 6 vs 0",
        "[3].error_code: 0 vs 1",
        "[4]: present vs absent",
    ];
    assert_eq!(
        lines,
        expected.map(|end| format!(".topics[a, \\\"b] c].partitions{end}"))
    );
}
