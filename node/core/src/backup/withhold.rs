//! Takes what the caller is denied out of an export. Each part needs the operation that it needs in Kafka.

use crate::access::ExportFilter;
use imprint_node_base::access::{Part, Right};
use imprint_node_state::controller::configs::ChangeConfigs;
use imprint_proto::v1;

pub(super) fn from_checkpoint(
    filter: ExportFilter<'_>,
    topics: &mut [v1::BackupTopic],
    configs: Option<&mut ChangeConfigs>,
) -> v1::Withheld {
    let mut withheld = v1::Withheld::default();
    for topic in topics {
        if !filter.allows(Right::Read, Part::Topic(&topic.name)) {
            withheld.records.push(topic.name.clone());
        }
        if !filter.allows(Right::DescribeConfigs, Part::Topic(&topic.name)) {
            withheld.settings.push(topic.name.clone());
            topic.settings.clear();
        }
    }
    if let Some(configs) = configs {
        configs.groups.retain(|group, _| {
            let is_allowed = filter.allows(Right::DescribeConfigs, Part::Group(group));
            withheld
                .group_configs
                .extend((!is_allowed).then(|| group.clone()));
            is_allowed
        });
    }
    withheld
}

pub(super) fn from_offsets(filter: ExportFilter<'_>, export: &mut v1::ExportOffsetsResponse) {
    let is_denied =
        |group: &mut v1::BackupGroup| !filter.allows(Right::Describe, Part::Group(&group.name));
    let denied = export.groups.extract_if(.., is_denied);
    export.withheld_groups = denied.map(|group| group.name).collect();
    for group in &mut export.groups {
        group
            .topics
            .retain(|one| filter.allows(Right::Describe, Part::Topic(&one.topic)));
    }
}
