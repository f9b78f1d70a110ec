//! The handler through which other members reach the groups of this node.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::Boot;

use crate::{
    link::{BoxFuture, Handler},
    raft::{
        mux::Mux,
        rpc::{self, Envelope, RaftRequest, RaftResponse},
    },
    replicas::LocalReplicas,
    rollback_guard::RollbackGuard,
    shard::Shard,
    wire,
};

/// Routes incoming Raft messages to the local groups.
pub(crate) struct GroupHandler {
    hosted: Weak<LocalReplicas>,
    mux: Weak<Mux>,
    lives: Weak<RollbackGuard>,
}

impl GroupHandler {
    /// Holds only weak references, because a transport never drops its handlers.
    pub(crate) fn new(
        hosted: &Arc<LocalReplicas>,
        mux: &Arc<Mux>,
        lives: &Arc<RollbackGuard>,
    ) -> Self {
        Self {
            hosted: Arc::downgrade(hosted),
            mux: Arc::downgrade(mux),
            lives: Arc::downgrade(lives),
        }
    }

    fn dispatch(&self, from: NodeId, envelope: Envelope) {
        let (Some(hosted), Some(mux)) = (self.hosted.upgrade(), self.mux.upgrade()) else {
            return;
        };
        let Envelope {
            id, group, body, ..
        } = envelope;
        let Ok(ask) = wire::decode::<RaftRequest>(&body) else {
            return mux.reply(from, id, &RaftResponse::NotUnderstood);
        };
        if let RaftRequest::Met { met, yours } = ask {
            let Some(lives) = self.lives.upgrade() else {
                return;
            };
            tokio::spawn(async move {
                let done = lives
                    .handle_boot_check(from, met.map(Boot), Boot(yours))
                    .await;
                mux.reply(from, id, &RaftResponse::Done(done));
            });
            return;
        }
        let appends = matches!(ask, RaftRequest::Append(_));
        let sound = |shard: &Arc<Shard>| {
            if appends && shard.is_quarantined() {
                shard.wanted_by(from);
            }
            shard.group()
        };
        let group = u16::try_from(group)
            .ok()
            .and_then(|number| hosted.with(ShardId(number), sound))
            .flatten();
        let Some(group) = group else {
            return mux.reply(from, id, &RaftResponse::NoGroup);
        };
        if let Some(answer) = group.handle_heartbeat(&ask) {
            return mux.reply(from, id, &answer);
        }
        let vouched = mux.verified_peers().has(from);
        tokio::spawn(async move {
            let answer = group.handle_rpc(from, ask, vouched).await;
            mux.reply(from, id, &answer);
        });
    }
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
            if !envelope.answer {
                self.dispatch(from, envelope);
            } else if let Some(mux) = self.mux.upgrade() {
                mux.handle_response(from, envelope.id, &envelope.body);
            }
        }
    }
}
