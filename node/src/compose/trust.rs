//! Who is let in: passwords, the people of the catalog, and the first of them.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use umbel_actors::ports::Clock;
use umbel_cluster::meta::{CatalogStore, Source};
use umbel_http::catalog::Configured;
use umbel_mqtt::broker::Broker;

use super::{
    cluster::Cluster,
    error::StartError,
    tls::{Named, TlsListeners},
};
use crate::{
    authorities::{Signers, Vault},
    catalog::Defined,
    config::{Config, Own},
    configurations,
    identity::AccessControl,
    people::{FirstUser, Oidc, PasswordChecks, People, Records, new_key},
};

/// How long a start waits for the first user: whoever tries a node out reads the password among the first lines.
const FOUND_WITHIN: Duration = Duration::from_secs(3);

/// The judge of all doors for devices and apps, and the place where passwords are checked.
pub(super) fn access(
    config: &Config,
    clock: &Arc<dyn Clock>,
) -> Result<(Arc<AccessControl>, Arc<PasswordChecks>), StartError> {
    let checks = PasswordChecks::new();
    let checks = Arc::new(checks.map_err(|e| StartError::Passwords(e.to_string()))?);
    let access = AccessControl::new(config, Arc::clone(clock), Arc::clone(&checks));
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

/// Who signs for devices with the authorities of the catalog.
pub(super) fn signers(
    catalog: &Arc<CatalogStore>,
    clock: &Arc<dyn Clock>,
    access: &AccessControl,
) -> Arc<Signers> {
    let vault = Arc::clone(catalog) as Arc<dyn Vault>;
    let signers = Signers::new(vault, Arc::clone(clock), access.authorities());
    Arc::new(signers)
}

/// People, and what they define, for the API.
pub(super) fn start(
    config: &Config,
    cluster: &Cluster,
    checks: Arc<PasswordChecks>,
    clock: &Arc<dyn Clock>,
    signers: &Arc<Signers>,
) -> (Arc<People>, Defined) {
    let (catalog, node) = (&cluster.catalog, cluster.nodes.me().0);
    let own = config.own.iter().cloned();
    let configured = own.map(|Own { kind, name, file }| Configured {
        kind,
        name,
        node,
        file: file.display().to_string(),
    });
    let defined = Defined {
        configured: configured.collect(),
        signers: Arc::clone(signers),
        store: Arc::clone(catalog),
        checks: Arc::clone(&checks),
        clock: Arc::clone(clock),
        shadow_fields: config.devices.shadow_fields.clone(),
        terms: configurations::terms(config),
    };
    let (key, key_file) = new_key(&config.node.data_dir);
    let records = Arc::clone(catalog) as Arc<dyn Records>;
    let people = People::start(records, checks, Arc::clone(clock), (&key, key_file));
    let people = people.with_vault(Arc::clone(catalog) as Arc<dyn Vault>);
    let people = people.with_freshness(&cluster.freshness);
    let people = people.with_provider(config.oidc.clone().map(Oidc::new));
    (Arc::new(people), defined)
}

/// Gives a new cluster what it needs: the authority of this machine, if its key lies beside its certificate, and a first
/// user. A cluster that has users is not new.
pub(super) async fn found(
    config: &Config,
    people: &Arc<People>,
    signers: &Arc<Signers>,
    cluster: &Cluster,
) -> AbortOnDropHandle<()> {
    let first = FirstUser {
        file: config.node.admin_password_file.clone(),
    };
    let credentials = config.node.aws_credentials_file.clone();
    let ca = config.tls.as_ref().map(|tls| tls.ca.clone());
    let (people, signers) = (Arc::clone(people), Arc::clone(signers));
    let mut found = AbortOnDropHandle::new(tokio::spawn(async move {
        if let Some(ca) = ca
            && !people.has_users()
        {
            signers.take_over(&ca).await;
        }
        first.found(Arc::clone(&people)).await;
        if let Some(file) = credentials.filter(|file| !file.exists()) {
            people.write_aws_credentials(&file).await;
        }
    }));
    if cluster.is_alone() && timeout(FOUND_WITHIN, &mut found).await.is_err() {
        tracing::debug!("there is no first user yet");
    }
    found
}
