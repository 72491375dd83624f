//! States for tests.

use imprint_node_state::controller::{Command, ControllerState, CreateTopic, NodeRecord, Verdict};

/// Three nodes and the topic `t`, with segments of 1 MiB.
pub(crate) fn with_topic(partitions: u32, replication: u32) -> ControllerState {
    let nodes = (1..=3).map(|id| {
        Command::RegisterNode(NodeRecord {
            node_id: id,
            storage_id: [7; 16],
            peer_address: format!("n{id}:7461"),
            listeners: [("default".into(), format!("n{id}:7460"))].into(),
            version: "0.1.0".into(),
        })
    });
    let topic = Command::CreateTopic(CreateTopic {
        name: "t".into(),
        partitions,
        replication,
        settings: [("segment_bytes".into(), "1MiB".into())].into(),
        token: [0; 16],
    });
    let mut state = ControllerState::default();
    for command in nodes.chain([topic]) {
        assert_eq!(state.apply(command).verdict, Verdict::Done);
    }
    state
}
