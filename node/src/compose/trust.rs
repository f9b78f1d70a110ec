//! Keeps client authentication and the TLS listeners in step with the catalog.

use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use umbel_actors::ports::Clock;
use umbel_cluster::meta::Source;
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
) -> AbortOnDropHandle<()> {
    let (access, catalog) = (Arc::clone(access), Arc::clone(&cluster.catalog));
    let (signers, broker) = (Arc::clone(signers), Arc::clone(broker));
    let adopted = cluster.freshness.cache(Source::Catalog);
    let mut heard = catalog.watch();
    AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            let revision = *heard.borrow_and_update();
            if catalog.read(|catalog| access.adopt(catalog)) {
                listeners.judge_again();
            }
            let replaced = access.take_replaced_passwords();
            if !replaced.is_empty() {
                broker.end_revoked(&|user| replaced.contains(user));
            }
            let (named, trusting) = (Named::of(&signers.authorities()), listeners.clone());
            // It reads files if there are others.
            let trusted = tokio::task::spawn_blocking(move || trusting.trust(named));
            if let Err(error) = trusted.await {
                tracing::error!(%error, "cannot update the trusted CAs from the catalog");
            }
            adopted.send_replace(revision);
            if heard.changed().await.is_err() {
                return;
            }
        }
    }))
}
