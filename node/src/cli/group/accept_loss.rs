//! `imprint group accept-loss`: gives up what the log no longer has, and changes nothing else.

use super::queue::RetryArgs;
use crate::cli::{context::Context, exit::CliError, output};
use imprint_client::{Position, SeekGroup, v1};
use serde_json::json;
use std::collections::BTreeMap;

pub(super) async fn run(context: &Context, args: RetryArgs) -> Result<(), CliError> {
    let (client, topic, partitions) = (
        &context.client,
        args.topic.as_deref(),
        args.partitions.numbers(),
    );
    let count = match client.groups().describe(&args.group).await {
        Ok(group) if !group.queue => of_group(context, &group, topic, &partitions).await?,
        // A queue that only has settings is not listed.
        Err(error) if error.reason() != Some("GROUP_NOT_FOUND") => return Err(error.into()),
        _ => {
            client
                .queues()
                .accept_loss(&args.group, topic, &partitions)
                .await?
        }
    };
    output::document(
        context.format,
        &json!({ "group": args.group, "offsets": count }),
        || format!("gave up {count} removed offset(s)\n"),
    )
}

/// Moves the offsets that lie before their log's start to it.
async fn of_group(
    context: &Context,
    group: &v1::GroupDescription,
    topic: Option<&str>,
    partitions: &[u32],
) -> Result<u64, CliError> {
    if let Some(topic) = topic {
        // Refuses a name or a number that does not exist.
        context.client.offsets(topic, partitions, None).await?;
    }
    let (mut behind, mut count) = (BTreeMap::<&str, Vec<u32>>::new(), 0);
    for one in &group.partitions {
        if one.removed_unread > 0
            && topic.is_none_or(|name| name == one.topic)
            && (partitions.is_empty() || partitions.contains(&one.partition))
        {
            behind.entry(&one.topic).or_default().push(one.partition);
        }
    }
    for (topic, partitions) in behind {
        let seek = SeekGroup {
            group: group.group.clone(),
            topic: topic.to_owned(),
            partitions,
            to: Position::First,
            dry_run: false,
        };
        for result in context.client.groups().seek(seek).await? {
            if !result.reason.is_empty() {
                return Err(CliError::refused(&result.reason, &result.error));
            }
            count += result.next_offset.saturating_sub(result.previous_offset());
        }
    }
    Ok(count)
}
