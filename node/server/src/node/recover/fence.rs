//! The commands that follow a cut of a state machine's log. Its state has gone back, and they skip what the lost entries may have used.

use super::upgrade_from;
use crate::{
    consumer_groups,
    controller::{
        GROUPS_TOPIC, QUEUES_TOPIC, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC, command::batch_with_id,
        lost_ids::SkipLostIds, mutation::Mutation,
    },
    queues::QueueCommand,
    schemas::{SchemaCommand, SkipIds},
    transactions::TransactionCommand,
    version::{FIRST, LATEST},
};
use imprint_proto::{batch::AdmittedBatch, envelope, ids::GroupId};
use imprint_raft::consensus::FENCE_COMMAND_ID;
use std::io;

/// The fence for a partition of an internal `topic`, or else for the controller, which then has the latest logical version.
pub(super) fn fence_for(
    topic: Option<&str>,
    group: GroupId,
    now_us: u64,
) -> io::Result<AdmittedBatch> {
    let commands = match topic {
        None => {
            let upgrades = (FIRST..LATEST).map(upgrade_from);
            upgrades
                .chain([SkipLostIds { now_us }.to_command()])
                .collect()
        }
        Some(GROUPS_TOPIC) => vec![consumer_groups::fence::command()],
        Some(QUEUES_TOPIC) => vec![envelope::encode_checked(&QueueCommand::fence())],
        Some(SCHEMAS_TOPIC) => vec![envelope::encode_checked(&SchemaCommand::SkipIds(SkipIds {
            next_id: 0,
        }))],
        Some(TRANSACTIONS_TOPIC) => vec![envelope::encode_checked(&TransactionCommand::fence())],
        Some(other) => {
            return Err(io::Error::other(format!(
                "this release does not know the topic {other}"
            )));
        }
    };
    batch_with_id(group, &commands, FENCE_COMMAND_ID, now_us).map_err(io::Error::other)
}
