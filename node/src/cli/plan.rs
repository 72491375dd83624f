//! Questions about a change. The server reviews it, the person answers, and the server carries out that plan or refuses.
//!
//! With `--yes` nothing is shown, so the commands make the change's own call, which the server judges by the same checks.

use super::context::Context;
use super::exit::{CliError, several};
use super::output::{self, say};
use imprint_client::v1::{self, change::Kind};
use imprint_client::{ClientError, Code};
use imprint_node_base::failure::Reason;
use imprint_node_base::finding::{self, Severity};
use imprint_node_base::support::{escape, figure};
use imprint_node_state::retention::format::size;
use serde_json::{Value, json};

/// Shows the review of a change, asks, and confirms it.
pub async fn ask(context: &Context, change: Kind) -> Result<v1::ConfirmResponse, CliError> {
    ask_with(context, change, |_| String::new()).await
}

/// As [`ask`], and also shows the review's partitions as `table` renders them.
pub async fn ask_with(
    context: &Context,
    change: Kind,
    table: fn(&v1::ReviewResponse) -> String,
) -> Result<v1::ConfirmResponse, CliError> {
    let review = show_review(context, change).await??;
    table(&review).lines().for_each(say);
    context.confirm(&review.question, false)?;
    let plan = review.plan.unwrap_or_default();
    Ok(context.admin().confirm(plan).await?)
}

/// Asks once about all changes that pass their review, with a question that begins with `verb`. Returns the result of each, in order.
pub async fn ask_about_each(
    context: &Context,
    changes: Vec<Kind>,
    verb: &str,
) -> Result<Vec<Result<v1::ConfirmResponse, ClientError>>, CliError> {
    let (mut reviews, mut results) = (Vec::new(), Vec::new());
    for change in changes {
        reviews.push(show_review(context, change).await?);
    }
    match Vec::from_iter(reviews.iter().flatten()).as_slice() {
        [] => {}
        [only] => context.confirm(&only.question, false)?,
        all => context.confirm(&format!("{verb} these {}?", all.len()), false)?,
    }
    let admin = context.admin();
    for review in reviews {
        results.push(match review {
            Ok(review) => admin.confirm(review.plan.unwrap_or_default()).await,
            Err(error) => Err(error),
        });
    }
    Ok(results)
}

pub async fn delete_each(
    context: &Context,
    deletions: Vec<Kind>,
) -> Result<Vec<Result<(), ClientError>>, CliError> {
    let results = ask_about_each(context, deletions, "Delete").await?;
    Ok(results.into_iter().map(|one| one.map(drop)).collect())
}

/// Prints the review of each named change, and fails as the changes would. With `if_exists`, one whose subject is absent is left out.
pub async fn dry_run(
    context: &Context,
    changes: Vec<(String, Kind)>,
    if_exists: bool,
) -> Result<(), CliError> {
    let (count, mut values, mut text, mut failures) =
        (changes.len(), Vec::new(), String::new(), Vec::new());
    for (name, kind) in changes {
        let review = match context
            .admin()
            .review(v1::Change { kind: Some(kind) })
            .await
        {
            Ok(review) => review,
            Err(error) if if_exists && error.code() == Code::NotFound => continue,
            Err(error) => {
                values.push(json!({ "name": name, "dry_run": true, "error": error.to_string() }));
                failures.push((name, error.into()));
                continue;
            }
        };
        let facts = review.facts.iter().map(|fact| {
            json!({ "name": fact.name, "count": fact.count.map(figure::to_json), "bytes": fact.bytes.map(figure::to_json), "text": fact.text })
        });
        values.push(json!({
            "name": name,
            "dry_run": true,
            "facts": Value::from_iter(facts),
            "warnings": review.warnings,
            "findings": finding::to_json(&review.findings),
            "error": null,
        }));
        let lines = review.facts.iter().map(line_of).chain(warnings_of(&review));
        text.extend(lines.map(|line| escape::line(&line) + "\n"));
    }
    output::document(context.format, &Value::Array(values), || {
        text + "nothing was changed\n"
    })?;
    several(count, failures, context.no_color)
}

/// A risk has its code.
fn warnings_of(review: &v1::ReviewResponse) -> impl Iterator<Item = String> {
    review.warnings.iter().map(|text| {
        let mut risks = review
            .findings
            .iter()
            .filter(|one| one.severity() == Severity::Risk);
        match risks.find(|one| one.text == *text) {
            Some(risk) => format!("warning: {text} [{}]", risk.code),
            None => format!("warning: {text}"),
        }
    })
}

/// For a command that repeats its own dry run after the answer: fails unless `holds`.
pub fn check_unchanged(holds: bool, what: &str) -> Result<(), CliError> {
    holds.then_some(()).ok_or_else(|| outdated(what))
}

pub fn outdated(what: &str) -> CliError {
    let message = format!("since the question, {what}. Nothing was changed; run the command again");
    CliError::refused(Reason::Stale.name(), &message)
}

/// The inner error refuses this change, and the outer one every change.
async fn show_review(
    context: &Context,
    change: Kind,
) -> Result<Result<v1::ReviewResponse, ClientError>, CliError> {
    let change = v1::Change { kind: Some(change) };
    let review = context.admin().review(change).await;
    match &review {
        Ok(review) => {
            review.facts.iter().for_each(|fact| say(&line_of(fact)));
            warnings_of(review).for_each(|line| say(&line));
        }
        Err(error) if error.code() == Code::Unimplemented => {
            return Err(CliError::Usage(context.about_cluster(
                "--yes is required, since a node is too old to say what this would do",
            )));
        }
        Err(_) => {}
    }
    Ok(review)
}

fn line_of(fact: &v1::PlanFact) -> String {
    let mut parts = vec![fact.name.clone()];
    parts.extend(fact.count.map(|count| count.to_string()));
    parts.extend(fact.bytes.map(|bytes| match bytes.value {
        Some(value) => (bytes.to_string()).replacen(&value.to_string(), &size(value), 1),
        None => bytes.to_string(),
    }));
    parts.extend(Some(fact.text.clone()).filter(|text| !text.is_empty()));
    parts.join(": ")
}
