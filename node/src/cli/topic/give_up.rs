//! `imprint topic give-up`: the last resort for a history file that every replica has lost.

use crate::cli::confirm::confirm_twice;
use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, table};
use crate::cli::units;
use clap::Args;
use imprint_client::v1::{GiveUpHistoryRequest, LostFile};
use serde_json::{Value, json};
use std::ops::Range;

/// `imprint topic give-up`.
#[derive(Debug, Args)]
pub struct GiveUpArgs {
    /// Name
    name: String,
    /// Partition
    #[arg(long, short = 'p', value_name = "N")]
    partition: u32,
    /// The offsets of a lost file, or of several neighbours, A to B-1
    #[arg(long, value_name = "A..B", required_unless_present = "dry_run", value_parser = units::offsets)]
    lose_offsets: Option<Range<u64>>,
    /// List the lost files without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip a confirmation; there are two
    #[arg(long, short = 'y', action = clap::ArgAction::Count)]
    yes: u8,
}

pub(super) async fn run(context: &Context, args: GiveUpArgs) -> Result<(), CliError> {
    let (admin, offsets) = (context.admin(), args.lose_offsets.unwrap_or(0..0));
    let request = |dry_run| GiveUpHistoryRequest {
        topic: args.name.clone(),
        partition: args.partition,
        from_offset: offsets.start,
        to_offset: offsets.end,
        dry_run,
    };
    let mut files = admin.give_up_history(request(true)).await?;
    if !args.dry_run {
        let records: u64 = files.iter().map(|file| file.records).sum();
        let (name, partition) = (&args.name, args.partition);
        confirm_twice(
            &context.about_cluster(&format!(
                "Discard {records} acknowledged messages at offsets {offsets:?} of {name}/{partition}?"
            )),
            "Their keys will be missing or show an older value, even a deleted one. Have you found that no copy of a data \
             directory has the file?",
            args.yes,
        )?;
        files = admin.give_up_history(request(false)).await?;
    }
    let state = if args.dry_run { "lost" } else { "given up" };
    let value = |file: &LostFile| {
        json!({
            "from_offset": file.from_offset,
            "to_offset": file.to_offset,
            "records": file.records,
            "state": state,
        })
    };
    let value: Value = files.iter().map(value).collect();
    output::document(context.format, &value, || {
        table! {
            for file in &files,
            "OFFSETS" => format!("{}..{}", file.from_offset, file.to_offset),
            "RECORDS" => file.records,
            "STATE" => state,
        }
    })
}
