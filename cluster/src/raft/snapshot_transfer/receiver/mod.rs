//! Snapshots that come from other members, until they are installed.

use std::sync::Weak;

use bytes::Bytes;
use openraft::{
    Snapshot, Vote,
    raft::{AppendEntriesRequest, AppendEntriesResponse},
};
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::{crash, state::StateError};

use super::{Answer, Ask, Which};
use crate::{
    link::{BoxFuture, Handler},
    raft::{
        group::Group,
        machine::snapshot_meta,
        types::{SnapshotBody, Types},
    },
    replicas::Hosted,
    wire,
};

/// Takes snapshots for the groups of this node.
pub(crate) struct Receiver(pub(crate) Weak<Hosted>);

impl Handler for Receiver {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let hosted = self.0.upgrade();
        Box::pin(async move {
            let hosted = hosted.ok_or("the node is stopping")?;
            let ask: Ask = wire::decode(&body).map_err(|error| error.to_string())?;
            let (Ask::Begin(which) | Ask::Piece { which, .. } | Ask::Finish { which, .. }) = &ask;
            let group = u16::try_from(which.group)
                .ok()
                .and_then(|number| hosted.get(ShardId(number))?.group())
                .ok_or("the node has no such group")?;
            let answer = group.take(from, ask).await?;
            Ok(wire::encode(&answer))
        })
    }

    fn notice(&self, from: NodeId, _body: Bytes) {
        tracing::debug!(node = from.0, "ignored a one-way snapshot message");
    }
}

impl Group {
    async fn take(&self, from: NodeId, ask: Ask) -> Result<Answer, String> {
        // One thing after the other: two senders may have the same snapshot.
        let _only = self.receiving.lock().await;
        let shard = self.machine.shard();
        match ask {
            Ask::Begin(Which { id, .. }) => {
                let here = self
                    .machine
                    .blocking(move |state| state.incoming(shard, id));
                Ok(Answer::Have(here.await.map_err(told)?))
            },
            Ask::Piece {
                which: Which { id, .. },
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
                Ok(Answer::Have(here.await.map_err(told)?))
            },
            Ask::Finish { which, vote } => self.finish(from, which, vote.into()).await,
        }
    }

    async fn finish(&self, from: NodeId, which: Which, vote: Vote<u64>) -> Result<Answer, String> {
        let shard = self.machine.shard();
        let Which { id, length, .. } = which;
        let checking = self.machine.blocking(move |state| {
            if state.incoming(shard, id)? != length {
                return Ok(None);
            }
            state.received(shard, id).map(Some)
        });
        let Some(received) = checking.await.map_err(told)? else {
            return Err("bytes of the snapshot are missing".to_owned());
        };
        // Its vote is on disk before the snapshot is: no log ends in a term that its vote does not know.
        let greeting = AppendEntriesRequest::<Types> {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        self.takes(vote.leader_id);
        let greeted = self.raft.append_entries(greeting).await;
        let greeted = greeted.map_err(|error| error.to_string())?;
        if let AppendEntriesResponse::HigherVote(higher) = greeted {
            return Ok(Answer::Done(higher.into()));
        }
        crash::point("install.greeted");
        let received = self.machine.adopt(received).await.map_err(told)?;
        let meta = snapshot_meta(&received.mark).map_err(|damage| damage.to_string())?;
        let index = received.mark.index;
        let snapshot = Snapshot {
            meta,
            snapshot: Box::new(SnapshotBody(Some(received))),
        };
        let taken = self.takes(vote.leader_id);
        match self.raft.install_full_snapshot(vote, snapshot).await {
            Ok(response) => {
                tracing::info!(
                    %shard,
                    node = from.0,
                    index,
                    "snapshot received"
                );
                if response.vote == vote && !self.heard(vote.leader_id, taken) {
                    return Err("the receiver is a candidate in an election".to_owned());
                }
                Ok(Answer::Done(response.vote.into()))
            },
            Err(error) => {
                self.notice_end();
                Err(error.to_string())
            },
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the shape `map_err` wants")]
fn told(error: StateError) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests;
