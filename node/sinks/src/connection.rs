//! What every type of sink can do: connect, send some records and say what became of each, and notice that its server left.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rustls::ClientConfig;
use tokio::{task::spawn_blocking, time::Instant};
use umbel_core::{
    catalog::{Fault, sealed::is_plain},
    ids::Name,
    sinks::{Sink, Target, Tls},
};
use umbel_web::{client_config, webhook::SigningKey};

use crate::{
    bridge,
    host::{Host, Opened},
    kafka, postgres,
    queue::Queue,
    record::{Id, Record},
    webhook,
};

/// A record on its way.
#[derive(Debug)]
pub(crate) struct Item {
    /// In the spool.
    pub(crate) number: u64,
    /// As it lies there.
    pub(crate) bytes: Bytes,
    pub(crate) record: Record,
    /// How often the server failed while it had this record in hand.
    pub(crate) failures: u32,
    /// When its last attempt began.
    pub(crate) sent_at: Instant,
    /// Set by the first failure that this record may have caused.
    pub(crate) suspicion: Option<Suspicion>,
    /// The destination accepted it as a probe, ahead of earlier records of its device.
    pub(crate) is_ahead: bool,
    /// Nothing while it is still to be sent.
    pub(crate) outcome: Option<Outcome>,
}

/// What became of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Delivered,
    /// Left out by rule.
    Skipped,
    /// A dead letter, and why.
    Refused(String),
}

/// The failures that a record may have caused.
#[derive(Debug)]
pub(crate) struct Suspicion {
    first_failed_at: Instant,
    last_sent_at: Instant,
    /// The error, once the record has used up its attempts.
    exhausted: Option<String>,
}

impl Item {
    /// Counts a failure that this record may have caused.
    pub(crate) fn suspect(&mut self, why: &str, attempts: u32) {
        self.failures = self.failures.saturating_add(1);
        let first_failed_at = self.suspicion.as_ref().map(|known| known.first_failed_at);
        self.suspicion = Some(Suspicion {
            first_failed_at: first_failed_at.unwrap_or_else(Instant::now),
            last_sent_at: self.sent_at,
            exhausted: (self.failures >= attempts)
                .then(|| format!("{why} (tried {} times)", self.failures)),
        });
    }

    /// Whether it has used up its attempts.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.suspicion
            .as_ref()
            .is_some_and(|known| known.exhausted.is_some())
    }

    /// Makes the record a dead letter if it failed before and after the destination accepted a record sent at `accepted_at`.
    pub(crate) fn convict(&mut self, accepted_at: Instant) {
        if let (None, Some(known)) = (&self.outcome, &self.suspicion)
            && (known.first_failed_at..=known.last_sent_at).contains(&accepted_at)
        {
            self.outcome = known.exhausted.clone().map(Outcome::Refused);
        }
    }
}

/// Why some records are still to be sent. The connection is not used again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) detail: String,
    /// How long the server wants to be left alone.
    pub(crate) retry_after: Option<Duration>,
}

impl From<String> for Failure {
    fn from(detail: String) -> Self {
        Self {
            detail,
            retry_after: None,
        }
    }
}

/// The way to the server of a sink.
pub(crate) trait Connection: Send {
    /// Most records that it takes at once.
    fn batch_max(&self) -> usize;
    /// How long records gather after a batch that was not full: a server pays for each request, however small.
    fn linger(&self) -> Duration {
        Duration::ZERO
    }
    /// Sends records in order, and gives each an outcome as far as it comes.
    fn send<'a>(&'a mut self, items: &'a mut [Item]) -> BoxFuture<'a, Result<(), Failure>>;
    /// Keeps the connection alive while nothing is to be sent. Ends when another is needed; may be dropped at any time.
    fn idle(&mut self) -> BoxFuture<'_, ()>;
}

/// Connects, and makes what the server lacks.
pub(crate) async fn connect(
    name: &Name,
    queue: &Arc<Queue>,
) -> Result<Box<dyn Connection>, String> {
    let Opened { sink, cluster } = queue.host.open(name.clone()).await?;
    let (host, tls) = (Arc::clone(&queue.host), sink.tls.as_ref());
    Ok(match sink.target {
        Target::Kafka(target) => Box::new(kafka::Producer::connect(target, tls).await?),
        Target::Postgres(target) => {
            let tls = tls_config(tls).await?;
            let connected = postgres::Database::connect(target, tls, Arc::clone(queue));
            Box::new(Box::pin(connected).await?)
        },
        Target::Webhook(target) => Box::new(webhook::Endpoint::new(
            target,
            tls_config(tls).await?,
            host,
        )?),
        Target::Mqtt(target) => {
            let tls = tls_config(tls).await?;
            let connected = bridge::Outbound::connect(name, "out", target, tls, cluster, host);
            Box::new(Box::pin(connected).await?)
        },
    })
}

/// Tests a separate connection, and creates nothing on the server. `id` identifies the test event of a webhook.
pub(crate) async fn test(name: &Name, host: Arc<dyn Host>, id: Id) -> Result<String, String> {
    let Opened { sink, cluster } = host.open(name.clone()).await?;
    let tls = sink.tls.as_ref();
    match sink.target {
        Target::Kafka(target) => kafka::Producer::test(target, tls).await,
        Target::Postgres(target) => {
            let _connection = postgres::log_in(&target, tls_config(tls).await?).await?;
            Ok(format!("logged in to Postgres at {}", target.address))
        },
        Target::Webhook(target) => {
            let endpoint = webhook::Endpoint::new(target, tls_config(tls).await?, host)?;
            endpoint.test(id).await
        },
        Target::Mqtt(target) => {
            let detail = format!("the broker at {} accepted the connection", target.address);
            let tls = tls_config(tls).await?;
            // With the bridge's own client ID, the broker would disconnect the bridge.
            Box::pin(bridge::Outbound::connect(
                name, "test", target, tls, cluster, host,
            ))
            .await?;
            Ok(detail)
        },
    }
}

/// It reads the system's authorities from the disk.
pub(crate) async fn tls_config(tls: Option<&Tls>) -> Result<Option<ClientConfig>, String> {
    let Some(Tls { ca, identity }) = tls.cloned() else {
        return Ok(None);
    };
    let made = spawn_blocking(move || {
        let identity = identity.as_ref();
        client_config(
            ca.as_deref(),
            identity.map(|(chain, key)| (chain.as_str(), key.expose())),
        )
    });
    let made = made.await.map_err(|panic| panic.to_string())?;
    made.map(Some).map_err(|error| error.to_string())
}

/// What is wrong with a sink that the catalog's rules cannot see: certificates, plain secrets, and what this program was
/// built with.
pub fn check(sink: &Sink) -> Result<(), Fault> {
    let fault = |member: &str, detail: String| Fault {
        pointer: format!("/spec/{member}"),
        detail,
    };
    if let Some(Tls { ca, identity }) = &sink.tls {
        let identity = identity.as_ref().filter(|(_, key)| is_plain(key.expose()));
        let identity = identity.map(|(chain, key)| (chain.as_str(), key.expose()));
        if ca.is_some() || identity.is_some() {
            let config = client_config(ca.as_deref(), identity);
            config.map_err(|error| fault(error.member, error.detail.to_owned()))?;
        }
    }
    match &sink.target {
        Target::Kafka(target) => kafka::check(target, sink.tls.as_ref())
            .map_err(|(member, detail)| fault(member, detail)),
        Target::Webhook(target) => {
            let url = target.url.parse::<hyper::Uri>();
            url.map_err(|error| fault("url", error.to_string()))?;
            let secret = target
                .secret
                .as_ref()
                .map(|secret| SigningKey::parse(secret.expose()));
            let secret = secret.transpose().map(drop);
            secret.map_err(|error| fault("secret", error.to_string()))
        },
        Target::Postgres(_) | Target::Mqtt(_) => Ok(()),
    }
}
