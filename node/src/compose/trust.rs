//! Keeps client authentication and the TLS listeners in step with the catalog.

use std::sync::Arc;

use tokio::sync::watch;
use umbel_actors::{
    ports::Clock,
    tasks::{Next, Task, TaskHandle, TaskResult},
};
use umbel_cluster::meta::{CatalogStore, Source};
use umbel_mqtt::broker::Broker;
use umbel_services::{certificates::Signers, identity::AccessControl, users::PasswordChecks};

use super::{
    cluster::Cluster,
    error::StartError,
    tls::{Named, TlsListeners},
};
use crate::config::Config;

/// The judge of all doors for devices and apps, and the place where passwords are checked.
pub(super) fn access(
    config: &Config,
    clock: &Arc<dyn Clock>,
) -> Result<(Arc<AccessControl>, Arc<PasswordChecks>), StartError> {
    let checks = PasswordChecks::new();
    let checks = Arc::new(checks.map_err(|e| StartError::Passwords(e.to_string()))?);
    let access = AccessControl::new(
        super::settings::identity(config),
        Arc::clone(clock),
        Arc::clone(&checks),
    );
    Ok((Arc::new(access), checks))
}

/// Goes by people and policies, and returns when this node knows them. One that has just joined has heard of none, and would refuse everybody;
/// one that was there before knows nearly all of them.
pub(super) async fn known(cluster: &Cluster, access: &AccessControl) {
    let is_known = *cluster.catalog.watch().borrow() > 0;
    if !is_known && let Err(error) = cluster.catalog.catch_up().await {
        tracing::warn!(%error, "this node has not loaded users and policies yet");
    }
    cluster.catalog.read(|catalog| access.adopt(catalog));
    access.require(&cluster.freshness);
}

/// Has devices and apps follow the policies and authorities of the catalog; open connections are judged again when these
/// change.
pub(super) fn follow(
    access: &Arc<AccessControl>,
    (cluster, broker): (&Cluster, &Arc<Broker>),
    signers: &Arc<Signers>,
    listeners: TlsListeners,
) -> TaskHandle {
    let reloader = Reloader {
        access: Arc::clone(access),
        catalog: Arc::clone(&cluster.catalog),
        signers: Arc::clone(signers),
        broker: Arc::clone(broker),
        listeners,
        adopted: cluster.freshness.cache(Source::Catalog),
    };
    Task::new("access_reload")
        .on(cluster.catalog.watch())
        .spawn(reloader, |reloader| Box::pin(reloader.run()))
}

struct Reloader {
    access: Arc<AccessControl>,
    catalog: Arc<CatalogStore>,
    signers: Arc<Signers>,
    broker: Arc<Broker>,
    listeners: TlsListeners,
    adopted: watch::Sender<u64>,
}

impl Reloader {
    async fn run(&self) -> TaskResult {
        let revision = *self.catalog.watch().borrow();
        if self.catalog.read(|catalog| self.access.adopt(catalog)) {
            self.listeners.judge_again();
        }
        let replaced = self.access.take_replaced_passwords();
        if !replaced.is_empty() {
            self.broker.end_revoked(&|user| replaced.contains(user));
        }
        let named = Named::of(&self.signers.authorities());
        let listeners = self.listeners.clone();
        // It reads files if there are others.
        let trusted = tokio::task::spawn_blocking(move || listeners.trust(named)).await;
        self.adopted.send_replace(revision);
        trusted?;
        Ok(Next::Scheduled)
    }
}
