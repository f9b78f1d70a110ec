//! Direct messages to one client, regardless of its subscriptions.

use std::{num::NonZeroU32, sync::Arc};

use umbel_actors::Missed;
use umbel_core::{
    ids::ClientId,
    message::{Message, Qos},
    topic::Filter,
};

use super::Connections;
use crate::{
    broker::{QueuedDelivery, mailbox::EnqueueResult, reject::Rejection},
    reason::ReasonCode,
};

impl Connections {
    /// See [`Broker::send_direct`](crate::broker::Broker::send_direct).
    pub(crate) fn send_direct(&self, client: &ClientId, message: Message) -> bool {
        self.send_with_subscription_ids(client, message, Vec::new())
    }

    /// Sends a device the current deltas that match its new subscriptions. Other subscribers of these topics get nothing. QoS 0 is
    /// enough, because a device that loses its connection subscribes again.
    pub(super) fn send_pending_deltas(
        self: &Arc<Self>,
        client: &ClientId,
        subscriptions: impl Iterator<Item = (Filter, Option<NonZeroU32>)>,
    ) {
        let may_match = |filter: &Filter| {
            let text = filter.as_str();
            filter.is_own(client)
                && text.starts_with('$')
                && (text.ends_with("/delta") || text.ends_with(['+', '#']))
        };
        let delta_subscriptions: Vec<_> = subscriptions
            .filter(|(filter, _)| may_match(filter))
            .collect();
        let Some(device) = client
            .as_device()
            .filter(|_| !delta_subscriptions.is_empty())
        else {
            return;
        };

        let filters = delta_subscriptions
            .iter()
            .map(|(filter, _)| filter.clone())
            .collect();
        let fleet = self.common.fleet();
        let Some(delta_read) =
            fleet.and_then(|fleet| fleet.pending_deltas(device.clone(), filters))
        else {
            return;
        };

        let connections = Arc::clone(self);
        let client = client.clone();
        tokio::spawn(async move {
            let deltas = delta_read.await.unwrap_or_else(|error| {
                let rejection = Rejection {
                    request: "delta",
                    reason: ReasonCode::ImplementationSpecificError,
                    topic: "",
                    detail: &format!("the pending delta could not be read: {error}"),
                };
                connections.common.rejected(&client, rejection);
                connections
                    .common
                    .resends
                    .add(device.clone(), Missed::AllDeltas);
                Vec::new()
            });

            for (topic, payload) in deltas {
                let matching = delta_subscriptions
                    .iter()
                    .filter(|(filter, _)| filter.matches(&topic));
                let subscription_ids = matching.filter_map(|(_, id)| *id).collect();
                let now = connections.common.now();
                let message = Message::from_cluster(topic.clone(), payload, Qos::AtMostOnce, now);
                if !connections.send_with_subscription_ids(&client, message, subscription_ids)
                    && connections.connected.get(&client).is_some()
                {
                    connections.common.record_queue_overflow(&client, &topic, 1);
                    connections
                        .common
                        .resends
                        .add(device.clone(), Missed::AllDeltas);
                }
            }
        });
    }

    /// Sends a response only to the requester, without the help of any owner. A proxy does not know
    /// its session's subscriptions, so it always gets the response.
    pub(super) fn send_response(&self, client: &ClientId, message: Message) {
        let Some(mailbox) = self.connected.get(client) else {
            return;
        };
        let mut is_subscribed = mailbox.is_proxy();
        let mut subscription_ids = Vec::new();
        let state = mailbox.lock();
        for (filter, options) in &state.subscriptions {
            if filter.matches(&message.topic) {
                is_subscribed = true;
                subscription_ids.extend(options.id);
            }
        }
        drop(state);

        if is_subscribed && !self.send_with_subscription_ids(client, message, subscription_ids) {
            self.common.record_queue_overflow(client, "", 1);
        }
    }

    fn send_with_subscription_ids(
        &self,
        client: &ClientId,
        message: Message,
        subscription_ids: Vec<NonZeroU32>,
    ) -> bool {
        let Some(mailbox) = self.connected.get(client) else {
            return false;
        };
        let delivery = QueuedDelivery {
            sequence: 0,
            message: Arc::new(message),
            qos: Qos::AtMostOnce,
            retain: false,
            subscription_ids,
            released: false,
            share: None,
        };

        match mailbox.deliver(delivery, &self.common) {
            EnqueueResult::Queued { .. } | EnqueueResult::Duplicate(_) => true,
            EnqueueResult::ToStore { .. } | EnqueueResult::Full | EnqueueResult::Absent => false,
        }
    }
}
