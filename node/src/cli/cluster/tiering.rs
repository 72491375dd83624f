//! `imprint cluster tiering`.

use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, yes_no};
use crate::cli::plan::check_unchanged;
use clap::Args;
use imprint_client::{Admin, v1};
use imprint_node_base::support::suggest::suggest;
use serde_json::json;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(250);

/// `imprint cluster tiering`.
#[derive(Debug, Clone, Args)]
pub struct TieringArgs {
    /// Set the bucket, once every node has proved access: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, gs://BUCKET/PREFIX, or a directory that all nodes share
    #[arg(group = "action")]
    url: Option<String>,
    /// The objects were copied to URL: hold uploads, verify every object there, and only then change the bucket
    #[arg(long, requires = "url", conflicts_with_all = ["resume", "purge"])]
    copied: bool,
    /// With --copied: keep holding uploads until the copy is complete, instead of failing on a mismatch
    #[arg(long, requires = "copied", conflicts_with_all = ["resume", "purge"])]
    wait_for_copy: bool,
    /// Resume uploads and deletes, under a new prefix, after a restore from copies or a forced recovery
    #[arg(long, group = "action")]
    resume: bool,
    /// Delete the objects under old prefixes that this cluster does not need
    #[arg(long, group = "action")]
    purge: bool,
    /// Count what --purge would delete
    #[arg(long, requires = "purge", conflicts_with_all = ["url", "resume"])]
    dry_run: bool,
    /// Skip the confirmation of --purge
    #[arg(long, short = 'y')]
    yes: bool,
}

pub(super) async fn run(context: &Context, args: TieringArgs) -> Result<(), CliError> {
    let admin = context.admin();
    let status = match &args.url {
        Some(url) if args.copied => move_to(&admin, url, args.wait_for_copy).await?,
        Some(url) => admin.set_tiering(url).await?,
        None if args.resume => admin.resume_tiering().await?,
        None if args.purge => return purge(context, &args).await,
        None => admin.tiering().await?,
    };
    let is_set = !status.url.is_empty();
    let if_set = |text: &String| (!text.is_empty()).then(|| text.clone());
    let value = json!({
        "url": is_set.then_some(&status.url),
        "prefix": is_set.then_some(&status.prefix),
        "paused": status.paused,
        "fixed": status.fixed,
        "old_prefixes": status.old_prefixes,
        "second_owner": if_set(&status.second_owner),
        "moving_to": if_set(&status.moving_to),
        "move_problem": if_set(&status.move_problem),
    });
    output::document(context.format, &value, || described(&status))
}

/// Starts a move, and waits for its end.
async fn move_to(admin: &Admin, url: &str, waits: bool) -> Result<v1::TieringStatus, CliError> {
    let mut status = admin.move_tiering(url, waits).await?;
    let (url, mut said) = (url.trim_end_matches('/'), None);
    while status.moving_to == url {
        if said.replace(status.move_problem.clone()).as_ref() != Some(&status.move_problem) {
            output::say(&match status.move_problem.as_str() {
                "" => format!(
                    "verifying every object; this goes on if you interrupt it, and `{}` cancels it",
                    suggest("cluster tiering").arg(&status.url)
                ),
                problem => format!("waiting for the copy: {problem}"),
            });
        }
        tokio::time::sleep(LOOK_EVERY).await;
        status = admin.tiering().await?;
    }
    match status.url == url {
        true => Ok(status),
        false => Err(CliError::Fault(format!(
            "the bucket is still {}: {}",
            status.url, status.move_problem
        ))),
    }
}

fn described(status: &v1::TieringStatus) -> String {
    if status.url.is_empty() {
        return "no bucket is set; `imprint cluster tiering URL` sets one\n".to_owned();
    }
    let state = match status.paused {
        true => "paused until `imprint cluster tiering --resume`",
        false if !status.moving_to.is_empty() => "held until the copy is verified",
        false => "active",
    };
    let (url, prefix, fixed) = (&status.url, &status.prefix, yes_no(status.fixed));
    let mut text = format!(
        "url         {url}\nfixed       {fixed}\nstate       {state}\nprefix      {prefix}\n"
    );
    for (label, value) in [
        ("other owner", &status.second_owner),
        ("moving to", &status.moving_to),
        ("not moved", &status.move_problem),
    ] {
        if !value.is_empty() {
            text.push_str(&format!("{label:<12}{value}\n"));
        }
    }
    for old in &status.old_prefixes {
        text.push_str(&format!("old prefix  {old}\n"));
    }
    text
}

async fn purge(context: &Context, args: &TieringArgs) -> Result<(), CliError> {
    let admin = context.admin();
    let mut purged = admin.purge_tiering(true).await?;
    if !args.dry_run && (purged.objects > 0 || purged.incomplete) {
        let question = format!(
            "Delete {} objects under old prefixes? The original of this cluster, and any other copy of it, loses its messages in them.",
            count(&purged)
        );
        context.confirm(&question, args.yes)?;
        if !args.yes && !purged.incomplete {
            let now = admin.purge_tiering(true).await?;
            check_unchanged(now.objects <= purged.objects, "there are more such objects")?;
        }
        purged = purge_all(&admin).await?;
    }
    let value = json!({
        "objects": purged.objects,
        "kept_objects": purged.kept_objects,
        "incomplete": purged.incomplete,
        "dry_run": args.dry_run,
    });
    let verb = if args.dry_run {
        "would delete"
    } else {
        "deleted"
    };
    output::document(context.format, &value, || {
        format!(
            "{verb} {} objects; {} are still needed\n",
            count(&purged),
            purged.kept_objects
        )
    })
}

fn count(purged: &v1::PurgeTieringResponse) -> String {
    let bound = if purged.incomplete { "at least " } else { "" };
    format!("{bound}{}", purged.objects)
}

async fn purge_all(admin: &Admin) -> Result<v1::PurgeTieringResponse, CliError> {
    let (mut objects, mut kept) = (0, 0);
    loop {
        let round = admin.purge_tiering(false).await?;
        objects += round.objects;
        if !round.incomplete {
            return Ok(v1::PurgeTieringResponse { objects, ..round });
        }
        if round.objects == 0 && round.kept_objects <= kept {
            return Err(CliError::Incomplete(format!(
                "deleted {objects} objects, but not every partition could be listed in time; try a longer --timeout"
            )));
        }
        kept = kept.max(round.kept_objects);
    }
}
