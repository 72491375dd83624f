//! Clusters that gain and lose nodes.

use super::Cluster;

/// The exit code of a node that is not a member.
const EXIT_REFUSED: i32 = 12;

impl Cluster {
    /// As [`Cluster::prepare`], with any number of founders, and spare nodes with the following ids. Clients list all.
    pub async fn prepare_growing(founders: usize, spares: usize) -> Cluster {
        let mut cluster = Cluster::prepare_nodes(founders + spares).await;
        cluster.spares = cluster.nodes.split_off(founders);
        cluster.founders = founders as u64;
        cluster
    }

    /// Adds a spare node on an empty directory, with one member as its seed, and waits until it has joined.
    pub fn add_node(&mut self, id: u64, seed: u64) {
        let at = self.spares.iter().position(|node| node.id == id);
        let node = self.spares.remove(at.expect("a spare node"));
        if node.data_dir.exists() {
            std::fs::remove_dir_all(&node.data_dir).expect("a stopped node's directory");
        }
        self.nodes.push(node);
        self.seed_of.insert(id, seed);
        let (node, address) = (id.to_string(), self.peer_address(id));
        self.imprint_ok(&["member", "add", &node, &address]);
        self.start_node(id);
        self.imprint_ok(&[
            "member",
            "add",
            &node,
            &address,
            "--wait",
            "--timeout",
            "60",
        ]);
    }

    /// Waits until a removed node has exited by itself, and makes it a spare.
    pub async fn wait_removed(&mut self, id: u64) {
        assert_eq!(self.wait_exit(id).await, Some(EXIT_REFUSED));
        let log = self.log_of(id);
        assert!(
            log.contains("it was removed") && !log.contains("panicked"),
            "{log}"
        );
        self.make_spare(id);
    }

    /// Takes a stopped node out of [`Cluster::nodes`].
    pub fn make_spare(&mut self, id: u64) {
        assert!(!self.is_running(id), "node {id} is running");
        self.spares
            .extend(self.nodes.extract_if(.., |node| node.id == id));
    }

    pub(super) fn seeds(&self, id: u64) -> Vec<String> {
        let seeds = self
            .seed_of
            .get(&id)
            .map_or(1..=self.founders, |seed| *seed..=*seed);
        seeds.map(|seed| self.peer_address(seed)).collect()
    }
}
