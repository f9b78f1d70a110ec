//! Dispatches a delivery attempt by channel type.

use std::time::Duration;

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::time::timeout;
use umbel_core::{
    alerts::{Channel, DeliveryError, Destination, Notification},
    message::{Message, Qos},
    time::Timestamp,
};

use crate::{email, metrics, payload, slack, telegram, text::MessageText, webhook};

/// An email takes a dozen round trips, and some servers delay their greeting.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// Publishes a message in the cluster. The future resolves once the message has been routed.
pub type Publish = Box<dyn Fn(Message) -> BoxFuture<'static, ()> + Send + Sync>;

/// Sends notifications. Connections are not pooled: messages are rare, and a connection does not
/// survive hours of idleness.
pub struct Notifier {
    publish: Publish,
}

impl Notifier {
    /// Creates a notifier that uses `publish` for MQTT channels.
    pub fn new(publish: Publish) -> Self {
        Self { publish }
    }

    /// Makes one delivery attempt. The channel's secrets must be decrypted.
    pub async fn send(
        &self,
        channel: &Channel,
        notification: &Notification,
        now: Timestamp,
    ) -> Result<(), DeliveryError> {
        let console_url = channel.console_url.as_deref();
        let idempotency_key = notification.idempotency_key();
        let text = MessageText::from_notification(notification, console_url);
        let json = || payload::json(notification, console_url);

        let (kind, attempt) = match &channel.destination {
            Destination::Webhook {
                endpoint,
                secret,
                authorization,
            } => (
                "webhook",
                webhook::send(
                    endpoint,
                    secret.as_deref(),
                    authorization.as_deref(),
                    &idempotency_key,
                    now,
                    json(),
                )
                .boxed(),
            ),
            Destination::Slack(endpoint) => ("slack", slack::send(endpoint, &text).boxed()),
            Destination::Telegram {
                endpoint,
                token,
                chat,
            } => (
                "telegram",
                telegram::send(endpoint, token, chat, &text).boxed(),
            ),
            Destination::Email(smtp) => {
                ("email", email::send(smtp, &idempotency_key, &text).boxed())
            },
            Destination::Mqtt(topic) => {
                let message =
                    Message::from_cluster(topic.clone(), json().into(), Qos::AtLeastOnce, now);
                ("mqtt", (self.publish)(message).map(Ok).boxed())
            },
        };

        let outcome = timeout(ATTEMPT_TIMEOUT, attempt).await;
        let outcome =
            outcome.unwrap_or_else(|_elapsed| Err(DeliveryError::transient("no answer in time")));
        metrics::count(kind, outcome.is_ok());
        outcome
    }
}
