//! The handler through which other members reach the groups of this node.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::Boot;

use crate::{
    link::{BoxFuture, Handler},
    raft::{
        heartbeat_rounds::RoundReceiver,
        mux::Mux,
        rpc::{self, AppendResult, Envelope, RaftRequest, RaftResponse},
    },
    replicas::LocalReplicas,
    rollback_guard::RollbackGuard,
    shard::Shard,
    wire,
};

/// Routes incoming Raft messages to the local groups.
pub(crate) struct GroupHandler {
    replicas: Weak<LocalReplicas>,
    mux: Weak<Mux>,
    rollback_guard: Weak<RollbackGuard>,
    rounds: RoundReceiver,
}

impl GroupHandler {
    /// Holds only weak references, because a transport never drops its handlers.
    pub(crate) fn new(
        replicas: &Arc<LocalReplicas>,
        mux: &Arc<Mux>,
        rollback_guard: &Arc<RollbackGuard>,
    ) -> Self {
        Self {
            replicas: Arc::downgrade(replicas),
            mux: Arc::downgrade(mux),
            rollback_guard: Arc::downgrade(rollback_guard),
            rounds: RoundReceiver::default(),
        }
    }

    fn dispatch(&self, from: NodeId, envelope: Envelope) {
        let (Some(replicas), Some(mux)) = (self.replicas.upgrade(), self.mux.upgrade()) else {
            return;
        };
        let Envelope {
            id, group, body, ..
        } = envelope;
        let Ok(request) = wire::decode::<RaftRequest>(&body) else {
            return mux.reply(from, id, &RaftResponse::NotUnderstood);
        };

        if let RaftRequest::Met {
            recorded_boot: last_seen_boot,
            target_boot: local_boot,
        } = request
        {
            let Some(rollback_guard) = self.rollback_guard.upgrade() else {
                return;
            };
            tokio::spawn(async move {
                let result = rollback_guard
                    .handle_boot_check(from, last_seen_boot.map(Boot), Boot(local_boot))
                    .await;
                mux.reply(from, id, &RaftResponse::Done(result));
            });
            return;
        }

        if let RaftRequest::HeartbeatRound(round) = request {
            let response = self.rounds.receive(from, round, |group, heartbeat| {
                let group = with_shard(&replicas, group, |shard| shard.group());
                group.is_some_and(|group| group.accept_heartbeat(heartbeat))
            });
            return mux.reply(from, id, &response);
        }

        let is_append = matches!(request, RaftRequest::Append(_));
        let group_of = |shard: &Arc<Shard>| {
            if is_append && shard.is_quarantined() {
                shard.set_waiting_leader(from);
            }
            shard.group()
        };
        let Some(group) = with_shard(&replicas, group, group_of) else {
            return mux.reply(from, id, &RaftResponse::NoGroup);
        };

        if matches!(&request, RaftRequest::Append(append) if group.accept_heartbeat(append)) {
            return mux.reply(from, id, &RaftResponse::Append(AppendResult::All));
        }
        let is_verified = mux.verified_peers().is_verified(from);
        tokio::spawn(async move {
            let response = group.handle_rpc(from, request, is_verified).await;
            mux.reply(from, id, &response);
        });
    }
}

fn with_shard<T>(
    replicas: &LocalReplicas,
    group: u64,
    read: impl FnOnce(&Arc<Shard>) -> Option<T>,
) -> Option<T> {
    let shard = ShardId(u16::try_from(group).ok()?);
    replicas.with(shard, read).flatten()
}

impl Handler for GroupHandler {
    fn request(&self, _from: NodeId, _body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Err("the Raft group service accepts only one-way messages".to_owned()) })
    }

    fn notice(&self, from: NodeId, body: Bytes) {
        let envelopes = match rpc::decode_frame(&body) {
            Ok(envelopes) => envelopes,
            Err(error) => {
                tracing::warn!(node = from.0, %error, "cannot decode a Raft frame");
                return;
            },
        };

        for envelope in envelopes {
            if !envelope.is_response {
                self.dispatch(from, envelope);
            } else if let Some(mux) = self.mux.upgrade() {
                mux.handle_response(from, envelope.id, &envelope.body);
            }
        }
    }
}
