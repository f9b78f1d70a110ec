//! Sites that run a cluster of their own, and the cloud that they join. The rules are [`umbel_core::site_sync`], the rows are
//! the owners' ([`SiteStore`]), and this is what goes between the two clusters.
//!
//! The site dials ([`exchange`], [`dialer`]) and any node of the cloud answers ([`cloud`]), in calls that may all be repeated
//! ([`wire`]). Both take changes in and out in the same way ([`transfer`]); [`resources`] and trust ([`authority`]) go down,
//! [`events`] up, and [`commands`] down and their results up. The owner of the first shard looks after the links ([`upkeep`]), and people ask for [`links`].

mod authority;
mod cloud;
mod commands;
mod deletions;
mod dialer;
mod events;
mod exchange;
mod links;
mod metrics;
mod resources;
mod token;
mod transfer;
mod upkeep;
mod wire;

use std::{path::PathBuf, sync::Arc};

use tokio::sync::Semaphore;
use umbel_actors::{Refused, SiteStore};
use umbel_core::time::Timestamp;

pub(crate) use self::metrics::describe;
use crate::{authorities::Signers, certificates::CertificateDesk, config::Config};

/// Live sites that wait for news at this node: each holds one of the requests that the API takes at once.
const WAITING_MAX: usize = 100;

/// See the module.
pub(crate) struct Sites {
    /// Certificates, and with them the router, the catalog and the clock.
    desk: CertificateDesk,
    signers: Arc<Signers>,
    shards: u16,
    /// The file of what the API shows, if it has TLS.
    api_certificate: Option<PathBuf>,
    waiting: Semaphore,
}

impl Sites {
    pub(crate) fn new(
        config: &Config,
        desk: &CertificateDesk,
        signers: &Arc<Signers>,
        shards: u16,
    ) -> Arc<Self> {
        Arc::new(Self {
            desk: desk.clone(),
            signers: Arc::clone(signers),
            shards,
            api_certificate: config.api.as_ref().map(|api| api.pair.certificate.clone()),
            waiting: Semaphore::new(WAITING_MAX),
        })
    }

    fn rows(&self) -> Result<SiteStore, Refused> {
        self.desk.router.sites()
    }

    fn now(&self) -> Timestamp {
        self.desk.clock.shared()
    }
}
