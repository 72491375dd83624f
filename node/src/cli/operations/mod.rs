//! Routine operations: `imprint leader`, `topic add-partitions`, `cluster rebalance`, and `member drain`, `undrain` and `can-stop`.

pub mod leader;
pub mod maintenance;
pub mod partitions;
pub mod rebalance;

/// Node ids with commas between.
fn node_list(nodes: &[u64]) -> String {
    let nodes: Vec<String> = nodes.iter().map(u64::to_string).collect();
    nodes.join(",")
}
