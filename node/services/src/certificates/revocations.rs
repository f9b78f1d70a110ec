//! Ends the connections of clients whose certificate is revoked, as soon as this node hears of it.

use std::sync::Arc;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;
use umbel_cluster::meta::{Freshness, RevocationStore, Source};
use umbel_mqtt::broker::Broker;

use super::{CertificateService, first_use, usage};
use crate::identity::AccessControl;

/// Certificates that are refused although they are valid.
const REFUSED: &str = "umbel_certificates_revoked";
/// Connections that ended because the certificate was revoked.
const ENDED: &str = "umbel_certificates_revoked_connections_total";

pub fn describe() {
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

/// Has it be known when certificates were used, and looks after those that end, as long as the handle is there.
pub fn look_after(access: &Arc<AccessControl>, desk: CertificateService) -> AbortOnDropHandle<()> {
    let access = Arc::clone(access);
    AbortOnDropHandle::new(tokio::spawn(async move {
        let noting = usage::note_all(&desk, &access);
        let tidying = usage::tidy(&desk, &access);
        let recording = first_use::record_all(&desk, &access);
        tokio::join!(
            noting,
            tidying,
            recording,
            desk.router.look_after_certificates()
        );
    }))
}

/// Follows the list as long as the handle is there.
pub fn follow(
    access: &Arc<AccessControl>,
    revocations: &Arc<RevocationStore>,
    freshness: &Freshness,
    broker: &Arc<Broker>,
    reauthorize: Box<dyn Fn() + Send + Sync>,
) -> AbortOnDropHandle<()> {
    let (access, broker) = (Arc::clone(access), Arc::clone(broker));
    let revocations = Arc::clone(revocations);
    let adopted = freshness.cache(Source::Revocations);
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
                reauthorize();
            }
            adopted.send_replace(row);
            if heard.changed().await.is_err() {
                return;
            }
        }
    }))
}
