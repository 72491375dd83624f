//! `imprint top`.

use super::{By, FilterArgs, Sort, table, warn_of};
use crate::cli::args::Format;
use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::units;
use clap::Args;
use futures_util::future::try_join_all;
use imprint_client::v1::{self, ClientGrouping, ClientOrder};
use imprint_node_base::clients::json::listing as listing_json;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

/// A shorter one misses the clients that send in bursts.
const WINDOW_MS: u32 = 10_000;
const FIRST_WINDOW_MS: u32 = 2_000;
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

#[derive(Debug, Args)]
pub struct TopArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// The rankings to show
    #[arg(
        long,
        value_name = "WHAT,...",
        value_enum,
        ignore_case = true,
        value_delimiter = ',',
        default_value = "user,client,topic"
    )]
    by: Vec<By>,
    /// Put the highest of this first
    #[arg(long, value_name = "COLUMN", value_enum, ignore_case = true, default_value_t = Sort::Bytes)]
    sort: Sort,
    /// Rows of each ranking
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = units::count::<1_000_000>)]
    limit: u32,
    /// How long each measurement takes, from 100ms to 10s [default: 10s, after a first one of 2s on a terminal]
    #[arg(long, value_name = "TIME", value_parser = interval_ms)]
    interval: Option<u32>,
    /// Stop after this many measurements [default: never on a terminal, otherwise 1]
    #[arg(long, short = 'n', value_name = "N", value_parser = units::count::<1_000_000>)]
    count: Option<u32>,
}

fn interval_ms(text: &str) -> Result<u32, String> {
    match units::duration(text)?.as_millis() {
        ms @ 100..=10_000 => Ok(ms as u32),
        _ => Err("expected a time from 100ms to 10s".to_owned()),
    }
}

/// The ranking's field in JSON.
fn field(by: By) -> &'static str {
    match by {
        By::User => "users",
        By::Address => "addresses",
        By::Client => "clients",
        By::Topic => "topics",
    }
}

pub async fn run(context: &Context, args: TopArgs) -> Result<(), CliError> {
    let (format, admin) = (context.streaming_format()?, context.admin());
    let is_terminal = io::stdout().is_terminal();
    let rounds = args.count.unwrap_or(if is_terminal { u32::MAX } else { 1 });
    let request = v1::ListClientsRequest {
        filter: Some(args.filter.into()),
        order: ClientOrder::from(args.sort).into(),
        limit: args.limit,
        include_ended: true,
        ..Default::default()
    };
    for round in 0..rounds {
        let usual_ms = if round == 0 && is_terminal && rounds > 1 {
            FIRST_WINDOW_MS
        } else {
            WINDOW_MS
        };
        let asks = args.by.iter().map(|by| {
            let mut request = request.clone();
            request.window_ms = args.interval.unwrap_or(usual_ms);
            request.set_group_by(ClientGrouping::from(*by));
            admin.list_clients(request)
        });
        let listings = try_join_all(asks).await?;
        let text = match format {
            Format::Table if is_terminal && rounds > 1 => {
                CLEAR_SCREEN.to_owned() + &tables(&args.by, &listings)
            }
            Format::Table => tables(&args.by, &listings),
            Format::Json | Format::Yaml => format!("{}\n", value(&args.by, &listings)),
        };
        io::stdout().write_all(text.as_bytes())?;
        let unanswered = listings.iter().flat_map(|listing| &listing.unanswered);
        warn_of(BTreeMap::from_iter(unanswered.map(|one| (one.node_id, one))).into_values());
    }
    Ok(())
}

fn tables(by: &[By], listings: &[v1::ListClientsResponse]) -> String {
    // The rankings have the same total, but not all may be complete.
    let incomplete = listings.iter().find(|listing| listing.missing != 0);
    let total = incomplete.or(listings.first()).map(table::total);
    let mut text = total.unwrap_or_default();
    for (by, listing) in by.iter().zip(listings) {
        text.push('\n');
        text.push_str(&table::rows(listing, ClientGrouping::from(*by)));
    }
    text
}

fn value(by: &[By], listings: &[v1::ListClientsResponse]) -> Value {
    let rankings = by.iter().zip(listings);
    let fields = rankings.map(|(by, listing)| (field(*by).to_owned(), listing_json(listing)));
    Value::Object(Map::from_iter(fields))
}
