//! Keeps client authentication and the TLS listeners in step with the catalog.

use std::sync::Arc;

use tokio::sync::watch;
use umbel_actors::{
    ports::Clock,
    tasks::{Next, Task, TaskHandle, TaskResult},
};
use umbel_cluster::meta::{CatalogStore, Source};
use umbel_mqtt::broker::Broker;
use umbel_services::{certificates::Signers, identity::AccessControl, users::PasswordChecker};

use super::{
    cluster::Cluster,
    tls::{TlsListeners, TrustedCatalogCas},
};
use crate::config::Config;

/// Creates the access control for devices and apps, and the password checker.
pub(super) fn build_access_control(
    config: &Config,
    clock: &Arc<dyn Clock>,
) -> (Arc<AccessControl>, Arc<PasswordChecker>) {
    let passwords = Arc::new(PasswordChecker::default());
    let access = AccessControl::new(
        super::settings::identity(config),
        Arc::clone(clock),
        Arc::clone(&passwords),
    );
    (Arc::new(access), passwords)
}

/// Loads users and policies into `access`. A node that has just joined first catches up, because it
/// would otherwise reject everyone. A restarted node is already nearly up to date.
pub(super) async fn load_users_and_policies(cluster: &Cluster, access: &AccessControl) {
    let is_loaded = *cluster.catalog.watch().borrow() > 0;
    if !is_loaded && let Err(error) = cluster.catalog.catch_up().await {
        tracing::warn!(%error, "this node has not loaded users and policies yet");
    }
    cluster
        .catalog
        .read(|catalog| access.apply_catalog(catalog));
    access.require_freshness(&cluster.freshness);
}

/// Applies changes to the catalog's policies and CAs, and reauthorizes the affected connections.
pub(super) fn follow(
    access: &Arc<AccessControl>,
    cluster: &Cluster,
    broker: &Arc<Broker>,
    signers: &Arc<Signers>,
    listeners: TlsListeners,
) -> TaskHandle {
    let reloader = Reloader {
        access: Arc::clone(access),
        catalog: Arc::clone(&cluster.catalog),
        signers: Arc::clone(signers),
        broker: Arc::clone(broker),
        listeners,
        adopted_revision: cluster.freshness.register_cache(Source::Catalog),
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
    adopted_revision: watch::Sender<u64>,
}

impl Reloader {
    async fn run(&self) -> TaskResult {
        let revision = *self.catalog.watch().borrow();
        self.catalog
            .read(|catalog| self.access.apply_catalog(catalog));
        let catalog_cas = TrustedCatalogCas::from_cas(&self.signers.catalog_cas());
        let listeners = self.listeners.clone();
        // This reads files if the CAs have changed.
        let result =
            tokio::task::spawn_blocking(move || listeners.set_catalog_cas(catalog_cas)).await;
        self.access.apply_changes(&self.broker).await;
        self.adopted_revision.send_replace(revision);
        result?;
        Ok(Next::Scheduled)
    }
}
