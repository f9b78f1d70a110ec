//! Publishes the messages of a decision in order, with a bounded wait.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use tokio::time::timeout;
use umbel_core::{
    device::{DeviceRecord, Effect},
    ids::{ClientId, SessionEpoch},
    message::Message,
};
use umbel_storage::crash;

use crate::{
    bookkeeping::{timers::Alarm, wills::Publication},
    ports::BoxFuture,
    shard::{Shard, common::Common},
};

/// Time that a command waits for its messages. Delivery takes a commit or two, so a response
/// normally implies delivery. Delivery to a subscriber on a full or ownerless shard continues in
/// the background and blocks no device.
pub(crate) const DELIVERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Registers the connection whose will these effects publish. `record` is the state before the effects.
pub(super) fn register_will(
    common: &Common,
    client: &ClientId,
    record: Option<&DeviceRecord>,
    effects: &[Effect],
) -> Option<Box<dyn Send + Sync>> {
    effects
        .iter()
        .find(|effect| matches!(effect, Effect::PublishWill { .. }))?;
    common
        .outbox
        .register_will_publisher(client, record?.session.as_ref()?)
}

/// In-flight publishes. A will resolves to its connection's epoch.
#[derive(Default)]
pub(crate) struct PendingPublishes {
    in_flight: FuturesUnordered<BoxFuture<'static, Option<SessionEpoch>>>,
    published_wills: Vec<SessionEpoch>,
}

impl PendingPublishes {
    /// Starts a publish. Publishes keep their call order.
    pub(crate) fn publish(&mut self, common: &Common, message: Message) {
        let mut delivery = common.outbox.publish(Arc::new(message));
        if (&mut delivery).now_or_never().is_none() {
            self.in_flight.push(Box::pin(delivery.map(|()| None)));
        }
    }

    /// Publishes the will of a connection.
    pub(super) fn publish_will(
        &mut self,
        common: &Common,
        epoch: SessionEpoch,
        message: Message,
        publication: Publication,
    ) {
        crash::point("will.before");
        let delivery = common.outbox.publish_will(epoch, Arc::new(message));
        let mut delivery: BoxFuture<'static, _> = Box::pin(async move {
            delivery.await;
            publication.mark_published();
            crash::point("will.published");
            Some(epoch)
        });

        match (&mut delivery).now_or_never() {
            Some(epoch) => self.published_wills.extend(epoch),
            None => self.in_flight.push(delivery),
        }
    }

    /// Waits briefly for all publishes and detaches the rest. Returns the published wills. Later
    /// ones are confirmed when they complete.
    pub(crate) async fn wait_delivered(
        self,
        shard: &Arc<Shard>,
        client: &ClientId,
    ) -> Vec<SessionEpoch> {
        let Self {
            mut in_flight,
            mut published_wills,
        } = self;
        if in_flight.is_empty() {
            return published_wills;
        }

        let drain = async {
            while let Some(will) = in_flight.next().await {
                published_wills.extend(will);
            }
        };
        if timeout(DELIVERY_TIMEOUT, drain).await.is_err() {
            tokio::spawn(finish_publishes(
                in_flight,
                Arc::clone(shard),
                client.clone(),
            ));
        }
        published_wills
    }
}

async fn finish_publishes(
    mut in_flight: FuturesUnordered<BoxFuture<'static, Option<SessionEpoch>>>,
    shard: Arc<Shard>,
    client: ClientId,
) {
    while let Some(will) = in_flight.next().await {
        if let Some(epoch) = will {
            shard.common.meters.wills.increment(1);
            // If the shard moves before the confirmation, the next owner queries this node.
            shard.common.wills.unconfirmed((client.clone(), epoch));
            shard.send_alarm(&client, Alarm::WillPublished(epoch));
        }
    }
}
