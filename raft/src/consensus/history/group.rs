//! A Raft group's [`History`], and the reader of its whole log.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use imprint_proto::ids::NodeId;

use super::History;
use super::proposer::Proposer;
use crate::consensus::Group;
use crate::journal::history::{FileCopies, FileHash, LogReader, RemoteFiles};

impl Group {
    pub fn history(&self) -> History<'_> {
        History {
            group: self.id,
            replica: self.replica,
            journal: &self.journal,
            peers: &self.peers,
            state: &self.history,
            raft: Proposer(self),
        }
    }

    /// Reads the whole log, wherever its files are.
    pub fn log(self: &Arc<Self>) -> LogReader<'_> {
        LogReader::new(&self.journal, self)
    }
}

#[async_trait]
impl FileCopies for Arc<Group> {
    fn peers(&self) -> Vec<NodeId> {
        self.history().raft.other_nodes()
    }

    async fn read_at(&self, peer: NodeId, file: FileHash, bytes: Range<u64>) -> io::Result<Bytes> {
        let read = self.history().read_for_client(peer, file, bytes).await;
        read.map_err(io::Error::other)
    }

    fn report_damage(&self, file: FileHash) {
        self.history().report_damage(file);
    }

    fn remote(&self) -> Option<&dyn RemoteFiles> {
        Some(self)
    }
}
