//! What the world is told of a decision: in its order, and waited for only a little.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use tokio::time::timeout;
use umbel_core::{
    ids::{ClientId, SessionEpoch},
    message::Message,
};
use umbel_storage::crash;

use crate::{
    bookkeeping::{timers::Alarm, wills::Publication},
    ports::BoxFuture,
    shard::{Shard, common::Common},
};

/// An asker waits so long for the messages of its command. They take a commit or two, so whoever was answered knows that
/// subscribers were told. A subscriber whose shard is full or has no owner takes longer, and that is its own trouble: it
/// holds up no device, and its messages go on by themselves.
const TOLD_WITHIN: Duration = Duration::from_millis(500);

/// Messages on their way to their subscribers. A will says of which connection it is.
#[derive(Default)]
pub(crate) struct Telling {
    under_way: FuturesUnordered<BoxFuture<'static, Option<SessionEpoch>>>,
    wills: Vec<SessionEpoch>,
}

impl Telling {
    /// Publishes a message. It takes its place before those that are published after it.
    pub(crate) fn publish(&mut self, common: &Common, message: Message) {
        let mut told = common.outbox.publish(Arc::new(message));
        if (&mut told).now_or_never().is_none() {
            self.under_way.push(Box::pin(told.map(|()| None)));
        }
    }

    /// Publishes the will of a connection.
    pub(super) fn publish_will(
        &mut self,
        common: &Common,
        (epoch, message): (SessionEpoch, Message),
        publication: Publication,
    ) {
        crash::point("will.before");
        let told = common.outbox.publish_will(epoch, Arc::new(message));
        let mut told: BoxFuture<'static, _> = Box::pin(async move {
            told.await;
            publication.done();
            crash::point("will.published");
            Some(epoch)
        });
        match (&mut told).now_or_never() {
            Some(epoch) => self.wills.extend(epoch),
            None => self.under_way.push(told),
        }
    }

    /// Waits a little until everybody was told, and leaves the rest to itself. Gives back the wills that went out; of others
    /// it is recorded when they do.
    pub(crate) async fn arrived(self, shard: &Arc<Shard>, client: &ClientId) -> Vec<SessionEpoch> {
        let Self {
            mut under_way,
            mut wills,
        } = self;
        if under_way.is_empty() {
            return wills;
        }
        let all = async {
            while let Some(will) = under_way.next().await {
                wills.extend(will);
            }
        };
        if timeout(TOLD_WITHIN, all).await.is_err() {
            tokio::spawn(finish(under_way, Arc::clone(shard), client.clone()));
        }
        wills
    }
}

async fn finish(
    mut under_way: FuturesUnordered<BoxFuture<'static, Option<SessionEpoch>>>,
    shard: Arc<Shard>,
    client: ClientId,
) {
    while let Some(will) = under_way.next().await {
        if let Some(epoch) = will {
            shard.common.meters.wills.increment(1);
            // Should the shard move before it is recorded, its next owner asks here.
            shard.common.wills.unconfirmed((client.clone(), epoch));
            shard.send_alarm(&client, Alarm::WillPublished(epoch));
        }
    }
}
