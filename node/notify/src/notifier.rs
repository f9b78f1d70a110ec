//! One attempt to send a notification, whatever its channel is.

use std::time::Duration;

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::time::timeout;
use umbel_core::{
    alerts::{Channel, Destination, Failure, Notification},
    message::{Message, Qos},
    time::Timestamp,
};

use crate::{email, metrics, payload, slack, telegram, text::Text, webhook};

/// What an attempt may take. A mail is a dozen round trips, and some servers pause before their greeting.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(20);

/// Publishes a message in the cluster, and resolves when it is where it belongs.
pub type Publish = Box<dyn Fn(Message) -> BoxFuture<'static, ()> + Send + Sync>;

/// Sends notifications. It keeps no connection: messages are rare, and one that was kept for hours is dead.
pub struct Notifier {
    publish: Publish,
}

impl Notifier {
    /// With the way to the topics of this cluster.
    pub fn new(publish: Publish) -> Self {
        Self { publish }
    }

    /// Makes one attempt. The secrets of the channel have to be plain.
    pub async fn send(
        &self,
        channel: &Channel,
        notification: &Notification,
        now: Timestamp,
    ) -> Result<(), Failure> {
        let console = channel.console_url.as_deref();
        let (key, text) = (notification.key(), Text::of(notification, console));
        let json = || payload::json(notification, console);
        let (kind, attempt) = match &channel.destination {
            Destination::Webhook {
                endpoint,
                secret,
                authorization,
            } => {
                let proofs = (secret.as_deref(), authorization.as_deref());
                (
                    "webhook",
                    webhook::send(endpoint, proofs, (&key, now), json()).boxed(),
                )
            },
            Destination::Slack(endpoint) => ("slack", slack::send(endpoint, &text).boxed()),
            Destination::Telegram {
                endpoint,
                token,
                chat,
            } => (
                "telegram",
                telegram::send(endpoint, token, chat, &text).boxed(),
            ),
            Destination::Email(smtp) => ("email", email::send(smtp, &key, &text).boxed()),
            Destination::Mqtt(topic) => {
                let message =
                    Message::from_cluster(topic.clone(), json().into(), Qos::AtLeastOnce, now);
                ("mqtt", (self.publish)(message).map(Ok).boxed())
            },
        };
        let outcome = timeout(ATTEMPT_WITHIN, attempt).await;
        let outcome = outcome.unwrap_or_else(|_late| Err(Failure::transient("no answer in time")));
        metrics::count(kind, outcome.is_ok());
        outcome
    }
}
