//! Device certificate operations for the API, over the registry, the revocation list and open
//! connections.
//!
//! A revocation is added to the list before the registry row changes. An activation changes the row
//! before the list entry is removed. A crash in between therefore fails closed, and repeating the
//! request completes it.

mod bindings;
mod bootstrap;
mod ca;
mod ca_import;
mod ca_registration;
mod ca_selection;
mod crl;
mod first_use;
pub mod inline_policies;
mod issuance;
mod issuer;
mod key_generator;
mod ownership;
mod parse;
pub mod policies;
pub(crate) mod policy_updates;
mod records;
mod retire;
pub mod revocations;
mod scoped;
mod settings;
mod site_ca;
mod site_sync;
mod usage;

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio::time::{Instant, sleep};
use umbel_actors::{CertificateError, FleetRouter, ports::Clock};
use umbel_cluster::meta::{CatalogStore, MetaError, RevocationError, RevocationStore};
use umbel_core::{
    catalog::Kind,
    certificates::{
        Certificate, CertificateConflict, CertificateId, CertificateOrigin,
        CertificatePrecondition, RevocationUpdate, Status,
    },
    device::{BindingEvent, ClientIdProof, IdClaim, Link, ListenerProofs},
    ids::{ClientId, DeviceId},
    time::Timestamp,
};
use umbel_pki::{certificate_id, load_certificates};
use umbel_storage::ProposeError;

pub(crate) use self::{
    bindings::BIND_ATTEMPTS,
    issuance::UnregisteredCertificate,
    ownership::{key_id, to_der},
};
pub use self::{
    ca::{IssueRequest, SignError, Signers, Vault},
    ca_registration::RegisteringCa,
    ca_selection::CatalogCa,
    issuance::{
        EnrolmentMethod, IssuanceError, PROVISIONING_REQUESTS, PendingCertificate,
        SignedCertificate, SigningOrder, UnattachedCertificate,
    },
    issuer::CertificateIssuer,
    ownership::Ownership,
    parse::parse_certificate_record,
    records::{AgePage, Refused, Registration, StatusChange},
    scoped::ScopedCertificate,
    settings::{CertificateSettings, IssuerSettings, ValiditySettings},
    site_ca::{LINK_CA_PREFIX, RETIRED_CA_PREFIX},
};
use crate::{catalog, cluster::ClusterService};

/// Time to wait for revoked connections to close before the remaining ones are reported.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct CertificateService {
    pub(crate) router: FleetRouter,
    pub(crate) revocations: Arc<RevocationStore>,
    pub(crate) cluster: ClusterService,
    pub(crate) catalog: Arc<CatalogStore>,
    /// The kind of authentication on each listener.
    pub(crate) listener_proofs: ListenerProofs,
    /// The file with the trusted CAs, if any.
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl CertificateService {
    pub(crate) fn new(
        settings: CertificateSettings,
        router: &FleetRouter,
        cluster: &ClusterService,
        catalog: Arc<CatalogStore>,
        revocations: Arc<RevocationStore>,
    ) -> Self {
        Self {
            router: router.clone(),
            revocations,
            cluster: cluster.clone(),
            catalog,
            listener_proofs: settings.listener_proofs,
            ca_file: settings.ca_file,
            clock: Arc::clone(&cluster.0.clock),
        }
    }

    async fn apply_status(
        &self,
        id: CertificateId,
        status: Status,
    ) -> Result<StatusChange, Refused> {
        if self.known_cas().iter().any(|ca| certificate_id(ca) == id) {
            let reason = "this is a CA certificate: the certificates that it signed stay valid until \
                       you remove it from `tls.ca` or from the catalog (`umbel ctl delete \
                       authority NAME`)";
            return Err(Refused::NotFound(reason.to_owned()));
        }

        let existing = self.router.certificate(&id).await?;
        let clients = if status == Status::Active {
            BTreeSet::new()
        } else {
            let device = existing
                .as_ref()
                .and_then(|existing| existing.device.clone());
            self.connected_clients(&[id], device).await
        };

        let certificate = match existing {
            Some(existing) => existing,
            None if status == Status::Active => {
                let is_revoked = self.revocations.read(|revoked| revoked.contains(&id));
                if !is_revoked {
                    return Err(certificate_not_found(id));
                }
                Certificate::from_id(id, status)
            },
            None => placeholder_record(id, &clients),
        };

        let mut stored = self.store_status(certificate.clone(), status).await?;
        if status == Status::Active {
            stored = Box::pin(self.update_bindings(Some(&certificate), stored)).await?;
        }
        let (disconnected, still_connected) = self.wait_for_disconnects(&[id], None, clients).await;
        Ok(StatusChange {
            certificates: vec![stored],
            disconnected,
            still_connected,
        })
    }

    /// Sets a certificate's status in the revocation list and in the registry.
    async fn store_status(
        &self,
        current: Certificate,
        status: Status,
    ) -> Result<Certificate, Refused> {
        let id = current.id;
        let from = current.status;
        if !from.may_become(status) {
            return Err(
                CertificateError::from(CertificateConflict::Status { from, to: status }).into(),
            );
        }

        let expires_at = current.not_after;
        let updated = Certificate { status, ..current };
        if is_refused(&updated) {
            self.update_revocation_list(&[RevocationUpdate::Refuse {
                id,
                until: expires_at,
            }])
            .await?;
        }

        let stored = self
            .router
            .put_certificate(updated, CertificatePrecondition::Any)
            .await?;
        let was_refused =
            from.is_refused() || self.revocations.read(|revoked| revoked.contains(&id));
        if !is_refused(&stored) && was_refused {
            self.update_revocation_list(&[RevocationUpdate::Admit {
                id,
                until: expires_at,
            }])
            .await?;
        }

        for device in stored.devices().filter(|_| status.is_refused()) {
            Box::pin(self.withdraw_key(device, &stored)).await;
        }
        Ok(stored)
    }

    /// Returns a device's unrevoked certificates. If all are revoked, returns those, so that a
    /// retry gets the same response.
    async fn revocable_certificates(&self, device: &DeviceId) -> Result<Vec<Certificate>, Refused> {
        let mut certificates = self.router.certificates_of(device).await?;
        if let Some(id) = self.session_certificate(device).await?
            && !certificates.iter().any(|certificate| certificate.id == id)
        {
            let mut record = self.router.certificate(&id).await?;
            if record.is_none() {
                // Register it first. Only the session knows this certificate, so a retry after a
                // partial failure would not find it.
                let placeholder = placeholder_record(id, &BTreeSet::from([device.clone().into()]));
                let stored = self
                    .router
                    .put_certificate(placeholder.clone(), CertificatePrecondition::Absent)
                    .await;
                record = Some(stored.unwrap_or(placeholder));
            }
            certificates.extend(record);
        }

        if certificates
            .iter()
            .any(|certificate| certificate.status != Status::Revoked)
        {
            certificates.retain(|certificate| certificate.status != Status::Revoked);
        }
        Ok(certificates)
    }

    async fn revoke_all(
        &self,
        device: DeviceId,
        banned_until: Option<Timestamp>,
    ) -> Result<StatusChange, Refused> {
        let revocable = self.revocable_certificates(&device).await?;
        if revocable.is_empty() && banned_until.is_none() {
            let reason = format!(
                "no certificate of {device} is known that could be revoked: use `until` to block all that were issued before now"
            );
            return Err(Refused::NotFound(reason));
        }

        let ids: Vec<_> = revocable.iter().map(|certificate| certificate.id).collect();
        let mut clients = self.connected_clients(&ids, Some(device.clone())).await;
        let mut connected_banned_client = None;

        let to_update = |certificate: &Certificate| RevocationUpdate::Refuse {
            id: certificate.id,
            until: certificate.not_after,
        };
        let mut updates: Vec<_> = revocable.iter().map(to_update).collect();
        let device_id = device.clone();
        let issued_before = RevocationUpdate::issuance_cutoff(self.clock.wall());

        if let Some(banned_until) = banned_until {
            let banned_client = ClientId::from(device.clone());
            if self.is_connected(&banned_client).await {
                clients.insert(banned_client.clone());
                connected_banned_client = Some(banned_client);
            }
            updates.push(RevocationUpdate::RefuseDevice {
                device,
                made_before: issued_before,
                until: banned_until,
            });
        }

        // One commit revokes all of the device's certificates atomically.
        self.update_revocation_list(&updates).await?;
        if banned_until.is_some() {
            self.sync_ban(&device_id).await?;
            let close = |_: &Ownership| Some(BindingEvent::Close);
            Box::pin(self.change_binding(&device_id, None, &close)).await?;
            // Certificates issued after the response must be valid, even from a node whose clock is
            // behind.
            let time_to_cutoff = issued_before.since(self.clock.wall()).min(CLOCK_SKEW_MAX);
            sleep(time_to_cutoff + CLOCK_SKEW_MAX).await;
        }

        let mut certificates = Vec::with_capacity(revocable.len());
        for certificate in revocable {
            certificates.push(self.store_status(certificate, Status::Revoked).await?);
        }
        let (disconnected, still_connected) = self
            .wait_for_disconnects(&ids, connected_banned_client, clients)
            .await;

        // Also revoke renewals that were in flight. The revoked certificates can start no further
        // ones.
        let mut renewals = self.router.certificates_of(&device_id).await?;
        renewals.retain(|certificate| {
            !certificate.status.is_refused() && !ids.contains(&certificate.id)
        });
        for certificate in renewals {
            certificates.push(self.store_status(certificate, Status::Revoked).await?);
        }

        Ok(StatusChange {
            certificates,
            disconnected,
            still_connected,
        })
    }

    /// Returns the clients connected with these certificates. Also checks the device's record,
    /// because an unresponsive node reports no clients.
    async fn connected_clients(
        &self,
        ids: &[CertificateId],
        device: Option<DeviceId>,
    ) -> BTreeSet<ClientId> {
        let mut clients = self.cluster.certificate_clients(ids).await;
        if let Some(client) = device.map(ClientId::from)
            && self.is_connected_with(&client, ids).await
        {
            clients.insert(client);
        }
        clients
    }

    /// Returns whether the client's record shows a connection with one of these certificates.
    async fn is_connected_with(&self, client: &ClientId, ids: &[CertificateId]) -> bool {
        let view = self.router.client(client).await.unwrap_or_default();
        let session = view.and_then(|view| view.record.session.clone());
        session.is_some_and(|session| {
            !matches!(session.link, Link::Down { .. })
                && session
                    .principal
                    .parse()
                    .is_ok_and(|id: CertificateId| ids.contains(&id))
        })
    }

    /// Returns the certificate of a device's session, unless it is shared. A shared certificate is
    /// not revoked because of one device.
    async fn session_certificate(
        &self,
        device: &DeviceId,
    ) -> Result<Option<CertificateId>, Refused> {
        let view = self.router.device(device).await?;
        let session = view.and_then(|view| view.record.session.clone());
        let own_session = session.filter(|session| {
            let proof = self.listener_proofs.get(&session.listener);
            let proof = proof.filter(|_| session.claim == IdClaim::Listener);
            proof.is_none_or(|proof| *proof == ClientIdProof::Own)
                && !session.claim.is_by_policy()
                && !session
                    .listener
                    .contains(umbel_core::device::PROFILE_SEPARATOR)
        });
        Ok(own_session.and_then(|session| session.principal.parse().ok()))
    }

    async fn is_connected(&self, client: &ClientId) -> bool {
        let view = self.router.client(client).await;
        view.is_ok_and(|view| view.is_some_and(|view| view.record.is_connected()))
    }

    async fn update_revocation_list(&self, updates: &[RevocationUpdate]) -> Result<(), Refused> {
        let result = self.revocations.submit(updates).await;
        result.map_err(|error| Refused::List(map_revocation_error(error)))
    }

    /// Waits for the affected clients to disconnect. Returns the disconnected and the remaining
    /// ones.
    async fn wait_for_disconnects(
        &self,
        ids: &[CertificateId],
        client: Option<ClientId>,
        clients: BTreeSet<ClientId>,
    ) -> (Vec<ClientId>, Vec<ClientId>) {
        let deadline = Instant::now() + DISCONNECT_TIMEOUT;
        let mut still_connected = clients.clone();

        while !still_connected.is_empty() && Instant::now() < deadline {
            let mut connected = self.cluster.certificate_clients(ids).await;
            for client in &still_connected {
                if !connected.contains(client) && self.is_connected_with(client, ids).await {
                    connected.insert(client.clone());
                }
            }
            if let Some(client) = &client
                && self.is_connected(client).await
            {
                connected.insert(client.clone());
            }

            still_connected.retain(|client| connected.contains(client));
            if !still_connected.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        }

        let disconnected = clients.difference(&still_connected).cloned().collect();
        (disconnected, still_connected.into_iter().collect())
    }

    /// Returns the CAs from the trust file and the catalog.
    pub fn known_cas(&self) -> Vec<CertificateDer<'static>> {
        let files = self.ca_file.iter();
        let files = files.filter_map(|file| load_certificates(file).ok());
        let mut trusted: Vec<_> = files.flatten().collect();

        self.catalog.read(|catalog| {
            for (_, resource) in catalog.list(Kind::Authority, None) {
                let spec: serde_json::Value =
                    serde_json::from_str(&resource.spec).unwrap_or_default();
                let pem = spec.get("certificate").and_then(serde_json::Value::as_str);
                let der = pem.and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok());
                trusted.extend(der);
            }
        });
        trusted
    }

    fn parse_pem(&self, pem: &str) -> Result<Certificate, Refused> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes());
        let der =
            der.map_err(|_error| Refused::Malformed("it is not a PEM certificate".to_owned()))?;
        let parsed =
            parse_certificate_record(&der, &self.known_cas()).map_err(Refused::Malformed)?;
        Ok(Certificate {
            pem: pem.to_owned(),
            ..parsed
        })
    }
}

/// Returns whether the certificate belongs on the revocation list. This includes a pending
/// certificate that names a device, which would otherwise be accepted like any other from its CA.
fn is_refused(certificate: &Certificate) -> bool {
    let names_device = || DeviceId::parse(&certificate.common_name).is_ok();
    certificate.status.is_refused()
        || certificate.status == Status::PendingActivation && names_device()
}

/// Builds the record of a certificate that is known only from its connections.
fn placeholder_record(id: CertificateId, clients: &BTreeSet<ClientId>) -> Certificate {
    let mut devices = clients.iter().filter_map(ClientId::as_device);
    // A shared certificate belongs to no device.
    let device = match (devices.next(), devices.next()) {
        (Some(single_device), None) => Some(single_device),
        _ => None,
    };
    Certificate {
        device,
        origin: CertificateOrigin::Seen,
        ..Certificate::from_id(id, Status::Active)
    }
}

fn certificate_not_found(id: CertificateId) -> Refused {
    Refused::NotFound(format!("there is no record of the certificate {id}"))
}

fn map_revocation_error(error: RevocationError) -> catalog::Refused {
    match error {
        RevocationError::Meta(MetaError::NoQuorum | MetaError::Rejected(_)) => {
            catalog::Refused::NoQuorum
        },
        RevocationError::Meta(MetaError::Unknown) => catalog::Refused::Unknown,
        // Errors from other nodes arrive as text.
        RevocationError::Meta(MetaError::Failed(reason))
            if reason == ProposeError::StorageFull.to_string() =>
        {
            catalog::Refused::StorageFull
        },
        RevocationError::Full => catalog::Refused::Busy("the certificate revocation list is full"),
        RevocationError::Meta(MetaError::Failed(reason)) => {
            tracing::warn!(why = %reason, "cannot commit a change to the certificate revocation list");
            catalog::Refused::Internal(reason)
        },
    }
}
