//! The table of intended differences, and the comparison of two recordings with it.

use super::side::Step;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Table {
    difference: Vec<Difference>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Difference {
    subject: String,
    /// Whether someone who moves from Kafka may have to change a setting, a program or a procedure.
    #[serde(default)]
    act: bool,
    imprint: String,
    reason: String,
    #[serde(default)]
    patterns: Vec<String>,
    /// Patterns after which the systems' states differ, so that the rest of the seed says nothing.
    #[serde(default)]
    diverging: Vec<String>,
}

/// `*` is any text, and `{a,b}` is either.
fn matches(pattern: &str, text: &str) -> bool {
    let literal = pattern.find(['*', '{']).unwrap_or(pattern.len());
    let (literal, pattern) = pattern.split_at(literal);
    let Some(text) = text.strip_prefix(literal) else {
        return false;
    };
    if let Some(rest) = pattern.strip_prefix('*') {
        (0..=text.len()).any(|at| text.get(at..).is_some_and(|text| matches(rest, text)))
    } else if let Some((choices, rest)) = pattern.split_once('}') {
        let mut choices = choices[1..].split(',');
        choices.any(|choice| matches(&format!("{choice}{rest}"), text))
    } else {
        text.is_empty()
    }
}

impl Table {
    pub fn load() -> Self {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/server/kafka/oracle/differences.toml"
        );
        toml::from_str(&std::fs::read_to_string(path).expect("the table")).expect("a valid table")
    }

    /// Each with whether it is a diverging one.
    fn patterns(&self) -> impl Iterator<Item = (&String, bool)> {
        self.difference.iter().flat_map(|row| {
            let diverging = row.diverging.iter().map(|pattern| (pattern, true));
            diverging.chain(row.patterns.iter().map(|pattern| (pattern, false)))
        })
    }
}

#[derive(Default)]
pub struct Verdicts {
    seeds: usize,
    /// Seeds that a diverging difference cut short.
    diverged: usize,
    steps: usize,
    /// How often each pattern matched.
    matched: BTreeMap<String, usize>,
    /// For each difference outside the table, the seeds and steps that showed it, and the first request.
    unlisted: BTreeMap<String, (Vec<(u64, usize)>, String)>,
}

impl Verdicts {
    /// Returns whether the seed showed only listed differences.
    pub fn judge(
        &mut self,
        table: &Table,
        seed: u64,
        kafka: &[Step],
        imprint: &[Step],
        finished: bool,
    ) -> bool {
        self.seeds += 1;
        let (mut unlisted, mut diverged) = (Vec::new(), false);
        for (at, (expected, actual)) in kafka.iter().zip(imprint).enumerate() {
            if expected.title != actual.title {
                unlisted.push(("the requests differ".to_owned(), at));
                break;
            }
            self.steps += 1;
            let (path, mut lines) = (format!("{}: ", actual.title), Vec::new());
            expected
                .response
                .differences(&actual.response, &path, &mut lines);
            for line in lines {
                match table
                    .patterns()
                    .find(|(pattern, _)| matches(pattern, &line))
                {
                    Some((pattern, diverges)) => {
                        *self.matched.entry(pattern.clone()).or_default() += 1;
                        diverged |= diverges;
                    }
                    None => unlisted.push((line, at)),
                }
            }
            // More would be consequences of the first.
            if diverged || unlisted.len() > 40 {
                break;
            }
        }
        self.diverged += usize::from(diverged);
        if !finished || (!diverged && unlisted.is_empty() && kafka.len() != imprint.len()) {
            unlisted.push((
                "a scenario ended early".to_owned(),
                kafka.len().min(imprint.len()),
            ));
        }
        for (line, at) in &unlisted {
            let request = imprint.get(*at).map(|step| step.request.clone());
            let entry = self.unlisted.entry(line.clone());
            let (places, _) = entry.or_insert((Vec::new(), request.unwrap_or_default()));
            places.push((seed, *at));
        }
        unlisted.is_empty()
    }

    pub fn print_unlisted(&self, heading: &str) {
        for (line, (places, request)) in &self.unlisted {
            let (seed, step) = places[0];
            let count = places.len();
            println!(
                "{heading} {line}\n    {count} times, first in step {step} of seed {seed}: {request}"
            );
        }
    }

    pub fn assert_clean(&self) {
        for (pattern, count) in &self.matched {
            println!("{count:6} {pattern}");
        }
        println!(
            "{} seeds, {} responses compared; {} seeds ended at a diverging difference",
            self.seeds, self.steps, self.diverged
        );
        self.print_unlisted("UNLISTED");
        assert!(self.steps > 0, "nothing was compared");
        assert!(
            self.unlisted.is_empty(),
            "Imprint differs from Kafka; each line is KAFKA vs IMPRINT"
        );
    }

    pub fn unused<'a>(&self, table: &'a Table) -> Vec<&'a String> {
        let all = table.patterns().map(|(pattern, _)| pattern);
        all.filter(|pattern| !self.matched.contains_key(*pattern))
            .collect()
    }
}

#[test]
fn a_pattern_matches_whole_lines() {
    let pattern = "Fetch *: {1,2*} vs 0";
    assert!(matches(pattern, "Fetch a: b: 1 vs 0") && matches(pattern, "Fetch : 25 vs 0"));
    assert!(!matches(pattern, "Fetch a: 15 vs 0") && !matches(pattern, "Fetch a: 1 vs 01"));
}

/// With UPDATE_DOCS set, the list is written instead of compared.
#[test]
fn the_manual_lists_the_table() {
    let rows = Table::load().difference;
    let mut list = "<!-- differences -->\n".to_owned();
    for (title, act) in [("Act on these", true), ("Protocol details", false)] {
        list += &format!("\n### {title}\n\n| subject | in Imprint | why |\n|---|---|---|\n");
        for row in rows.iter().filter(|row| row.act == act) {
            assert!(!row.reason.is_empty(), "{}", row.subject);
            list += &format!("| {} | {} | {} |\n", row.subject, row.imprint, row.reason);
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/kafka.md");
    let mut page = std::fs::read_to_string(path).expect("the page");
    let start = page.find("<!-- differences -->").expect("a start");
    let place = start..page.find("<!-- /differences -->").expect("an end");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        page.replace_range(place, &list);
        return std::fs::write(path, page).expect("written");
    }
    assert!(
        page[place] == list,
        "edit differences.toml, not the manual, and run this test once with UPDATE_DOCS=1"
    );
}
