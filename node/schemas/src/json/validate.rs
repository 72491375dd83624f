//! Whether a schema accepts a value. A `format` is not checked, as the specification allows.

use super::{Id, JsonSchema, Node, Rule, RuleKind, Type, compare, float};
use crate::{
    Budget, Mismatch,
    limits::excerpt,
    mismatch::{decided, require},
};
use regex::{Regex, RegexBuilder};
use serde_json::{Map, Number, Value};
use std::collections::BTreeMap;

const MAX_REGEX_BYTES: usize = 1 << 20;
/// The cost of compiling a pattern. The budget thus allows 100 patterns per check.
const REGEX_STEPS: usize = 50_000;

pub(super) struct Validator<'a> {
    pub budget: &'a mut Budget,
    patterns: BTreeMap<String, Regex>,
}

impl<'a> Validator<'a> {
    pub fn new(budget: &'a mut Budget) -> Self {
        Self {
            budget,
            patterns: BTreeMap::new(),
        }
    }

    pub fn check(&mut self, schema: &JsonSchema, id: Id, value: &Value) -> Result<(), Mismatch> {
        self.budget.enter()?;
        let node = &schema.nodes[id];
        let result = self
            .scalars(node, value)
            .and_then(|()| self.inner(schema, node, value));
        self.budget.leave();
        result
    }

    fn accepts(&mut self, schema: &JsonSchema, id: Id, value: &Value) -> Result<bool, Mismatch> {
        decided(self.check(schema, id, value)).map(|verdict| verdict.is_ok())
    }

    fn count<'v>(
        &mut self,
        schema: &JsonSchema,
        mut pairs: impl Iterator<Item = (Id, &'v Value)>,
    ) -> Result<u64, Mismatch> {
        pairs.try_fold(0, |count, (id, value)| {
            Ok(count + u64::from(self.accepts(schema, id, value)?))
        })
    }

    fn matches(&mut self, pattern: &str, text: &str) -> Result<bool, Mismatch> {
        self.budget.spend(1 + pattern.len() / 8 + text.len())?;
        if !self.patterns.contains_key(pattern) {
            self.budget.spend(REGEX_STEPS)?;
            let built = RegexBuilder::new(&with_ascii_classes(pattern))
                .size_limit(MAX_REGEX_BYTES)
                .build();
            let unsupported = |_| {
                Mismatch::undecided(
                    "UNSUPPORTED",
                    format!("the pattern {pattern:?} cannot be checked"),
                )
            };
            self.patterns
                .insert(pattern.to_owned(), built.map_err(unsupported)?);
        }
        Ok(self.patterns[pattern].is_match(text))
    }

    pub fn schemas_for(&mut self, node: &Node, name: &str) -> Result<Vec<Id>, Mismatch> {
        let mut all = Vec::from_iter(node.properties.get(name).copied());
        for (pattern, id) in &node.pattern_properties {
            all.extend(self.matches(pattern, name)?.then_some(id));
        }
        all.extend(node.additional_properties.filter(|_| all.is_empty()));
        Ok(all)
    }

    /// Equality as JSON Schema defines it: 1 and 1.0 are equal.
    pub fn are_equal(&mut self, left: &Value, right: &Value) -> Result<bool, Mismatch> {
        self.budget
            .spend(1 + left.as_str().map_or(0, str::len) / 64)?;
        let pairs = match (left, right) {
            (Value::Number(left), Value::Number(right)) => return Ok(compare(left, right).is_eq()),
            (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
                Vec::from_iter(left.iter().zip(right))
            }
            (Value::Object(left), Value::Object(right)) if left.keys().eq(right.keys()) => {
                Vec::from_iter(left.values().zip(right.values()))
            }
            (Value::Array(_) | Value::Object(_), _) => return Ok(false),
            _ => return Ok(left == right),
        };
        pairs.into_iter().try_fold(true, |all, (left, right)| {
            Ok(self.are_equal(left, right)? && all)
        })
    }

    pub fn is_among(&mut self, value: &Value, others: &[Value]) -> Result<bool, Mismatch> {
        if value.is_string() {
            self.budget.spend(1 + others.len() / 16)?;
            return Ok(others.contains(value));
        }
        others
            .iter()
            .try_fold(false, |any, other| Ok(any || self.are_equal(value, other)?))
    }

    fn scalars(&mut self, node: &Node, value: &Value) -> Result<(), Mismatch> {
        let kind = Type::of(value);
        let breaks = |what: String| move || format!("{} {what}", excerpt(value));
        if !node.allows(kind) {
            return Err(Mismatch::new(
                "type",
                format!("no {} is allowed here", kind.name()),
            ));
        }
        for allowed in &node.values {
            require(self.is_among(value, allowed)?, "enum", || {
                format!("{} is none of {}", excerpt(value), excerpt(allowed))
            })?;
        }
        let size = match value {
            Value::Number(number) => {
                if let Some(bound) = node.bounds.iter().find(|bound| !bound.admits(number)) {
                    return Err(Mismatch::new(
                        bound.keyword,
                        format!("{number} is beyond {}", bound.limit),
                    ));
                }
                let divisor = node
                    .multiple_of
                    .as_ref()
                    .filter(|divisor| !is_multiple(number, divisor));
                return divisor.map_or(Ok(()), |divisor| {
                    Err(Mismatch::new(
                        "multipleOf",
                        format!("{number} is no multiple of {divisor}"),
                    ))
                });
            }
            Value::String(text) => {
                if let Some(pattern) = &node.pattern {
                    require(
                        self.matches(pattern, text)?,
                        "pattern",
                        breaks(format!("does not match {pattern:?}")),
                    )?;
                }
                self.budget.spend(text.len() / 64)?;
                text.chars().count()
            }
            Value::Array(items) => items.len(),
            Value::Object(entries) => entries.len(),
            Value::Null | Value::Bool(_) => return Ok(()),
        };
        let Some((at, [min, max])) = kind.size_keywords() else {
            return Ok(());
        };
        let (least, most) = (node.sizes[at].0, node.sizes[at].1.unwrap_or(u64::MAX));
        require(size as u64 >= least, min, || {
            format!("its size {size} is below {least}")
        })?;
        require(size as u64 <= most, max, || {
            format!("its size {size} is above {most}")
        })
    }

    fn inner(&mut self, schema: &JsonSchema, node: &Node, value: &Value) -> Result<(), Mismatch> {
        match value {
            Value::Array(items) => self.array(schema, node, items)?,
            Value::Object(entries) => self.object(schema, node, entries)?,
            _ => {}
        }
        node.all_of
            .iter()
            .try_for_each(|id| self.check(schema, *id, value))?;
        for (keyword, branches, most) in [
            ("anyOf", &node.any_of, u64::MAX),
            ("oneOf", &node.one_of, 1),
        ] {
            let count = self.count(schema, branches.iter().map(|id| (*id, value)))?;
            let holds = branches.is_empty() || (1..=most).contains(&count);
            require(holds, keyword, || {
                format!("{} fits {count} of the alternatives", excerpt(value))
            })?;
        }
        node.rules
            .iter()
            .try_for_each(|rule| self.rule(schema, rule, value))
    }

    fn array(&mut self, schema: &JsonSchema, node: &Node, items: &[Value]) -> Result<(), Mismatch> {
        self.budget.spend(items.len())?;
        for (index, item) in items.iter().enumerate() {
            if let Some(id) = node.item(index) {
                self.check(schema, id, item)
                    .map_err(|mismatch| mismatch.at(&format!("[{index}]")))?;
            }
            let repeats = node.has_unique_items && self.is_among(item, &items[..index])?;
            require(!repeats, "uniqueItems", || {
                format!("{} is repeated", excerpt(item))
            })?;
        }
        Ok(())
    }

    fn object(
        &mut self,
        schema: &JsonSchema,
        node: &Node,
        entries: &Map<String, Value>,
    ) -> Result<(), Mismatch> {
        self.budget.spend(node.required.len() + entries.len())?;
        if let Some(name) = node
            .required
            .iter()
            .find(|name| !entries.contains_key(*name))
        {
            return Err(Mismatch::new("required", "it is missing").at(name));
        }
        for (name, value) in entries {
            for id in self.schemas_for(node, name)? {
                self.check(schema, id, value)
                    .map_err(|mismatch| mismatch.at(name))?;
            }
        }
        Ok(())
    }

    fn rule(
        &mut self,
        schema: &JsonSchema,
        Rule { kind, schemas }: &Rule,
        value: &Value,
    ) -> Result<(), Mismatch> {
        self.budget.spend(1)?;
        let holds = match (kind, value) {
            (RuleKind::Unsupported(keyword), _) => {
                return Err(Mismatch::undecided(
                    "UNSUPPORTED",
                    format!("{keyword} cannot be checked"),
                ));
            }
            (RuleKind::Not, _) => !self.accepts(schema, schemas[0], value)?,
            (RuleKind::If, _) => {
                let branch = if self.accepts(schema, schemas[0], value)? {
                    1
                } else {
                    2
                };
                return self.check(schema, schemas[branch], value);
            }
            (RuleKind::Contains(least, most), Value::Array(items)) => (*least..=*most)
                .contains(&self.count(schema, items.iter().map(|item| (schemas[0], item)))?),
            (RuleKind::PropertyNames, Value::Object(entries)) => {
                let mut names = entries.keys();
                return names.try_for_each(|name| {
                    self.check(schema, schemas[0], &name.as_str().into())
                        .map_err(|m| m.at(name))
                });
            }
            (RuleKind::Dependency(name), Value::Object(entries)) if entries.contains_key(name) => {
                return self.check(schema, schemas[0], value);
            }
            _ => true,
        };
        require(holds, kind.keyword(), || {
            format!("{} is not allowed", excerpt(value))
        })
    }
}

/// Exact for integers. Others may differ by a rounding error, so that 0.3 is a multiple of 0.1.
pub(super) fn is_multiple(number: &Number, divisor: &Number) -> bool {
    match (number.as_i128(), divisor.as_i128()) {
        (Some(number), Some(divisor)) => number % divisor == 0,
        _ => {
            let quotient = float(number) / float(divisor);
            (quotient - quotient.round()).abs() <= 4.0 * f64::EPSILON * quotient.abs()
        }
    }
}

/// In ECMAScript, `\d` and `\w` match only ASCII.
fn with_ascii_classes(pattern: &str) -> String {
    let (mut text, mut rest) = (String::new(), pattern.chars());
    while let Some(next) = rest.next() {
        match (next == '\\').then(|| rest.next()).flatten() {
            Some('d') => text.push_str("[0-9]"),
            Some('D') => text.push_str("[^0-9]"),
            Some('w') => text.push_str("[0-9A-Za-z_]"),
            Some('W') => text.push_str("[^0-9A-Za-z_]"),
            escaped => text.extend([next].into_iter().chain(escaped)),
        }
    }
    text
}
