//! JSON Schema, from draft 4 to 2020-12. A schema without `$schema` is of draft 7.
//!
//! A schema is compiled into [`Node`]s, which `validate` applies to a value and `subset` compares. Libraries validate without a
//! limit on their steps, and none compares.

mod compile;
mod subset;
mod validate;

pub(crate) use subset::reads;

use crate::{Budget, Dependency, Mismatch, limits::EXACT_INTEGERS};
use serde_json::{Number, Value};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// An index into the nodes of a schema.
type Id = usize;

pub(crate) struct JsonSchema {
    /// The root is first.
    nodes: Vec<Node>,
}

/// The types of JSON, with numbers split so that no two overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Type {
    Null,
    Boolean,
    Integer,
    Fraction,
    String,
    Array,
    Object,
}

impl Type {
    const ALL: [Self; 7] = [
        Self::Null,
        Self::Boolean,
        Self::Integer,
        Self::Fraction,
        Self::String,
        Self::Array,
        Self::Object,
    ];

    fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(_) => Self::Boolean,
            Value::Number(number) if float(number).fract() == 0.0 => Self::Integer,
            Value::Number(_) => Self::Fraction,
            Value::String(_) => Self::String,
            Value::Array(_) => Self::Array,
            Value::Object(_) => Self::Object,
        }
    }

    fn name(self) -> &'static str {
        [
            "null", "boolean", "integer", "number", "string", "array", "object",
        ][self as usize]
    }

    /// The type's index in [`Node::sizes`], and the keywords for its minimum and maximum size.
    fn size_keywords(self) -> Option<(usize, [&'static str; 2])> {
        match self {
            Self::String => Some((0, ["minLength", "maxLength"])),
            Self::Array => Some((1, ["minItems", "maxItems"])),
            Self::Object => Some((2, ["minProperties", "maxProperties"])),
            _ => None,
        }
    }
}

/// A limit on a number, which must compare to it as `side`.
struct Bound {
    keyword: &'static str,
    limit: Number,
    side: Ordering,
    is_exclusive: bool,
}

impl Bound {
    fn admits(&self, number: &Number) -> bool {
        match compare(number, &self.limit) {
            Ordering::Equal => !self.is_exclusive,
            side => side == self.side,
        }
    }
}

/// One schema object. Its default accepts everything.
#[derive(Default)]
struct Node {
    /// The allowed types; `None` allows all. The schema `false` has an empty set.
    types: Option<BTreeSet<Type>>,
    /// The lists of `enum` and `const`. A value must be in each.
    values: Vec<Vec<Value>>,
    bounds: Vec<Bound>,
    multiple_of: Option<Number>,
    /// The minimum and maximum size of strings, arrays and objects.
    sizes: [(u64, Option<u64>); 3],
    pattern: Option<String>,
    prefix_items: Vec<Id>,
    /// The schema of the items after the prefix.
    items: Option<Id>,
    has_unique_items: bool,
    properties: BTreeMap<String, Id>,
    pattern_properties: BTreeMap<String, Id>,
    additional_properties: Option<Id>,
    required: BTreeSet<String>,
    /// The schemas of `allOf` and `$ref`.
    all_of: Vec<Id>,
    any_of: Vec<Id>,
    one_of: Vec<Id>,
    rules: Vec<Rule>,
}

/// A constraint that is compatible only if it is unchanged.
struct Rule {
    kind: RuleKind,
    schemas: Vec<Id>,
}

#[derive(PartialEq)]
enum RuleKind {
    Not,
    /// The rule's schemas are those of `if`, `then` and `else`.
    If,
    /// The least and the greatest number of matching items.
    Contains(u64, u64),
    PropertyNames,
    /// Applies to an object that has this property.
    Dependency(String),
    Unsupported(&'static str),
}

impl RuleKind {
    fn keyword(&self) -> &'static str {
        match self {
            Self::Not => "not",
            Self::If => "if",
            Self::Contains(..) => "contains",
            Self::PropertyNames => "propertyNames",
            Self::Dependency(_) => "dependencies",
            Self::Unsupported(keyword) => keyword,
        }
    }
}

impl Node {
    fn allows(&self, kind: Type) -> bool {
        self.types
            .as_ref()
            .is_none_or(|types| types.contains(&kind))
    }

    fn item(&self, index: usize) -> Option<Id> {
        self.prefix_items.get(index).copied().or(self.items)
    }

    /// The schemas that apply to the same value.
    fn in_place(&self) -> impl Iterator<Item = Id> {
        let rules = self.rules.iter().filter(|rule| {
            matches!(
                rule.kind,
                RuleKind::Not | RuleKind::If | RuleKind::Dependency(_)
            )
        });
        let lists = [&self.all_of, &self.any_of, &self.one_of]
            .into_iter()
            .chain(rules.map(|rule| &rule.schemas));
        lists.flatten().copied()
    }
}

impl JsonSchema {
    /// Also returns the canonical text.
    pub fn parse(text: &str, dependencies: &[Dependency<'_>]) -> Result<(Self, String), String> {
        let mut documents = Vec::new();
        for one in [&Dependency { name: "", text }]
            .into_iter()
            .chain(dependencies)
        {
            let value: Value = serde_json::from_str(one.text)
                .map_err(|error| format!("it is not JSON: {error}"))?;
            documents.push((one.name, value));
        }
        Ok((
            Self {
                nodes: compile::nodes(&documents)?,
            },
            documents[0].1.to_string(),
        ))
    }

    pub fn validate(&self, value: &Value) -> Result<(), Mismatch> {
        validate::Validator::new(&mut Budget::for_record()).check(self, 0, value)
    }
}

pub(crate) fn edit_scalars(value: &mut Value, edit: &mut dyn FnMut(&mut Value)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|one| edit_scalars(one, edit)),
        Value::Object(fields) => fields.values_mut().for_each(|one| edit_scalars(one, edit)),
        scalar => edit(scalar),
    }
}

/// The value as text, with `1` for `1.0`: printers differ in that.
pub(crate) fn with_plain_integers(mut value: Value) -> String {
    edit_scalars(&mut value, &mut |one| {
        let is_integer = |number: &f64| (*number as i64 as f64).to_bits() == number.to_bits();
        if let Some(number) = one
            .as_f64()
            .filter(|number| number.abs() < EXACT_INTEGERS && is_integer(number))
        {
            *one = (number as i64).into();
        }
    });
    value.to_string()
}

fn float(number: &Number) -> f64 {
    number.as_f64().unwrap_or_default()
}

fn compare(left: &Number, right: &Number) -> Ordering {
    match (left.as_i128(), right.as_i128()) {
        (Some(left), Some(right)) => left.cmp(&right),
        _ => float(left)
            .partial_cmp(&float(right))
            .unwrap_or(Ordering::Equal),
    }
}

/// A JSON record without the white space between its tokens. They are copied, so large numbers stay exact.
pub(crate) fn compact(body: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(body).map_err(|error| format!("it is not JSON: {error}"))?;
    serde_json::from_str::<Value>(text).map_err(|error| format!("it is not JSON: {error}"))?;
    let (mut in_string, mut is_escaped) = (false, false);
    let is_kept = |one: &char| {
        in_string ^= *one == '"' && !is_escaped;
        is_escaped = *one == '\\' && !is_escaped;
        in_string || !one.is_ascii_whitespace()
    };
    Ok(text.chars().filter(is_kept).collect())
}
