//! The handler through which other members reach the groups of this node.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::Boot;

use crate::{
    link::{BoxFuture, Handler},
    raft::{
        mux::Mux,
        rpc::{self, Answer, Ask, Envelope},
    },
    replicas::Hosted,
    rollback_guard::Lives,
    shard::Shard,
    wire,
};

/// Takes what other members say to the groups of this node.
pub(crate) struct GroupHandler {
    hosted: Weak<Hosted>,
    mux: Weak<Mux>,
    lives: Weak<Lives>,
}

impl GroupHandler {
    /// For these replicas. Holds nothing alive: a transport never lets go of its handlers.
    pub(crate) fn new(hosted: &Arc<Hosted>, mux: &Arc<Mux>, lives: &Arc<Lives>) -> Self {
        Self {
            hosted: Arc::downgrade(hosted),
            mux: Arc::downgrade(mux),
            lives: Arc::downgrade(lives),
        }
    }

    fn ask(&self, from: NodeId, envelope: Envelope) {
        let (Some(hosted), Some(mux)) = (self.hosted.upgrade(), self.mux.upgrade()) else {
            return;
        };
        let Envelope {
            id, group, body, ..
        } = envelope;
        let Ok(ask) = wire::decode::<Ask>(&body) else {
            return mux.reply(from, id, &Answer::NotUnderstood);
        };
        if let Ask::Met { met, yours } = ask {
            let Some(lives) = self.lives.upgrade() else {
                return;
            };
            tokio::spawn(async move {
                let done = lives.told(from, met.map(Boot), Boot(yours)).await;
                mux.reply(from, id, &Answer::Done(done));
            });
            return;
        }
        let appends = matches!(ask, Ask::Append(_));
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
            return mux.reply(from, id, &Answer::NoGroup);
        };
        if let Some(answer) = group.answer_beat(&ask) {
            return mux.reply(from, id, &answer);
        }
        let vouched = mux.vouched().has(from);
        tokio::spawn(async move {
            let answer = group.answer(from, ask, vouched).await;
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
                self.ask(from, envelope);
            } else if let Some(mux) = self.mux.upgrade() {
                mux.answered(from, envelope.id, &envelope.body);
            }
        }
    }
}
