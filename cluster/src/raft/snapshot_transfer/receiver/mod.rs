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
        let replicas = self.0.upgrade();
        Box::pin(async move {
            let replicas = replicas.ok_or("the node is stopping")?;
            let request: TransferRequest =
                wire::decode(&body).map_err(|error| error.to_string())?;

            let (TransferRequest::Begin(snapshot_ref)
            | TransferRequest::Chunk {
                snapshot: snapshot_ref,
                ..
            }
            | TransferRequest::Finish {
                snapshot: snapshot_ref,
                ..
            }) = &request;
            let group = u16::try_from(snapshot_ref.group)
                .ok()
                .and_then(|number| replicas.get(ShardId(number))?.group())
                .ok_or("the node has no such group")?;

            let response = group.handle_snapshot_request(from, request).await?;
            Ok(wire::encode(&response))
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
        request: TransferRequest,
    ) -> Result<TransferResponse, String> {
        // Serialize requests, because two senders may have the same snapshot.
        let _snapshot_guard = self.snapshot_lock.lock().await;

        let shard = self.machine.shard();
        match request {
            TransferRequest::Begin(SnapshotRef { id, .. }) => {
                let received_bytes = self
                    .machine
                    .blocking(move |state| state.begin_receive(shard, id));
                Ok(TransferResponse::BytesReceived(
                    received_bytes.await.map_err(error_text)?,
                ))
            },
            TransferRequest::Chunk {
                snapshot: SnapshotRef { id, .. },
                offset,
                crc,
                bytes,
            } => {
                if crc32fast::hash(&bytes) != crc {
                    return Err("a snapshot chunk arrived damaged".to_owned());
                }
                let received_bytes = self
                    .machine
                    .blocking(move |state| state.receive(shard, id, offset, &bytes));
                Ok(TransferResponse::BytesReceived(
                    received_bytes.await.map_err(error_text)?,
                ))
            },
            TransferRequest::Finish {
                snapshot: snapshot_ref,
                vote,
            } => {
                self.finish_snapshot_transfer(from, snapshot_ref, vote.into())
                    .await
            },
        }
    }

    async fn finish_snapshot_transfer(
        &self,
        from: NodeId,
        snapshot_ref: SnapshotRef,
        vote: Vote<u64>,
    ) -> Result<TransferResponse, String> {
        let shard = self.machine.shard();
        let SnapshotRef { id, length, .. } = snapshot_ref;
        let verification = self.machine.blocking(move |state| {
            if state.begin_receive(shard, id)? != length {
                return Ok(None);
            }
            state.finish_receive(shard, id).map(Some)
        });
        let Some(received) = verification.await.map_err(error_text)? else {
            return Err("bytes of the snapshot are missing".to_owned());
        };

        // Persist the sender's vote before the snapshot, so that the vote is never behind the log.
        let heartbeat = AppendEntriesRequest::<Types> {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        self.begin_append(vote.leader_id);
        let heartbeat_response = self.raft.append_entries(heartbeat).await;
        let heartbeat_response = heartbeat_response.map_err(|error| error.to_string())?;
        if let AppendEntriesResponse::HigherVote(higher_vote) = heartbeat_response {
            return Ok(TransferResponse::Done(higher_vote.into()));
        }
        crash::point("install.greeted");

        let received = self.machine.adopt(received).await.map_err(error_text)?;
        let meta = snapshot_meta(&received.mark).map_err(|damage| damage.to_string())?;
        let index = received.mark.index;
        let snapshot = Snapshot {
            meta,
            snapshot: Box::new(SnapshotBody(Some(received))),
        };

        let ticket = self.begin_append(vote.leader_id);
        match self.raft.install_full_snapshot(vote, snapshot).await {
            Ok(response) => {
                tracing::info!(
                    %shard,
                    node = from.0,
                    index,
                    "snapshot received"
                );
                if response.vote == vote && !self.finish_append(vote.leader_id, ticket) {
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
