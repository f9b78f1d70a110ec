//! Sites that run a cluster of their own, and the cloud that they join. The rules are [`umbel_core::sites`], the rows are
//! the owners' ([`SiteStore`]), and this is what goes between the two clusters.
//!
//! The site dials ([`exchange`], [`dialer`]) and any node of the cloud answers ([`cloud`]), in calls that may all be repeated
//! ([`wire`]). Both take changes in and out in the same way ([`transfer`]); [`resources`] and trust ([`ca`]) go down,
//! [`upload`] up, and [`commands`] down and their results up. The owner of the first shard looks after the links ([`maintenance`]), and people ask for [`links`].

mod ca;
mod cloud;
mod commands;
mod deletions;
mod dialer;
mod exchange;
mod links;
mod maintenance;
mod metrics;
mod model;
mod resources;
#[cfg(test)]
mod tests;
mod token;
mod transfer;
mod upload;
mod wire;

use std::{path::PathBuf, sync::Arc};

use tokio::sync::Semaphore;
use umbel_actors::{Refused, SiteStore};
use umbel_core::time::Timestamp;

pub use self::{
    metrics::describe,
    model::{Invite, LinkError, LinkStatus, PendingDeletion, PersonDeletion, exchange_path},
};
use crate::certificates::{CertificateService, Signers};

/// Live sites that wait for news at this node: each holds one of the requests that the API takes at once.
const WAITING_MAX: usize = 100;

#[derive(Default)]
pub struct SiteSettings {
    /// The certificate file of the HTTPS API. Join tokens pin its CA.
    pub api_certificate: Option<PathBuf>,
}

/// See the module.
pub struct SiteService {
    /// Certificates, and with them the router, the catalog and the clock.
    certificates: CertificateService,
    signers: Arc<Signers>,
    shards: u16,
    /// The file of what the API shows, if it has TLS.
    api_certificate: Option<PathBuf>,
    waiting: Semaphore,
}

impl SiteService {
    pub fn new(
        settings: SiteSettings,
        certificates: &CertificateService,
        signers: &Arc<Signers>,
        shards: u16,
    ) -> Arc<Self> {
        Arc::new(Self {
            certificates: certificates.clone(),
            signers: Arc::clone(signers),
            shards,
            api_certificate: settings.api_certificate,
            waiting: Semaphore::new(WAITING_MAX),
        })
    }

    fn rows(&self) -> Result<SiteStore, Refused> {
        self.certificates.router.sites()
    }

    fn now(&self) -> Timestamp {
        self.certificates.clock.shared()
    }
}
