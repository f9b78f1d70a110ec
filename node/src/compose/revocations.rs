//! Ends the connections of clients whose certificate is revoked, as soon as this node hears of it.

use std::sync::Arc;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;
use umbel_actors::ports::Clock;
use umbel_cluster::meta::Source;
use umbel_mqtt::broker::Broker;

use super::{cluster::Cluster, services::Services, tls::TlsListeners};
use crate::{
    certificates::{self, CertificateDesk},
    config::Config,
    identity::{self, AccessControl},
    operator::Operations,
};

/// Certificates that are refused although they are valid.
const REFUSED: &str = "umbel_certificates_revoked";
/// Connections that ended because the certificate was revoked.
const ENDED: &str = "umbel_certificates_revoked_connections_total";

pub(super) fn describe() {
    describe_gauge!(
        REFUSED,
        "Revoked or inactive certificates that have not expired yet"
    );
    describe_counter!(
        ENDED,
        "Connections closed because their certificate was revoked"
    );
    counter!(ENDED).increment(0);
}

/// What the API asks of certificates.
pub(super) fn desk(
    config: &Config,
    cluster: &Cluster,
    services: &Services,
    operations: &Operations,
    clock: &Arc<dyn Clock>,
) -> CertificateDesk {
    CertificateDesk {
        router: services.router.as_ref().clone(),
        revocations: Arc::clone(&cluster.revocations),
        operations: operations.clone(),
        catalog: Arc::clone(&cluster.catalog),
        proofs: identity::proofs(config),
        authorities: config.tls.as_ref().map(|tls| tls.ca.clone()),
        clock: Arc::clone(clock),
    }
}

/// Has it be known when certificates were used, and looks after those that end, as long as the handle is there.
pub(super) fn look_after(
    access: &Arc<AccessControl>,
    desk: CertificateDesk,
) -> AbortOnDropHandle<()> {
    let access = Arc::clone(access);
    AbortOnDropHandle::new(tokio::spawn(async move {
        let noting = certificates::note_all(&desk, &access);
        let tidying = certificates::tidy(&desk, &access);
        let recording = certificates::record_all(&desk, &access);
        let _expiry = desk.router.spawn_certificate_expiry(); tokio::join!(noting, tidying, recording);
    }))
}

/// Follows the list as long as the handle is there.
pub(super) fn follow(
    access: &Arc<AccessControl>,
    cluster: &Cluster,
    broker: &Arc<Broker>,
    listeners: TlsListeners,
) -> AbortOnDropHandle<()> {
    let (access, broker) = (Arc::clone(access), Arc::clone(broker));
    let revocations = Arc::clone(&cluster.revocations);
    let adopted = cluster.freshness.cache(Source::Revocations);
    let mut heard = revocations.watch();
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut bans = 0;
        loop {
            let row = *heard.borrow_and_update();
            let (certificates, devices) =
                revocations.read(|revoked| (revoked.certificates(), revoked.bans()));
            #[expect(clippy::cast_precision_loss, reason = "a count below a million")]
            gauge!(REFUSED).set(certificates as f64);
            if certificates > 0 {
                let (access, broker) = (Arc::clone(&access), Arc::clone(&broker));
                let ended = spawn_blocking(move || {
                    broker.end_revoked(&|principal| access.has_revoked(principal))
                });
                let ended = ended.await.unwrap_or_default();
                counter!(ENDED).increment(ended as u64);
            }
            // What a connection has to be asked for itself is when its certificate was made.
            if std::mem::replace(&mut bans, devices) != devices {
                listeners.judge_again();
            }
            adopted.send_replace(row);
            if heard.changed().await.is_err() {
                return;
            }
        }
    }))
}
