//! Receives and installs snapshots from peers.

use std::sync::Weak;

use bytes::Bytes;
use openraft::{
    Snapshot, Vote,
    raft::{AppendEntriesRequest, AppendEntriesResponse},
};
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::{crash, state::StateError};

use super::{SnapshotRef, TransferRequest, TransferResponse};
use crate::{
    link::{BoxFuture, Handler},
    raft::{
        group::Group,
        machine::snapshot_meta,
        types::{SnapshotBody, Types},
    },
    replicas::LocalReplicas,
    wire,
};

/// Receives snapshots for the groups of this node.
pub(crate) struct Receiver(pub(crate) Weak<LocalReplicas>);

impl Handler for Receiver {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let hosted = self.0.upgrade();
        Box::pin(async move {
            let hosted = hosted.ok_or("the node is stopping")?;
            let ask: TransferRequest = wire::decode(&body).map_err(|error| error.to_string())?;
            let (TransferRequest::Begin(which)
            | TransferRequest::Piece { which, .. }
            | TransferRequest::Finish { which, .. }) = &ask;
            let group = u16::try_from(which.group)
                .ok()
                .and_then(|number| hosted.get(ShardId(number))?.group())
                .ok_or("the node has no such group")?;
            let answer = group.handle_snapshot_request(from, ask).await?;
            Ok(wire::encode(&answer))
        })
    }

    fn notice(&self, from: NodeId, _body: Bytes) {
        tracing::debug!(node = from.0, "ignored a one-way snapshot message");
    }
}

impl Group {
    async fn handle_snapshot_request(
        &self,
        from: NodeId,
        ask: TransferRequest,
    ) -> Result<TransferResponse, String> {
        // Serialize requests, because two senders may have the same snapshot.
        let _only = self.receiving.lock().await;
        let shard = self.machine.shard();
        match ask {
            TransferRequest::Begin(SnapshotRef { id, .. }) => {
                let here = self
                    .machine
                    .blocking(move |state| state.begin_receive(shard, id));
                Ok(TransferResponse::Have(here.await.map_err(error_text)?))
            },
            TransferRequest::Piece {
                which: SnapshotRef { id, .. },
                offset,
                crc,
                bytes,
            } => {
                if crc32fast::hash(&bytes) != crc {
                    return Err("a snapshot chunk arrived damaged".to_owned());
                }
                let here = self
                    .machine
                    .blocking(move |state| state.receive(shard, id, offset, &bytes));
                Ok(TransferResponse::Have(here.await.map_err(error_text)?))
            },
            TransferRequest::Finish { which, vote } => self.finish(from, which, vote.into()).await,
        }
    }

    async fn finish(
        &self,
        from: NodeId,
        which: SnapshotRef,
        vote: Vote<u64>,
    ) -> Result<TransferResponse, String> {
        let shard = self.machine.shard();
        let SnapshotRef { id, length, .. } = which;
        let checking = self.machine.blocking(move |state| {
            if state.begin_receive(shard, id)? != length {
                return Ok(None);
            }
            state.finish_receive(shard, id).map(Some)
        });
        let Some(received) = checking.await.map_err(error_text)? else {
            return Err("bytes of the snapshot are missing".to_owned());
        };
        // Persist the sender's vote before the snapshot, so that the vote is never behind the log.
        let greeting = AppendEntriesRequest::<Types> {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        self.begin_append(vote.leader_id);
        let greeted = self.raft.append_entries(greeting).await;
        let greeted = greeted.map_err(|error| error.to_string())?;
        if let AppendEntriesResponse::HigherVote(higher) = greeted {
            return Ok(TransferResponse::Done(higher.into()));
        }
        crash::point("install.greeted");
        let received = self.machine.adopt(received).await.map_err(error_text)?;
        let meta = snapshot_meta(&received.mark).map_err(|damage| damage.to_string())?;
        let index = received.mark.index;
        let snapshot = Snapshot {
            meta,
            snapshot: Box::new(SnapshotBody(Some(received))),
        };
        let taken = self.begin_append(vote.leader_id);
        match self.raft.install_full_snapshot(vote, snapshot).await {
            Ok(response) => {
                tracing::info!(
                    %shard,
                    node = from.0,
                    index,
                    "snapshot received"
                );
                if response.vote == vote && !self.finish_append(vote.leader_id, taken) {
                    return Err("the receiver is a candidate in an election".to_owned());
                }
                Ok(TransferResponse::Done(response.vote.into()))
            },
            Err(error) => {
                self.quarantine_if_stopped();
                Err(error.to_string())
            },
        }
    }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "signature required by `map_err`"
)]
fn error_text(error: StateError) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests;
