//! Applies changes of the catalog and of the trusted CAs to the connections that depend on them.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use umbel_actors::tasks::{Next, Task, TaskHandle};
use umbel_core::{access::EndUserRole, catalog::Kind, policy::DEFAULT_DEVICE_POLICY};
use umbel_mqtt::{authenticate::ConnectedClient, broker::Broker};
use umbel_pki::RawNames;

use super::{AccessControl, AuthMethod, signed};
use crate::{authorizers, cluster::ClusterService};

/// Idle connections that are woken together. Each may validate a certificate chain.
const WAKE_BATCH_SIZE: usize = 500;
const WAKE_INTERVAL: Duration = Duration::from_millis(50);

/// An input of the permissions that many connections can share.
#[derive(Clone, Copy, Hash)]
pub(super) enum Dependency<'a> {
    Resource(Kind, &'a str),
    /// The trusted CAs with this subject, in DER.
    Ca(&'a [u8]),
    /// Whether the catalog allows attached policies.
    Attachments,
    /// A new profile can match any certificate.
    Profiles,
}

impl Dependency<'_> {
    /// A collision causes only a needless reauthorization.
    pub(super) fn key(self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(self)
    }
}

/// The changed dependencies that the broker does not know yet.
#[derive(Debug, Default)]
pub(super) struct Invalidations {
    keys: Mutex<BTreeSet<u64>>,
    added_signal: Arc<Notify>,
    /// Held while changes are applied, so that no caller returns before its own are.
    apply_lock: tokio::sync::Mutex<()>,
}

impl Invalidations {
    /// Call this after the change is visible.
    pub(super) fn add(&self, dependency: Dependency<'_>) {
        self.keys.lock().insert(dependency.key());
        self.added_signal.notify_one();
    }

    pub(super) fn take(&self) -> BTreeSet<u64> {
        std::mem::take(&mut *self.keys.lock())
    }
}

impl AccessControl {
    /// Must list everything that a reauthorization reads, except what the broker finds by principal or device.
    pub(super) fn dependencies_of(&self, connection: ConnectedClient<'_>) -> Vec<u64> {
        let mut keys = Vec::new();
        let mut add_dependency = |dependency: Dependency<'_>| keys.push(dependency.key());
        let method = self
            .listeners
            .get(connection.listener.as_str())
            .map(|listener_auth| listener_auth.auth_method);
        let groups = connection
            .device
            .map_or_default(|device| self.memberships.get(device));

        match (method, connection.certificates) {
            (None | Some(AuthMethod::Anonymous), _) => {},
            (Some(AuthMethod::Password), _) => self
                .policies
                .account_dependencies(connection.principal, &mut add_dependency),
            (Some(AuthMethod::ClientId | AuthMethod::Authorizer), _) | (_, None) => {
                if let Some((token, _)) = signed::token_of(connection) {
                    self.policies.token_dependencies(token, &mut add_dependency);
                }
                if let Some(name) = authorizers::authorizer_name_of(connection.principal) {
                    add_dependency(Dependency::Resource(Kind::Authorizer, name));
                }
                if connection.device.is_some() {
                    add_dependency(Dependency::Resource(Kind::Policy, DEFAULT_DEVICE_POLICY));
                    self.policies
                        .device_dependencies(&[], &groups, &mut add_dependency);
                }
            },
            (_, Some(chain)) => {
                add_dependency(Dependency::Profiles);
                let is_registered = connection
                    .policy
                    .context()
                    .is_some_and(|context| context.is_registered);
                if connection.is_attached || !is_registered {
                    for certificate in chain {
                        add_dependency(Dependency::Ca(
                            &RawNames::from_certificate(certificate).issuer,
                        ));
                    }
                }

                let attached = connection
                    .principal
                    .parse()
                    .ok()
                    .and_then(|id| self.attached_policies.get(&id));
                self.policies.device_dependencies(
                    &attached.unwrap_or_default().names,
                    &groups,
                    &mut add_dependency,
                );
            },
        }
        keys
    }

    /// Applies the changes since the last call. On return, no affected connection handles a packet under its old permissions.
    pub async fn apply_changes(&self, broker: &Broker) {
        let invalidations = self.client_cas.invalidations();
        let _guard = invalidations.apply_lock.lock().await;
        let dependencies = invalidations.take();
        let account_changes = self.policies.take_account_changes();
        if !dependencies.is_empty() || !account_changes.is_empty() {
            self.count_change();
        }

        if !dependencies.is_empty() {
            broker.accept_claim_codes(EndUserRole::exists(&self.policies.catalog()));
        }
        for dependency in dependencies {
            broker.invalidate(dependency).await;
        }
        for (principal, is_replaced) in account_changes {
            if is_replaced {
                broker.disconnect_principal(&principal).await;
            } else {
                broker.reauthorize_principal(&principal).await;
            }
        }
    }
}

/// Starts the task that reauthorizes idle connections.
pub(super) fn start(cluster: &ClusterService) -> TaskHandle {
    Task::new("access_reauthorization")
        .on(Arc::clone(
            &cluster.0.access.client_cas.invalidations().added_signal,
        ))
        .spawn(cluster.clone(), |cluster| {
            Box::pin(async {
                let broker = &cluster.0.broker;
                cluster.0.access.apply_changes(broker).await;
                Ok(if broker.wake_invalidated(WAKE_BATCH_SIZE) {
                    Next::After(WAKE_INTERVAL)
                } else {
                    Next::Scheduled
                })
            })
        })
}
