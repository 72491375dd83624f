//! Proves that a reader accepts every value that a writer does. What it cannot prove is incompatible.
//!
//! The writer is a list of nodes that all apply to a value. Leaving one out only lets the writer accept more, so that is safe.

use super::{
    Id, JsonSchema, Node, Rule, RuleKind, Type, compare,
    validate::{Validator, is_multiple},
};
use crate::{
    Budget, Mismatch,
    mismatch::{Assumptions, decided, require},
};
use serde_json::Value;
use std::collections::BTreeSet;

pub(crate) fn reads(
    reader: &JsonSchema,
    writer: &JsonSchema,
    budget: &mut Budget,
) -> Result<(), Mismatch> {
    let mut prover = Prover {
        validator: Validator::new(budget),
        assumed: Assumptions::new(),
    };
    prover.covers(Sides { reader, writer }, 0, vec![0])
}

#[derive(Clone, Copy)]
struct Sides<'a> {
    reader: &'a JsonSchema,
    writer: &'a JsonSchema,
}

impl Sides<'_> {
    fn swapped(self) -> Self {
        Self {
            reader: self.writer,
            writer: self.reader,
        }
    }
}

/// The writer's values of one type, within one branch of each of its unions.
#[derive(Clone, Copy)]
struct Case<'a> {
    sides: Sides<'a>,
    nodes: &'a [&'a Node],
    kind: Type,
}

struct Prover<'a> {
    validator: Validator<'a>,
    assumed: Assumptions<(*const JsonSchema, Id, Vec<Id>)>,
}

impl Prover<'_> {
    fn spend(&mut self, steps: usize) -> Result<(), Mismatch> {
        self.validator.budget.spend(steps)
    }

    fn nested<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, Mismatch>,
    ) -> Result<T, Mismatch> {
        self.validator.budget.enter()?;
        let result = work(self);
        self.validator.budget.leave();
        result
    }

    /// These nodes, and all that they include through `allOf` and `$ref`.
    fn flattened(
        &mut self,
        schema: &JsonSchema,
        mut open: Vec<Id>,
    ) -> Result<BTreeSet<Id>, Mismatch> {
        let mut all = BTreeSet::new();
        while let Some(id) = open.pop() {
            self.spend(1)?;
            if all.insert(id) {
                open.extend(&schema.nodes[id].all_of);
            }
        }
        Ok(all)
    }

    fn covers(&mut self, sides: Sides<'_>, reader: Id, writer: Vec<Id>) -> Result<(), Mismatch> {
        let Some(savepoint) = self.assumed.add((sides.reader, reader, writer.clone())) else {
            return Ok(());
        };
        let result = self.nested(|prover| prover.branches(sides, reader, writer, &[]));
        result.inspect_err(|_| self.assumed.withdraw(savepoint))
    }

    /// Splits the writer's unions, except for those in `split`.
    fn branches(
        &mut self,
        sides: Sides<'_>,
        reader: Id,
        writer: Vec<Id>,
        split: &[*const Vec<Id>],
    ) -> Result<(), Mismatch> {
        let writer = self.flattened(sides.writer, writer)?;
        let nodes = Vec::from_iter(writer.iter().map(|id| &sides.writer.nodes[*id]));
        if let Some(values) = nodes
            .iter()
            .flat_map(|node| &node.values)
            .min_by_key(|values| values.len())
        {
            return values
                .iter()
                .try_for_each(|value| self.constant(sides, reader, &writer, value));
        }
        self.spend(nodes.len() * split.len())?;
        let mut unions = nodes.iter().flat_map(|node| [&node.any_of, &node.one_of]);
        if let Some(union) =
            unions.find(|union| !union.is_empty() && !split.contains(&std::ptr::from_ref(*union)))
        {
            let split = [split, &[union]].concat();
            let narrowed = |branch: &Id| writer.iter().chain([branch]).copied().collect();
            return union.iter().try_for_each(|branch| {
                self.nested(|prover| prover.branches(sides, reader, narrowed(branch), &split))
            });
        }
        let mut kinds = Type::ALL
            .into_iter()
            .filter(|kind| nodes.iter().all(|node| node.allows(*kind)));
        kinds.try_for_each(|kind| match kind {
            Type::Null => self.constant(sides, reader, &writer, &Value::Null),
            Type::Boolean => [false, true]
                .into_iter()
                .try_for_each(|is| self.constant(sides, reader, &writer, &is.into())),
            _ => self.case(
                Case {
                    sides,
                    nodes: &nodes,
                    kind,
                },
                reader,
            ),
        })
    }

    fn constant(
        &mut self,
        sides: Sides<'_>,
        reader: Id,
        writer: &BTreeSet<Id>,
        value: &Value,
    ) -> Result<(), Mismatch> {
        for id in writer {
            if matches!(
                decided(self.validator.check(sides.writer, *id, value)),
                Ok(Err(_))
            ) {
                return Ok(());
            }
        }
        self.validator.check(sides.reader, reader, value)
    }

    fn case(&mut self, case: Case<'_>, reader: Id) -> Result<(), Mismatch> {
        for id in self.flattened(case.sides.reader, vec![reader])? {
            let node = &case.sides.reader.nodes[id];
            self.spend(10 * case.nodes.len())?;
            scalars(case, node)?;
            match case.kind {
                Type::Array => self.array(case, node)?,
                Type::Object => self.object(case, node)?,
                _ => {}
            }
            if !node.any_of.is_empty() {
                self.alternative(case, "anyOf", &node.any_of)?;
            }
            if !node.one_of.is_empty() {
                self.exactly_one(case, &node.one_of)?;
            }
            node.rules
                .iter()
                .try_for_each(|rule| self.rule(case, rule))?;
        }
        Ok(())
    }

    fn array(&mut self, case: Case<'_>, reader: &Node) -> Result<(), Mismatch> {
        let is_unique =
            !reader.has_unique_items || case.nodes.iter().any(|node| node.has_unique_items);
        require(is_unique, "uniqueItems", || {
            "the writer allows repeated items".to_owned()
        })?;
        let longest = case
            .nodes
            .iter()
            .chain([&reader])
            .map(|node| node.prefix_items.len())
            .max()
            .unwrap_or(0);
        let most = case
            .nodes
            .iter()
            .filter_map(|node| node.sizes[1].1)
            .min()
            .unwrap_or(u64::MAX);
        for index in (0..=longest).take_while(|index| (*index as u64) < most) {
            self.spend(case.nodes.len())?;
            if let Some(item) = reader.item(index) {
                let written = case
                    .nodes
                    .iter()
                    .filter_map(|node| node.item(index))
                    .collect();
                self.covers(case.sides, item, written)
                    .map_err(|mismatch| mismatch.at("[]"))?;
            }
        }
        Ok(())
    }

    fn written(&mut self, case: Case<'_>, name: &str) -> Result<Vec<Id>, Mismatch> {
        self.spend(case.nodes.len())?;
        case.nodes.iter().try_fold(Vec::new(), |mut all, node| {
            all.extend(self.validator.schemas_for(node, name)?);
            Ok(all)
        })
    }

    fn object(&mut self, case: Case<'_>, reader: &Node) -> Result<(), Mismatch> {
        self.spend((reader.required.len() + reader.pattern_properties.len()) * case.nodes.len())?;
        if let Some(name) = reader
            .required
            .iter()
            .find(|name| !case.nodes.iter().any(|node| node.required.contains(*name)))
        {
            return Err(Mismatch::new(
                "required",
                "the reader requires it, and the writer does not",
            )
            .at(name));
        }
        for name in BTreeSet::from_iter(
            case.nodes
                .iter()
                .chain([&reader])
                .flat_map(|node| node.properties.keys()),
        ) {
            let written = self.written(case, name)?;
            for id in self.validator.schemas_for(reader, name)? {
                let result = decided(self.covers(case.sides, id, written.clone()))?;
                result.map_err(|mismatch| {
                    if written.is_empty() {
                        open_content()
                    } else {
                        mismatch
                    }
                    .at(name)
                })?;
            }
        }
        // Only the property names that no node lists remain.
        for (pattern, id) in &reader.pattern_properties {
            let written =
                case.nodes
                    .iter()
                    .filter_map(|node| match node.pattern_properties.is_empty() {
                        true => node.additional_properties,
                        false => node.pattern_properties.get(pattern).copied(),
                    });
            self.covers(case.sides, *id, written.collect())
                .map_err(|mismatch| mismatch.at(pattern))?;
        }
        let Some(id) = reader.additional_properties else {
            return Ok(());
        };
        self.spend(
            case.nodes
                .iter()
                .map(|node| node.pattern_properties.len())
                .sum(),
        )?;
        let has_no_other = |node: &&&Node| {
            node.pattern_properties
                .keys()
                .all(|one| reader.pattern_properties.contains_key(one))
        };
        let written = case
            .nodes
            .iter()
            .filter(has_no_other)
            .filter_map(|node| node.additional_properties);
        let result = decided(self.covers(case.sides, id, written.collect()))?;
        result.map_err(|_| {
            Mismatch::new(
                "additionalProperties",
                "the writer allows unlisted properties that the reader does not",
            )
        })
    }

    /// The index of a branch that covers the case.
    fn alternative(
        &mut self,
        case: Case<'_>,
        keyword: &'static str,
        branches: &[Id],
    ) -> Result<usize, Mismatch> {
        let mut closest = None;
        for (index, branch) in branches.iter().enumerate() {
            match decided(self.nested(|prover| prover.case(case, *branch)))? {
                Ok(()) => return Ok(index),
                Err(mismatch) if mismatch.is_nested() || mismatch.rule != "type" => {
                    closest = Some(mismatch)
                }
                Err(_) => {}
            }
        }
        Err(closest.unwrap_or_else(|| {
            Mismatch::new(
                keyword,
                format!(
                    "no alternative of the reader takes the writer's {}",
                    case.kind.name()
                ),
            )
        }))
    }

    fn exactly_one(&mut self, case: Case<'_>, branches: &[Id]) -> Result<(), Mismatch> {
        for node in case.nodes {
            if self.are_equivalent(case.sides, branches, &node.one_of)? {
                return Ok(());
            }
        }
        let chosen = self.alternative(case, "oneOf", branches)?;
        for (_, other) in branches
            .iter()
            .enumerate()
            .filter(|(index, _)| *index != chosen)
        {
            require(self.excludes(case, *other)?, "oneOf", || {
                format!(
                    "the writer's {} may fit several alternatives of the reader",
                    case.kind.name()
                )
            })?;
        }
        Ok(())
    }

    /// Whether a node of the reader refuses all values of the case: by their type, or by a required property.
    fn excludes(&mut self, case: Case<'_>, reader: Id) -> Result<bool, Mismatch> {
        let Sides {
            reader: read,
            writer,
        } = case.sides;
        let required = BTreeSet::from_iter(case.nodes.iter().flat_map(|node| &node.required));
        for id in self.flattened(read, vec![reader])? {
            let node = &read.nodes[id];
            if !node.allows(case.kind) {
                return Ok(true);
            }
            if case.kind != Type::Object {
                continue;
            }
            for name in node.required.iter().chain(required.iter().copied()) {
                let written = self.written(case, name)?;
                let written = Vec::from_iter(
                    self.flattened(writer, written)?
                        .into_iter()
                        .map(|id| &writer.nodes[id]),
                );
                let kinds = Vec::from_iter(
                    Type::ALL
                        .into_iter()
                        .filter(|kind| written.iter().all(|one| one.allows(*kind))),
                );
                if kinds.is_empty() {
                    return Ok(true);
                }
                for property in self.validator.schemas_for(node, name)? {
                    let refuses_all = match written.iter().flat_map(|one| &one.values).next() {
                        Some(values) => values.iter().all(|value| {
                            matches!(
                                decided(self.validator.check(read, property, value)),
                                Ok(Err(_))
                            )
                        }),
                        None => !kinds.iter().any(|kind| read.nodes[property].allows(*kind)),
                    };
                    if refuses_all {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    fn rule(&mut self, case: Case<'_>, rule: &Rule) -> Result<(), Mismatch> {
        match (&rule.kind, case.kind) {
            (RuleKind::Unsupported(keyword), _) => {
                return Err(Mismatch::undecided(
                    "UNSUPPORTED",
                    format!("{keyword} cannot be compared"),
                ));
            }
            (RuleKind::Not | RuleKind::If, _)
            | (RuleKind::Contains(..), Type::Array)
            | (RuleKind::PropertyNames | RuleKind::Dependency(_), Type::Object) => {}
            _ => return Ok(()),
        }
        for written in case.nodes.iter().flat_map(|node| &node.rules) {
            self.spend(1)?;
            if written.kind == rule.kind
                && self.are_equivalent(case.sides, &rule.schemas, &written.schemas)?
            {
                return Ok(());
            }
        }
        Err(changed(rule.kind.keyword()))
    }

    fn are_equivalent(
        &mut self,
        sides: Sides<'_>,
        read: &[Id],
        written: &[Id],
    ) -> Result<bool, Mismatch> {
        read.iter()
            .zip(written)
            .try_fold(read.len() == written.len(), |all, (read, written)| {
                Ok(all
                    && decided(self.covers(sides, *read, vec![*written]))?.is_ok()
                    && decided(self.covers(sides.swapped(), *written, vec![*read]))?.is_ok())
            })
    }
}

fn changed(keyword: &'static str) -> Mismatch {
    Mismatch::new(
        keyword,
        "the reader has a constraint that the writer lacks, or a stricter one",
    )
}

fn open_content() -> Mismatch {
    let text = "the writer allows any value for this property, which the reader restricts; \
        schemas with \"additionalProperties\": false can gain properties";
    Mismatch::new("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", text)
}

fn scalars(Case { nodes, kind, .. }: Case<'_>, reader: &Node) -> Result<(), Mismatch> {
    require(reader.allows(kind), "type", || {
        format!(
            "the writer allows the type {}, and the reader does not",
            kind.name()
        )
    })?;
    let implied = |keyword, by: &dyn Fn(&Node) -> bool| match nodes.iter().any(|node| by(node)) {
        true => Ok(()),
        false => Err(changed(keyword)),
    };
    if !reader.values.is_empty() {
        return Err(changed("enum"));
    }
    if matches!(kind, Type::Integer | Type::Fraction) {
        for bound in &reader.bounds {
            implied(bound.keyword, &|node| {
                let mut same_side = node.bounds.iter().filter(|one| one.side == bound.side);
                same_side.any(|one| {
                    bound.admits(&one.limit)
                        || (one.is_exclusive && compare(&one.limit, &bound.limit).is_eq())
                })
            })?;
        }
        if let Some(divisor) = &reader.multiple_of {
            implied("multipleOf", &|node| {
                node.multiple_of
                    .as_ref()
                    .is_some_and(|one| is_multiple(one, divisor))
            })?;
        }
    }
    if kind == Type::String && reader.pattern.is_some() {
        implied("pattern", &|node| node.pattern == reader.pattern)?;
    }
    if let Some((at, [min, max])) = kind.size_keywords() {
        let (least, most) = reader.sizes[at];
        if least > 0 {
            implied(min, &|node| node.sizes[at].0 >= least)?;
        }
        if let Some(most) = most {
            implied(max, &|node| node.sizes[at].1.is_some_and(|own| own <= most))?;
        }
    }
    Ok(())
}
