//! Questions about a change. The server reviews it, the person answers, and the server carries out that plan or refuses.
//!
//! With `--yes` nothing is shown, so the commands make the change's own call instead.

use super::context::Context;
use super::exit::CliError;
use super::output::say;
use imprint_client::v1::{self, change::Kind};
use imprint_client::{ClientError, Code};
use imprint_node_base::failure::Reason;
use imprint_node_state::retention::format::size;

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

/// Asks once about all deletions that pass their review. Returns the result of each, in order.
pub async fn delete_each(
    context: &Context,
    deletions: Vec<Kind>,
) -> Result<Vec<Result<(), ClientError>>, CliError> {
    let (mut reviews, mut results) = (Vec::new(), Vec::new());
    for deletion in deletions {
        reviews.push(show_review(context, deletion).await?);
    }
    match Vec::from_iter(reviews.iter().flatten()).as_slice() {
        [] => {}
        [only] => context.confirm(&only.question, false)?,
        all => context.confirm(&format!("Delete these {}?", all.len()), false)?,
    }
    let admin = context.admin();
    for review in reviews {
        results.push(match review {
            Ok(review) => admin
                .confirm(review.plan.unwrap_or_default())
                .await
                .map(drop),
            Err(error) => Err(error),
        });
    }
    Ok(results)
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
            super::topic::warn(&review.warnings);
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
