//! Compaction and compression, which only a partition's leader exports.

use crate::{Core, duties::Work};
use imprint_node_base::metrics::scrape::{gauges, single};
use imprint_proto::ids::GroupId;
use prometheus_client::{encoding::DescriptorEncoder, metrics::counter::ConstCounter};
use std::{fmt, sync::atomic::Ordering::Relaxed};

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let (board, state) = (&core.compaction, core.controller());
    for (name, help, count) in [
        (
            "compaction_passes",
            "Finished compaction passes",
            &board.passes,
        ),
        (
            "compaction_failures",
            "Failed attempts to roll, adopt or compact",
            &board.failures,
        ),
        (
            "compaction_read_bytes",
            "Bytes that compaction has read",
            &board.read_bytes,
        ),
        (
            "compaction_removed_records",
            "Records and markers that compaction has removed",
            &board.removed_records,
        ),
        (
            "compression_saved_bytes",
            "Bytes by which compression has shrunk the closed segments of the partitions that this node leads",
            &board.compression_saved_bytes,
        ),
    ] {
        single(encoder, name, help, &ConstCounter::new(count.load(Relaxed)))?;
    }
    let statuses = board.all();
    let led = state
        .indexed_partitions()
        .filter_map(|(topic, index, partition)| {
            let labels = [
                ("topic", topic.name.clone()),
                ("partition", index.to_string()),
            ];
            let group = GroupId(partition.partition_id);
            Some((labels, statuses.get(&group)?, group))
        });
    let led: Vec<_> = led.collect();
    let help = "How long a due compaction pass has been waiting or running; 0 if none is due";
    let delay = led.iter().map(|(labels, status, _)| {
        (
            &labels[..],
            status
                .due_since
                .map_or(0.0, |since| since.elapsed().as_secs_f64()),
        )
    });
    gauges(encoder, "compaction_delay_seconds", help, delay)?;
    let help = "1 if the last attempt to compact the partition failed";
    let failing = led.iter().map(|(labels, _, group)| {
        let fails = core.node.duties.fails(Work::Compact, *group);
        (&labels[..], i64::from(fails))
    });
    gauges(encoder, "compaction_failing", help, failing)
}
