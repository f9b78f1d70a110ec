//! Services that the broker calls for messages: rules and file streams.

use std::{
    borrow::Cow,
    net::IpAddr,
    sync::{Arc, OnceLock},
};

use umbel_actors::ports::BoxFuture;
use umbel_core::{
    artifacts::streams,
    ids::{ClientId, DeviceId},
    message::Message,
    streams::Author,
    time::Timestamp,
};

use super::{Broker, Settled};

pub trait Rules: Send + Sync {
    /// Runs the rules for a message that enters the cluster. Returns `None` if none matches its topic.
    fn apply(&self, message: &Message, author: Author<'_>) -> Option<RuleEffects>;

    /// If messages of the client wait for their rules, resolves when those rules have run.
    /// A large message also waits for room in the backlog.
    fn backlog(
        &self,
        client: &ClientId,
        topic: &str,
        bytes: usize,
    ) -> Option<BoxFuture<'static, ()>>;
}

pub struct RuleEffects {
    /// An enabled rule read the message.
    pub is_matched: bool,
    /// The message names a rule through basic ingest, and is not delivered to subscribers.
    pub is_consumed: bool,
    /// The actions that have not finished.
    pub pending: Vec<BoxFuture<'static, Settled>>,
}

pub trait Artifacts: Send + Sync {
    /// Responds to a file stream request in the background.
    fn stream(self: Arc<Self>, client: ClientId, request: streams::Request);

    /// Replaces the URL placeholders of a job document. Returns `None` unless it can fill all.
    fn fill_urls(&self, document: &str, device: &DeviceId) -> Option<String>;

    /// Extends the cluster's download URLs in a job document by the time since `signed_at`.
    fn renew_urls(&self, document: &str, signed_at: Timestamp) -> String;
}

#[derive(Default)]
pub(crate) struct Extensions {
    pub(super) accepts_claim_codes: std::sync::atomic::AtomicBool,
    pub(crate) rules: OnceLock<Arc<dyn Rules>>,
    pub(crate) artifacts: OnceLock<Arc<dyn Artifacts>>,
}

impl Extensions {
    pub(crate) fn stream_file(&self, message: &Message) {
        if let Some(request) = streams::Request::parse(&message.topic, &message.payload)
            && let Some((artifacts, client)) = self.artifacts.get().zip(message.publisher.clone())
        {
            Arc::clone(artifacts).stream(client, request);
        }
    }

    pub(crate) fn fill_urls(&self, document: &str, device: &DeviceId) -> Option<String> {
        match self.artifacts.get() {
            Some(artifacts) => artifacts.fill_urls(document, device),
            None => Some(document.to_owned()),
        }
    }

    /// Fills in the job document of a notification that enters the cluster.
    pub(crate) fn fill_notification(&self, message: &mut Message) {
        if let Some(Notification {
            device,
            untrusted_prefix,
            document,
        }) = split_notification(message)
            && let Some(filled) = self.fill_urls(document, &device)
        {
            message.payload = [untrusted_prefix, &filled].concat().into();
        }
    }

    /// Gives the URLs of a job notification their full lifetime, however long it was queued.
    /// Returns `None` if a placeholder would remain.
    pub(crate) fn for_delivery<'a>(&self, message: &'a Message) -> Option<Cow<'a, Message>> {
        if message.publisher.is_none()
            && let Some(Notification {
                device,
                untrusted_prefix,
                document,
            }) = split_notification(message)
            && let Some(artifacts) = self.artifacts.get()
        {
            let renewed = artifacts.fill_urls(
                &artifacts.renew_urls(document, message.received_at),
                &device,
            )?;
            let payload = [untrusted_prefix, &renewed].concat().into();
            return Some(Cow::Owned(Message {
                payload,
                ..message.clone()
            }));
        }
        Some(Cow::Borrowed(message))
    }
}

/// A `notify-next`, split at its job document.
struct Notification<'a> {
    device: DeviceId,
    /// This text can come from the device, and gets no URL.
    untrusted_prefix: &'a str,
    document: &'a str,
}

fn split_notification(message: &Message) -> Option<Notification<'_>> {
    let thing_name = message
        .topic
        .strip_suffix("/jobs/notify-next")?
        .strip_prefix("$aws/things/")?;
    let device = DeviceId::parse(thing_name).ok()?;
    let text = str::from_utf8(&message.payload).ok()?;
    let (untrusted_prefix, document) = text.split_at_checked(text.find("\"jobDocument\":{")?)?;
    Some(Notification {
        device,
        untrusted_prefix,
        document,
    })
}

impl Broker {
    /// Only the first call has an effect.
    pub fn set_extensions(&self, rules: Arc<dyn Rules>, artifacts: Arc<dyn Artifacts>) {
        self.common.extensions.rules.get_or_init(|| rules);
        self.common.extensions.artifacts.get_or_init(|| artifacts);
    }

    /// Returns the principal and address of the connection that published a message or left a will.
    pub fn publisher_of(&self, message: &Message) -> Option<(String, IpAddr)> {
        self.connected_publisher(message)
            .or_else(|| self.sessions.will_publisher(message))
    }

    fn connected_publisher(&self, message: &Message) -> Option<(String, IpAddr)> {
        let mailbox = self
            .connections
            .connected
            .get(message.publisher.as_ref()?)?;
        let state = mailbox.lock_as(message.publisher_epoch()?)?;
        state
            .connection
            .as_ref()
            .map(|connection| (connection.principal.to_string(), connection.address.ip()))
    }
}
