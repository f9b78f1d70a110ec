//! One attempt through a channel, with its secrets opened for that moment.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use umbel_actors::{
    FleetRouter,
    ports::{Clock, Outbox},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    alerts::{Channel, Delivery, Failure, Notification},
    catalog::Kind,
    ids::Name,
};
use umbel_notify::Notifier;

use crate::catalog::secrets;

pub struct Sender {
    catalog: Arc<CatalogStore>,
    router: FleetRouter,
    clock: Arc<dyn Clock>,
    notifier: Notifier,
    /// Where links lead if a channel does not say.
    console_url: OnceLock<String>,
}

impl Sender {
    pub fn new(
        catalog: &Arc<CatalogStore>,
        router: &FleetRouter,
        outbox: Arc<dyn Outbox>,
        clock: &Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            catalog: Arc::clone(catalog),
            router: router.clone(),
            clock: Arc::clone(clock),
            notifier: Notifier::new(Box::new(move |message| outbox.publish(Arc::new(message)))),
            console_url: OnceLock::new(),
        })
    }

    /// Has links lead to this node. One that listens on all addresses does not know by which people reach it.
    pub(crate) fn link_to(&self, api: Option<SocketAddr>, http: Option<SocketAddr>) {
        let url = |scheme, at: SocketAddr| {
            (!at.ip().is_unspecified()).then(|| format!("{scheme}://{at}"))
        };
        let own = match api {
            Some(api) => url("https", api),
            None => http.and_then(|http| url("http", http)),
        };
        if let Some(own) = own {
            self.console_url.get_or_init(|| own);
        }
    }

    pub(super) async fn send(&self, notification: &Notification) -> Result<(), Failure> {
        let channel = self.linked(&notification.delivery.channel)?;
        self.notifier
            .send(&channel, notification, self.clock.shared())
            .await
    }

    /// A channel with its secrets plain, and with where its links lead.
    pub fn linked(&self, name: &Name) -> Result<Channel, Failure> {
        let mut channel = self.opened(name)?;
        channel.console_url = channel
            .console_url
            .or_else(|| self.console_url.get().cloned());
        Ok(channel)
    }

    fn opened(&self, name: &Name) -> Result<Channel, Failure> {
        let stored = self
            .catalog
            .read(|catalog| catalog.get(Kind::Channel, name).cloned());
        let stored = stored.ok_or_else(|| Failure::permanent("the channel was deleted"))?;
        let opened = secrets::opened(self.catalog.as_ref(), Kind::Channel, name, &stored);
        let opened = opened.map_err(|unopened| Failure::transient(unopened.to_string()))?;
        Channel::of(name, &opened).map_err(|fault| Failure::permanent(fault.detail))
    }

    pub(super) async fn test(&self, channel: &Name) -> Option<Delivery> {
        let stored = self
            .catalog
            .read(|catalog| catalog.get(Kind::Channel, channel).cloned())?;
        let title = format!("[TEST] Test notification from Umbel for the channel {channel}");
        let mut test = Notification {
            delivery: Delivery::new(channel.clone(), &title, self.clock.shared()),
            alerts: Vec::new(),
        };
        test.delivery.revision = stored.revision;
        let outcome = self.send(&test).await;
        let once = outcome.map_err(|failure| Failure::permanent(failure.detail));
        test.delivery.attempted(once, self.clock.shared());
        // Whoever tests a channel while the cluster is in trouble still wants to know.
        let recorded = async { self.router.alerts()?.record(test.delivery.clone()).await };
        Some(recorded.await.unwrap_or(test.delivery))
    }
}
