//! Turns schema documents into nodes. It works through a queue, so a long chain of references takes no stack.

use super::{Bound, Id, Node, Rule, RuleKind, Type, float};
use crate::limits::excerpt;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};
use std::cmp::Ordering::{Greater, Less};
use std::collections::{BTreeMap, BTreeSet, HashMap};

const MAX_NODES: usize = 100_000;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Draft {
    Four,
    Six,
    Seven,
    Of2019,
    Of2020,
}

/// The schema that `#` refers to, with its draft.
#[derive(Clone, Copy)]
struct Scope<'a> {
    root: &'a Value,
    draft: Draft,
}

impl<'a> Scope<'a> {
    fn of(root: &'a Value) -> Self {
        let uri = root["$schema"].as_str().unwrap_or_default();
        let known = [
            ("draft-04", Draft::Four),
            ("draft-06", Draft::Six),
            ("2019-09", Draft::Of2019),
            ("2020-12", Draft::Of2020),
        ];
        let draft = known.into_iter().find(|(part, _)| uri.contains(part));
        Self {
            root,
            draft: draft.map_or(Draft::Seven, |(_, draft)| draft),
        }
    }

    fn id_of(self, schema: &'a Value) -> Option<&'a str> {
        let id = schema[if self.draft == Draft::Four {
            "id"
        } else {
            "$id"
        }]
        .as_str();
        id.map(|id| id.trim_end_matches('#'))
            .filter(|id| !id.is_empty())
    }

    fn within(self, schema: &'a Value) -> Self {
        match self.id_of(schema) {
            Some(id) if !id.starts_with('#') => Self {
                root: schema,
                ..self
            },
            _ => self,
        }
    }
}

#[derive(Default)]
struct Compiler<'a> {
    /// Scopes by reference name and `$id`.
    resources: BTreeMap<&'a str, Scope<'a>>,
    /// Scopes by the last segment of their path, for relative URLs; `None` if that is ambiguous.
    files: BTreeMap<&'a str, Option<Scope<'a>>>,
    /// Anchored schemas, by the address of their scope's root and the anchor's name.
    anchors: HashMap<(*const Value, &'a str), &'a Value>,
    ids: HashMap<*const Value, Id>,
    nodes: Vec<Node>,
    queue: Vec<(Id, &'a Value, Scope<'a>)>,
}

/// The first document is the schema itself.
pub(super) fn nodes(documents: &[(&str, Value)]) -> Result<Vec<Node>, String> {
    let mut compiler = Compiler::default();
    for (name, document) in documents.iter().skip(1) {
        compiler.name(name, Scope::of(document));
    }
    for (_, document) in documents {
        compiler.find_names(document, Scope::of(document));
    }
    compiler.add(&documents[0].1, Scope::of(&documents[0].1));
    while let Some((id, schema, scope)) = compiler.queue.pop() {
        compiler.nodes[id] = compiler.node(schema, scope)?;
        if compiler.nodes.len() > MAX_NODES {
            return Err(format!("it has more than {MAX_NODES} subschemas"));
        }
    }
    check_no_loop(&compiler.nodes)?;
    Ok(compiler.nodes)
}

fn file_of(url: &str) -> &str {
    url.rsplit('/').next().unwrap_or(url)
}

/// Refuses a cycle among nodes that apply to the same value, by sorting them topologically.
fn check_no_loop(nodes: &[Node]) -> Result<(), String> {
    let mut users = vec![0_usize; nodes.len()];
    nodes
        .iter()
        .flat_map(Node::in_place)
        .for_each(|id| users[id] += 1);
    let mut unused = Vec::from_iter((0..nodes.len()).filter(|id| users[*id] == 0));
    while let Some(id) = unused.pop() {
        for inner in nodes[id].in_place() {
            users[inner] -= 1;
            unused.extend((users[inner] == 0).then_some(inner));
        }
    }
    match users.iter().all(|count| *count == 0) {
        true => Ok(()),
        false => {
            Err("a $ref leads back to itself without passing a property or an item".to_owned())
        }
    }
}

/// The keywords of one schema object that its draft knows.
#[derive(Clone, Copy)]
struct Keywords<'a> {
    object: &'a Map<String, Value>,
    scope: Scope<'a>,
}

impl<'a> Keywords<'a> {
    fn get(self, keyword: &str) -> Option<&'a Value> {
        let since = match keyword {
            "const" | "contains" | "propertyNames" => Draft::Six,
            "if" | "then" | "else" => Draft::Seven,
            "dependentRequired" | "dependentSchemas" | "minContains" | "maxContains" => {
                Draft::Of2019
            }
            "unevaluatedProperties" | "unevaluatedItems" | "$recursiveRef" => Draft::Of2019,
            "prefixItems" | "$dynamicRef" => Draft::Of2020,
            _ => Draft::Four,
        };
        self.object
            .get(keyword)
            .filter(|_| self.scope.draft >= since)
    }

    fn read<T>(
        self,
        keyword: &str,
        expected: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let wrong = |value| format!("{keyword} must be {expected}, not {}", excerpt(value));
        self.get(keyword)
            .map(|value| convert(value).ok_or_else(|| wrong(value)))
            .transpose()
    }

    fn count(self, keyword: &str) -> Result<Option<u64>, String> {
        let whole = |value: &Value| {
            value
                .as_f64()
                .filter(|number| *number >= 0.0 && number.fract() == 0.0)
                .map(|number| number as u64)
        };
        self.read(keyword, "a whole number from 0", |value| {
            value.as_u64().or_else(|| whole(value))
        })
    }

    fn entries(
        self,
        keyword: &str,
    ) -> Result<impl Iterator<Item = (&'a String, &'a Value)> + use<'a>, String> {
        Ok(self
            .read(keyword, "an object", Value::as_object)?
            .into_iter()
            .flatten())
    }
}

fn names_in(value: &Value) -> Option<BTreeSet<String>> {
    value
        .as_array()?
        .iter()
        .map(|name| name.as_str().map(str::to_owned))
        .collect()
}

fn types_in(value: &Value) -> Option<BTreeSet<Type>> {
    let names = value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice);
    let mut types = BTreeSet::new();
    for name in names {
        types.insert(Type::ALL.into_iter().find(|kind| name == kind.name())?);
        types.extend((name == "number").then_some(Type::Integer));
    }
    Some(types)
}

impl<'a> Compiler<'a> {
    fn name(&mut self, name: &'a str, scope: Scope<'a>) {
        self.resources.entry(name).or_insert(scope);
        let known = self.files.entry(file_of(name)).or_insert(Some(scope));
        known.take_if(|known| !std::ptr::eq(known.root, scope.root));
    }

    fn find_names(&mut self, value: &'a Value, scope: Scope<'a>) {
        let scope = scope.within(value);
        let id = scope.id_of(value);
        let anchor = id
            .and_then(|id| id.strip_prefix('#'))
            .or(value["$anchor"].as_str());
        if let Some(anchor) = anchor.or(value["$dynamicAnchor"].as_str()) {
            self.anchors.insert((scope.root, anchor), value);
        }
        if let Some(id) = id.filter(|id| !id.starts_with('#')) {
            self.name(id, scope);
        }
        let inner = value
            .as_array()
            .into_iter()
            .flatten()
            .chain(value.as_object().into_iter().flat_map(Map::values));
        inner.for_each(|inner| self.find_names(inner, scope));
    }

    fn add(&mut self, schema: &'a Value, scope: Scope<'a>) -> Id {
        *self.ids.entry(schema).or_insert_with(|| {
            self.queue
                .push((self.nodes.len(), schema, scope.within(schema)));
            self.nodes.push(Node::default());
            self.nodes.len() - 1
        })
    }

    fn push_node(&mut self, node: Node) -> Id {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn resolve_ref(&mut self, reference: &str, scope: Scope<'a>) -> Result<Id, String> {
        let (url, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let scope = match url {
            "" => Some(scope),
            _ => self
                .resources
                .get(url)
                .copied()
                .or_else(|| *self.files.get(file_of(url))?),
        };
        let scope = scope.ok_or_else(|| {
            format!("the $ref {reference:?} is not among the references; no URL is fetched")
        })?;
        let fragment = percent_decode_str(fragment).decode_utf8_lossy();
        let target = match fragment.is_empty() || fragment.starts_with('/') {
            true => scope.root.pointer(&fragment),
            false => self
                .anchors
                .get(&(scope.root as *const Value, &*fragment))
                .copied(),
        };
        Ok(self.add(
            target.ok_or_else(|| format!("the $ref {reference:?} leads nowhere"))?,
            scope,
        ))
    }

    fn node(&mut self, schema: &'a Value, scope: Scope<'a>) -> Result<Node, String> {
        let keywords = match schema {
            Value::Bool(accepts) => {
                return Ok(Node {
                    types: (!accepts).then(BTreeSet::new),
                    ..Node::default()
                });
            }
            Value::Object(object) => Keywords { object, scope },
            other => {
                return Err(format!(
                    "a schema must be an object or a boolean, not {}",
                    excerpt(other)
                ));
            }
        };
        let mut node = Node::default();
        if let Some(reference) = keywords.read("$ref", "a string", Value::as_str)? {
            node.all_of.push(self.resolve_ref(reference, scope)?);
            if scope.draft < Draft::Of2019 {
                return Ok(node);
            }
        }
        node.all_of.extend(self.list(keywords, "allOf")?);
        node.any_of = self.list(keywords, "anyOf")?;
        node.one_of = self.list(keywords, "oneOf")?;
        scalars(keywords, &mut node)?;
        self.rules(keywords, &mut node)?;
        self.containers(keywords, &mut node)?;
        Ok(node)
    }

    fn subschema(&mut self, keywords: Keywords<'a>, keyword: &str) -> Option<Id> {
        keywords
            .get(keyword)
            .map(|schema| self.add(schema, keywords.scope))
    }

    fn list(&mut self, keywords: Keywords<'a>, keyword: &str) -> Result<Vec<Id>, String> {
        let schemas = keywords.read(keyword, "an array of schemas", |value| {
            value.as_array().filter(|all| !all.is_empty())
        })?;
        Ok(schemas
            .into_iter()
            .flatten()
            .map(|schema| self.add(schema, keywords.scope))
            .collect())
    }

    fn map(
        &mut self,
        keywords: Keywords<'a>,
        keyword: &str,
    ) -> Result<BTreeMap<String, Id>, String> {
        Ok(keywords
            .entries(keyword)?
            .map(|(name, schema)| (name.clone(), self.add(schema, keywords.scope)))
            .collect())
    }

    fn containers(&mut self, keywords: Keywords<'a>, node: &mut Node) -> Result<(), String> {
        let (prefix, rest) = match keywords.get("items") {
            Some(Value::Array(_)) => ("items", "additionalItems"),
            _ => ("prefixItems", "items"),
        };
        (node.prefix_items, node.items) =
            (self.list(keywords, prefix)?, self.subschema(keywords, rest));
        node.has_unique_items = keywords
            .read("uniqueItems", "a boolean", Value::as_bool)?
            .unwrap_or(false);
        node.properties = self.map(keywords, "properties")?;
        node.pattern_properties = self.map(keywords, "patternProperties")?;
        node.additional_properties = self.subschema(keywords, "additionalProperties");
        node.required = keywords
            .read("required", "an array of names", names_in)?
            .unwrap_or_default();
        let stands_alone = node.in_place().next().is_none() && keywords.get("contains").is_none();
        for (keyword, rest) in [
            ("unevaluatedProperties", &mut node.additional_properties),
            ("unevaluatedItems", &mut node.items),
        ] {
            match keywords.get(keyword) {
                Some(_) if rest.is_some() => {}
                Some(_) if stands_alone => *rest = self.subschema(keywords, keyword),
                Some(_) => node.rules.push(Rule {
                    kind: RuleKind::Unsupported(keyword),
                    schemas: Vec::new(),
                }),
                None => {}
            }
        }
        Ok(())
    }

    fn rules(&mut self, keywords: Keywords<'a>, node: &mut Node) -> Result<(), String> {
        let matches = (
            keywords.count("minContains")?.unwrap_or(1),
            keywords.count("maxContains")?.unwrap_or(u64::MAX),
        );
        for kind in [
            RuleKind::Not,
            RuleKind::PropertyNames,
            RuleKind::Contains(matches.0, matches.1),
        ] {
            node.rules
                .extend(self.subschema(keywords, kind.keyword()).map(|id| Rule {
                    kind,
                    schemas: vec![id],
                }));
        }
        if keywords.get("if").is_some() {
            let schemas = ["if", "then", "else"].map(|keyword| {
                self.subschema(keywords, keyword)
                    .unwrap_or_else(|| self.push_node(Node::default()))
            });
            node.rules.push(Rule {
                kind: RuleKind::If,
                schemas: schemas.into(),
            });
        }
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (name, value) in keywords.entries(keyword)? {
                let id = match names_in(value) {
                    Some(required) => self.push_node(Node {
                        required,
                        ..Node::default()
                    }),
                    None => self.add(value, keywords.scope),
                };
                node.rules.push(Rule {
                    kind: RuleKind::Dependency(name.clone()),
                    schemas: vec![id],
                });
            }
        }
        for keyword in ["$recursiveRef", "$dynamicRef"]
            .into_iter()
            .filter(|keyword| keywords.get(keyword).is_some())
        {
            node.rules.push(Rule {
                kind: RuleKind::Unsupported(keyword),
                schemas: Vec::new(),
            });
        }
        Ok(())
    }
}

fn scalars(keywords: Keywords<'_>, node: &mut Node) -> Result<(), String> {
    node.types = keywords.read(
        "type",
        "one or more of null, boolean, integer, number, string, array and object",
        types_in,
    )?;
    node.values
        .extend(keywords.read("enum", "an array", Value::as_array)?.cloned());
    node.values
        .extend(keywords.get("const").map(|value| vec![value.clone()]));
    for (keyword, exclusive, side) in [
        ("minimum", "exclusiveMinimum", Greater),
        ("maximum", "exclusiveMaximum", Less),
    ] {
        // In draft 4 the second keyword is a flag on the first.
        let flag = keywords.get(exclusive).and_then(Value::as_bool);
        let limit = keywords
            .read(keyword, "a number", Value::as_number)?
            .cloned();
        node.bounds.extend(limit.map(|limit| Bound {
            keyword,
            limit,
            side,
            is_exclusive: flag == Some(true),
        }));
        if flag.is_none() {
            let limit = keywords
                .read(exclusive, "a number", Value::as_number)?
                .cloned();
            node.bounds.extend(limit.map(|limit| Bound {
                keyword: exclusive,
                limit,
                side,
                is_exclusive: true,
            }));
        }
    }
    node.multiple_of = keywords
        .read("multipleOf", "a number above 0", |value| {
            value.as_number().filter(|one| float(one) > 0.0)
        })?
        .cloned();
    for (at, [least, most]) in Type::ALL.into_iter().filter_map(Type::size_keywords) {
        node.sizes[at] = (keywords.count(least)?.unwrap_or(0), keywords.count(most)?);
    }
    node.pattern = keywords
        .read("pattern", "a string", Value::as_str)?
        .map(str::to_owned);
    // An annotation, which constrains no value.
    keywords.read("format", "a string", Value::as_str)?;
    Ok(())
}
