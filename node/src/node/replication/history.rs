//! [`History`] over a Raft group, and the peers from which its reader gets files that are missing or damaged here.

use super::RaftReplica;
use crate::backend::History;
use async_trait::async_trait;
use bytes::Bytes;
use imprint_proto::ids::NodeId;
use imprint_raft::journal::history::{FileCopies, FileHash, Manifest};
use std::{io, ops::Range, sync::Arc};

#[async_trait]
impl History for RaftReplica {
    fn manifest(&self) -> Arc<Manifest> {
        self.journal().manifest()
    }
}

#[async_trait]
impl FileCopies for RaftReplica {
    fn peers(&self) -> Vec<NodeId> {
        self.group.history_sources()
    }

    async fn read_at(&self, peer: NodeId, file: FileHash, bytes: Range<u64>) -> io::Result<Bytes> {
        let read = self.group.read_history_file(peer, file, bytes).await;
        read.map_err(io::Error::other)
    }

    fn report_damage(&self, file: FileHash) {
        self.group.report_history_damage(file);
    }
}
