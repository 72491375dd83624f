//! Links: the lag of the mirrors' partitions that this node leads, and the state of all mirrors.

use super::number;
use crate::Core;
use crate::mirrors::link_view::state_name;
use imprint_node_base::metrics::scrape::gauges;
use imprint_node_state::controller::mirrors::MirrorRecord;
use imprint_proto::v1::MirrorState;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

const STATES: [MirrorState; 5] = [
    MirrorState::Copying,
    MirrorState::Mirroring,
    MirrorState::Halted,
    MirrorState::Sealing,
    MirrorState::Promoted,
];

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let (state, mut report, now_us) = (
        core.controller(),
        core.node.mirror_report(),
        core.parts.clock.now_micros(),
    );
    core.node.mirrors.add_last_looks(&mut report.links);
    let mirrors = &state.sections.mirrors;
    let (mut records, mut seconds, mut topics, mut suspect, mut ages) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (link, record) in &mirrors.links {
        let count = |is: &dyn Fn(&MirrorRecord) -> bool| {
            number(
                mirrors
                    .of_link(link)
                    .filter(|(_, mirror)| is(mirror))
                    .count() as u64,
            )
        };
        topics.extend(STATES.map(|state| {
            (
                [("link", link.clone()), ("state", state_name(state))],
                count(&|mirror| mirror.state() == state),
            )
        }));
        suspect.push(([("link", link.clone())], count(&|mirror| mirror.is_suspect)));
        if record.checkpoint_us > 0 && count(&|mirror| mirror.state() == MirrorState::Mirroring) > 0
        {
            ages.push((
                [("link", link.clone())],
                number(now_us.saturating_sub(record.checkpoint_us) / 1_000_000),
            ));
        }
        for (name, mirror) in mirrors
            .of_link(link)
            .filter(|(_, mirror)| !mirror.is_promoted())
        {
            for (index, partition) in state.topics[name].partitions.iter().enumerate() {
                if let Some(progress) = report.progress(link, partition.partition_id) {
                    let labels = [
                        ("link", link.clone()),
                        ("topic", name.clone()),
                        ("partition", index.to_string()),
                    ];
                    records.extend(
                        progress
                            .lag_records()
                            .map(|lag| (labels.clone(), number(lag))),
                    );
                    seconds.push((
                        labels,
                        number(progress.lag_ms_or(mirror.current_us, now_us) / 1000),
                    ));
                }
            }
        }
    }
    gauges(
        encoder,
        "mirror_lag_records",
        "Offsets from a mirror's end to the source's last known one, at the partition's leader",
        records,
    )?;
    gauges(
        encoder,
        "mirror_lag_seconds",
        "A mirror's partition has all that the source had this long ago, at its leader",
        seconds,
    )?;
    gauges(
        encoder,
        "mirror_topics",
        "The mirrors of a link in each state",
        topics,
    )?;
    gauges(
        encoder,
        "mirror_suspect_topics",
        "The mirrors of a link that must pass a verification",
        suspect,
    )?;
    gauges(
        encoder,
        "mirror_checkpoint_age_seconds",
        "Age of the group offsets that a link has copied last",
        ages,
    )
}
