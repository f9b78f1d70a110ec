//! Disconnects clients as soon as this node learns that their certificate is revoked.

use std::sync::Arc;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use tokio::{sync::watch, task::spawn_blocking};
use umbel_actors::tasks::{Next, Task, TaskHandle, TaskResult};
use umbel_cluster::meta::{Freshness, RevocationStore, Source};
use umbel_core::certificates::RevocationUpdate;
use umbel_mqtt::broker::{Broker, OpenConnection};

use super::{CertificateService, first_use, usage};
use crate::identity::AccessControl;

/// Revoked or inactive certificates that have not expired.
const REVOKED_CERTIFICATES: &str = "umbel_certificates_revoked";
/// Connections that ended because the certificate was revoked.
const REVOKED_CONNECTIONS: &str = "umbel_certificates_revoked_connections_total";

pub fn describe() {
    describe_gauge!(
        REVOKED_CERTIFICATES,
        "Revoked or inactive certificates that have not expired yet"
    );
    describe_counter!(
        REVOKED_CONNECTIONS,
        "Connections closed because their certificate was revoked"
    );
    counter!(REVOKED_CONNECTIONS).increment(0);
}

/// Records certificate use and handles expiring certificates, until the handle is dropped.
pub fn start_maintenance(
    access: &Arc<AccessControl>,
    service: &CertificateService,
) -> [TaskHandle; 4] {
    [
        usage::spawn(service, access),
        usage::spawn_eviction(service, access),
        first_use::spawn(service, access),
        service.router.spawn_certificate_expiry(),
    ]
}

/// Enforces changes to the revocation list, until the handle is dropped.
pub fn spawn_enforcer(
    access: &Arc<AccessControl>,
    revocations: &Arc<RevocationStore>,
    freshness: &Freshness,
    broker: &Arc<Broker>,
    reauthorize: Box<dyn Fn() + Send + Sync>,
) -> TaskHandle {
    let enforcer = Enforcer {
        access: Arc::clone(access),
        broker: Arc::clone(broker),
        revocations: Arc::clone(revocations),
        applied_revision: freshness.register_cache(Source::Revocations),
        reauthorize,
        cursor: 0,
    };

    Task::new("revocation_enforcement")
        .on(revocations.watch())
        .spawn(enforcer, |enforcer| Box::pin(enforcer.run()))
}

struct Enforcer {
    access: Arc<AccessControl>,
    broker: Arc<Broker>,
    revocations: Arc<RevocationStore>,
    applied_revision: watch::Sender<u64>,
    reauthorize: Box<dyn Fn() + Send + Sync>,
    /// The number of enforced updates.
    cursor: usize,
}

impl Enforcer {
    /// Returns the number of closed connections.
    async fn enforce(&self, update: &RevocationUpdate) -> usize {
        match update {
            RevocationUpdate::Refuse { id, .. }
                if self.revocations.read(|revoked| revoked.contains(id)) =>
            {
                self.broker.disconnect_principal(&id.to_string()).await
            },
            RevocationUpdate::RefuseDevice { device, .. } => {
                // A ban depends on the certificate's issue time, which only the connection knows.
                self.broker
                    .connections_of_device(device)
                    .iter()
                    .for_each(OpenConnection::reauthorize);
                0
            },
            RevocationUpdate::Refuse { .. }
            | RevocationUpdate::Admit { .. }
            | RevocationUpdate::AdmitDevice { .. } => 0,
        }
    }

    async fn run(&mut self) -> TaskResult {
        let revision = *self.revocations.watch().borrow();
        let (revoked_count, updates) = self.revocations.read(|revoked| {
            (
                revoked.certificates(),
                revoked.updates_after(&mut self.cursor),
            )
        });
        #[expect(clippy::cast_precision_loss, reason = "a count below a million")]
        gauge!(REVOKED_CERTIFICATES).set(revoked_count as f64);

        self.access.count_change();
        let disconnected_count = if let Some(updates) = updates {
            let mut disconnected_count = 0;
            for update in &updates {
                disconnected_count += self.enforce(update).await;
            }
            Ok(disconnected_count)
        } else {
            (self.reauthorize)();
            let access = Arc::clone(&self.access);
            let broker = Arc::clone(&self.broker);
            spawn_blocking(move || {
                broker.disconnect_revoked(&|principal| access.is_certificate_revoked(principal))
            })
            .await
        };

        self.applied_revision.send_replace(revision);
        counter!(REVOKED_CONNECTIONS).increment(disconnected_count? as u64);
        Ok(Next::Scheduled)
    }
}
