//! `imprint explain`: the references of errors and findings, without a server.

use super::args::Format;
use super::exit::{CliError, reason_hint, status_of};
use super::output::{self, table};
use imprint_client::{CONNECTION_LOST, Code, NO_ANSWER, TLS_FAILED, UNREACHABLE};
use imprint_node_base::failure::catalog;
use imprint_node_base::finding::{self, Kind};
use imprint_node_core::mirrors::link_view::step_name;
use serde_json::{Value, json};

/// Reasons that the client reports itself, with whether a retry is safe.
const CLIENT_REASONS: [(&str, Code, bool, &str); 5] = [
    (
        UNREACHABLE,
        Code::Unavailable,
        true,
        "No connection to a server could be established.",
    ),
    (
        TLS_FAILED,
        Code::Unavailable,
        false,
        "The client or the server refused the other's certificate, or only one of them uses TLS.",
    ),
    (
        CONNECTION_LOST,
        Code::Unavailable,
        false,
        "The connection broke with a request in flight; a write may have taken effect.",
    ),
    (
        NO_ANSWER,
        Code::DeadlineExceeded,
        false,
        "The request timed out; a write may have taken effect.",
    ),
    (
        "PRODUCER_ENDED",
        Code::FailedPrecondition,
        false,
        "The producer stopped after an earlier message failed; create a new one.",
    ),
];

struct Entry {
    name: &'static str,
    code: Code,
    safe_to_retry: bool,
    meaning: String,
}

/// Explains one reason, which may have several cases, or lists them all.
pub fn run(format: Format, reason: Option<&str>) -> Result<(), CliError> {
    let wanted = reason.map(|name| name.trim().to_ascii_uppercase().replace(['-', ' '], "_"));
    let found: Vec<Entry> = entries()
        .filter(|entry| wanted.as_ref().is_none_or(|name| name == entry.name))
        .collect();
    if let (Some(reason), []) = (reason, &found[..]) {
        let name = reason.trim().to_ascii_lowercase().replace(['_', ' '], "-");
        if let Some(code) = finding::Code::named(&name) {
            return explain_finding(format, code);
        }
        return Err(CliError::Usage(format!(
            "unknown reason {reason:?}; `imprint explain` lists all reasons, and docs/reference/findings.md all findings"
        )));
    }
    output::document(format, &found.iter().map(Entry::value).collect(), || {
        if reason.is_some() {
            return found.iter().map(Entry::text).collect::<Vec<_>>().join("\n");
        }
        table! {
            for entry in &found,
            "REASON" => entry.name,
            "MEANING" => entry.meaning,
        }
    })
}

fn explain_finding(format: Format, code: finding::Code) -> Result<(), CliError> {
    let (name, meaning, facts) = (code.name(), code.meaning(), facts_of(code));
    let stops = code.stops().iter();
    let stops =
        stops.map(|(step, flag)| json!({ "step": step_name(*step), "flag": flag.text(code) }));
    let mut value = json!({ "finding": name, "meaning": meaning, "stops": Vec::from_iter(stops) });
    for (fact, text) in &facts {
        value[fact.to_lowercase().replace(' ', "_")] = text.as_str().into();
    }
    output::document(format, &json!([value]), || {
        let facts = facts
            .iter()
            .map(|(fact, text)| format!("  {fact:<8}  {text}\n"));
        format!("{name}: {meaning}\n{}", String::from_iter(facts))
    })
}

/// What the table says of a code beside its meaning.
pub(super) fn facts_of(code: finding::Code) -> Vec<(&'static str, String)> {
    match code.kind() {
        Kind::Health(severity, party) => vec![
            ("severity", finding::severity_name(severity).to_owned()),
            ("party", finding::party_name(party).to_owned()),
            ("remedy", code.remedy().to_owned()),
        ],
        Kind::Risk {
            kafka_goes_on,
            accepted_by,
        } => vec![
            (
                "accepted by",
                if accepted_by.is_empty() {
                    "`--ignore` only"
                } else {
                    accepted_by
                }
                .to_owned(),
            ),
            (
                "through Kafka",
                if kafka_goes_on { "goes on" } else { "refused" }.to_owned(),
            ),
        ],
        Kind::Notice => vec![("severity", "warning".to_owned())],
        Kind::Standstill => vec![("what to do", code.remedy().to_owned())],
        Kind::Switch(_) => vec![("can stop", stopped_steps(code))],
    }
}

/// The steps that a finding can stop, each with the flag that overrides it.
fn stopped_steps(code: finding::Code) -> String {
    let stops = code.stops().iter().map(|(step, flag)| match flag {
        finding::Flag::None => format!("`{}`", step_name(*step)),
        flag => format!("`{}` without `{}`", step_name(*step), flag.text(code)),
    });
    match &Vec::from_iter(stops)[..] {
        [] => "nothing".to_owned(),
        stops => stops.join("; "),
    }
}

fn entries() -> impl Iterator<Item = Entry> {
    let server = catalog().map(|(name, code, reason, meaning)| Entry {
        name,
        code,
        safe_to_retry: reason.is_safe_to_retry(),
        meaning,
    });
    server.chain(
        CLIENT_REASONS.map(|(name, code, safe_to_retry, meaning)| Entry {
            name,
            code,
            safe_to_retry,
            meaning: meaning.to_owned(),
        }),
    )
}

impl Entry {
    fn value(&self) -> Value {
        json!({
            "reason": self.name,
            "code": format!("{:?}", self.code),
            "exit_status": status_of(self.code) as u8,
            "safe_to_retry": self.safe_to_retry,
            "meaning": self.meaning,
            "hint": reason_hint(self.name, "the server address"),
        })
    }

    fn text(&self) -> String {
        let Entry {
            name,
            code,
            meaning,
            ..
        } = self;
        let status = status_of(*code) as u8;
        let retry = match self.safe_to_retry {
            true => "safe; the request had no effect",
            false => "only after checking the cause and the outcome",
        };
        let mut text = format!(
            "{name}: {meaning}\n  gRPC code    {code:?}\n  exit status  {status}\n  retry        {retry}\n"
        );
        if let Some(hint) = reason_hint(name, "the server address") {
            text.push_str(&format!("  hint         {hint}\n"));
        }
        text
    }
}
