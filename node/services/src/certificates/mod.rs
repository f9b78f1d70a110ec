//! Certificates of devices, as the API asks for them: what owners know, the list of who is refused, and who is connected.
//!
//! Whoever is refused is on the list before a row says so, and whoever is let in has a row before the list forgets them: if this
//! node dies between the two, nobody comes in who should not, and the same request again brings it to its end.

mod bootstrap;
mod ca;
mod ca_import;
mod ca_registration;
mod ca_selection;
mod crl;
mod first_use;
mod issuance;
mod issuer;
mod key_generator;
mod parse;
pub mod policies;
pub(crate) mod policy_updates;
mod records;
mod retire;
pub mod revocations;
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
    certificates::{Certificate, CertificateId, Conflict, Expect, Order, Status},
    device::{Link, Proof, Proofs},
    ids::{ClientId, DeviceId},
    time::Timestamp,
};
use umbel_pki::{certificate_id, load_certificates};
use umbel_storage::Refusal;

pub use self::{
    ca::{SignError, Signers, Vault, Wish},
    ca_registration::Registrar,
    ca_selection::Known,
    issuance::{Door, Fresh, Made, REQUESTS, SignedCertificate, SigningOrder, Unsigned, Waiting},
    issuer::CertificateIssuer,
    parse::read,
    records::{Changed, Refused},
    settings::{CertificateSettings, IssuerSettings},
    site_ca::{OF_LINK, OF_RETIRED},
};
use crate::{catalog, cluster::ClusterService};

/// How long connections may take to end before those that are left are told.
const ENDED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// As far as the clocks of nodes may differ.
const CLOCKS_APART: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Clone)]
pub struct CertificateService {
    pub(crate) router: FleetRouter,
    pub(crate) revocations: Arc<RevocationStore>,
    pub(crate) cluster: ClusterService,
    pub(crate) catalog: Arc<CatalogStore>,
    /// What listeners have their clients prove.
    pub(crate) proofs: Proofs,
    /// The authorities that are trusted, if any are.
    pub(crate) authorities: Option<PathBuf>,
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
            proofs: settings.proofs,
            authorities: settings.ca_file,
            clock: Arc::clone(&cluster.0.clock),
        }
    }

    async fn set(&self, id: CertificateId, status: Status) -> Result<Changed, Refused> {
        if self
            .authorities()
            .iter()
            .any(|one| certificate_id(one) == id)
        {
            let why = "this is a CA certificate: the certificates that it signed stay valid until \
                       you remove it from `tls.ca` or from the catalog (`umbel ctl delete \
                       authority NAME`)";
            return Err(Refused::Nothing(why.to_owned()));
        }
        let known = self.router.certificate(&id).await?;
        let bearers = if status == Status::Active {
            BTreeSet::new()
        } else {
            let device = known.as_ref().and_then(|known| known.device.clone());
            self.bearers(&[id], device).await
        };
        let certificate = match known {
            Some(known) => known,
            None if status == Status::Active => {
                let refused = self.revocations.read(|revoked| revoked.has(&id));
                if !refused {
                    return Err(unknown(id));
                }
                Certificate::unseen(id, status)
            },
            None => unseen(id, &bearers),
        };
        let wanted = self.say(certificate, status).await?;
        let (disconnected, remaining) = self.ended(&[id], None, bearers).await;
        Ok(Changed {
            certificates: vec![wanted],
            disconnected,
            remaining,
        })
    }

    /// Says what a certificate is worth, to all nodes and in its row.
    async fn say(&self, known: Certificate, status: Status) -> Result<Certificate, Refused> {
        let (id, from) = (known.id, known.status);
        if !from.may_become(status) {
            return Err(CertificateError::from(Conflict::Status { from, to: status }).into());
        }
        let until = known.not_after;
        let wanted = Certificate { status, ..known };
        if is_refused(&wanted) {
            self.order(&[Order::Refuse { id, until }]).await?;
        }
        let kept = self
            .router
            .put_certificate(wanted, Expect::Anything)
            .await?;
        let was_refused = from.is_refused() || self.revocations.read(|revoked| revoked.has(&id));
        if !is_refused(&kept) && was_refused {
            self.order(&[Order::Admit { id, until }]).await?;
        }
        Ok(kept)
    }

    /// The certificates of a device that are not revoked yet. If all are, those: who asks again gets the same answer.
    async fn revocable(&self, device: &DeviceId) -> Result<Vec<Certificate>, Refused> {
        let mut known = self.router.certificates_of(device).await?;
        if let Some(id) = self.shown(device).await?
            && !known.iter().any(|one| one.id == id)
        {
            let mut found = self.router.certificate(&id).await?;
            if found.is_none() {
                // Only its session knows of it, and ends: a try that fails half-way would leave nothing for the next to find.
                let seen = unseen(id, &BTreeSet::from([device.clone().into()]));
                let kept = self
                    .router
                    .put_certificate(seen.clone(), Expect::Nothing)
                    .await;
                found = Some(kept.unwrap_or(seen));
            }
            known.extend(found);
        }
        if known.iter().any(|one| one.status != Status::Revoked) {
            known.retain(|one| one.status != Status::Revoked);
        }
        Ok(known)
    }

    async fn revoke_all(
        &self,
        device: DeviceId,
        until: Option<Timestamp>,
    ) -> Result<Changed, Refused> {
        let known = self.revocable(&device).await?;
        if known.is_empty() && until.is_none() {
            let why = format!(
                "no certificate of {device} is known that could be revoked: use `until` to block all that were issued before now"
            );
            return Err(Refused::Nothing(why));
        }
        let ids: Vec<_> = known.iter().map(|one| one.id).collect();
        let (mut bearers, mut client) = (self.bearers(&ids, Some(device.clone())).await, None);
        let refuse = |one: &Certificate| Order::Refuse {
            id: one.id,
            until: one.not_after,
        };
        let mut orders: Vec<_> = known.iter().map(refuse).collect();
        let of = device.clone();
        let made_before = Order::all_made_until(self.clock.wall());
        if let Some(until) = until {
            let refused = ClientId::from(device.clone());
            if self.is_connected(&refused).await {
                bearers.insert(refused.clone());
                client = Some(refused);
            }
            orders.push(Order::RefuseDevice {
                device,
                made_before,
                until,
            });
        }
        // All at once: everything it has ends in the same moment.
        self.order(&orders).await?;
        if until.is_some() {
            self.share_ban(&of).await?;
            // What the device gets after the answer has to be good, also from a node whose clock is behind.
            let rest = made_before.since(self.clock.wall()).min(CLOCKS_APART);
            sleep(rest + CLOCKS_APART).await;
        }
        let mut certificates = Vec::with_capacity(known.len());
        for one in known {
            certificates.push(self.say(one, Status::Revoked).await?);
        }
        let (disconnected, remaining) = self.ended(&ids, client, bearers).await;
        // A renewal that was under way was let in before: by now nobody is with any of these.
        let mut late = self.router.certificates_of(&of).await?;
        late.retain(|one| !one.status.is_refused() && !ids.contains(&one.id));
        for one in late {
            certificates.push(self.say(one, Status::Revoked).await?);
        }
        Ok(Changed {
            certificates,
            disconnected,
            remaining,
        })
    }

    /// Who is connected with these certificates. A node that does not answer is asked for nobody, so the record of the device
    /// that they belong to counts as well.
    async fn bearers(&self, ids: &[CertificateId], device: Option<DeviceId>) -> BTreeSet<ClientId> {
        let mut bearers = self.cluster.bearers(ids).await;
        if let Some(client) = device.map(ClientId::from)
            && self.came_with(&client, ids).await
        {
            bearers.insert(client);
        }
        bearers
    }

    /// Whether the record of a client says that it is connected with one of these.
    async fn came_with(&self, client: &ClientId, ids: &[CertificateId]) -> bool {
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

    /// The certificate with which a device opened its session, if that is its own. One that many share is not revoked because of
    /// one of them.
    async fn shown(&self, device: &DeviceId) -> Result<Option<CertificateId>, Refused> {
        let view = self.router.device(device).await?;
        let session = view.and_then(|view| view.record.session.clone());
        let own = session.filter(|session| {
            let proof = self.proofs.get(&session.listener);
            proof.is_none_or(|proof| *proof == Proof::Own)
                && !session.listener.contains(umbel_core::device::SHARED_MARK)
        });
        Ok(own.and_then(|session| session.principal.parse().ok()))
    }

    async fn is_connected(&self, client: &ClientId) -> bool {
        let view = self.router.client(client).await;
        view.is_ok_and(|view| view.is_some_and(|view| view.record.is_connected()))
    }

    async fn order(&self, orders: &[Order]) -> Result<(), Refused> {
        let ordered = self.revocations.order(orders).await;
        ordered.map_err(|error| Refused::List(refused(error)))
    }

    /// Waits until those who were connected with some certificates, or as some client, are not any more; who went, and who stayed.
    async fn ended(
        &self,
        ids: &[CertificateId],
        client: Option<ClientId>,
        bearers: BTreeSet<ClientId>,
    ) -> (Vec<ClientId>, Vec<ClientId>) {
        let until = Instant::now() + ENDED_WITHIN;
        let mut left = bearers.clone();
        while !left.is_empty() && Instant::now() < until {
            let mut connected = self.cluster.bearers(ids).await;
            for client in &left {
                if !connected.contains(client) && self.came_with(client, ids).await {
                    connected.insert(client.clone());
                }
            }
            if let Some(client) = &client
                && self.is_connected(client).await
            {
                connected.insert(client.clone());
            }
            left.retain(|client| connected.contains(client));
            if !left.is_empty() {
                sleep(LOOK_EVERY).await;
            }
        }
        let gone = bearers.difference(&left).cloned().collect();
        (gone, left.into_iter().collect())
    }

    /// The authorities that are trusted, or stand in the catalog.
    pub fn authorities(&self) -> Vec<CertificateDer<'static>> {
        let files = self.authorities.iter();
        let files = files.filter_map(|file| load_certificates(file).ok());
        let mut trusted: Vec<_> = files.flatten().collect();
        self.catalog.read(|catalog| {
            for (_, authority) in catalog.list(Kind::Authority, None) {
                let spec: serde_json::Value =
                    serde_json::from_str(&authority.spec).unwrap_or_default();
                let pem = spec.get("certificate").and_then(serde_json::Value::as_str);
                let der = pem.and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok());
                trusted.extend(der);
            }
        });
        trusted
    }

    fn seen(&self, pem: &str) -> Result<Certificate, Refused> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes());
        let der =
            der.map_err(|_foreign| Refused::Malformed("it is not a PEM certificate".to_owned()))?;
        let read = read(&der, &self.authorities()).map_err(Refused::Malformed)?;
        Ok(Certificate {
            pem: pem.to_owned(),
            ..read
        })
    }
}

/// Whether every node has to know that a certificate is refused: one that waits to be activated names a device, too, and would
/// let it in like any other of its authority.
fn is_refused(certificate: &Certificate) -> bool {
    let names_device = || DeviceId::parse(&certificate.common_name).is_ok();
    certificate.status.is_refused()
        || certificate.status == Status::PendingActivation && names_device()
}

/// A certificate of which only is known who came with it.
fn unseen(id: CertificateId, bearers: &BTreeSet<ClientId>) -> Certificate {
    let mut devices = bearers.iter().filter_map(ClientId::as_device);
    // One that many share is no device's.
    let device = match (devices.next(), devices.next()) {
        (Some(only), None) => Some(only),
        _ => None,
    };
    Certificate {
        device,
        origin: "seen".to_owned(),
        ..Certificate::unseen(id, Status::Active)
    }
}

fn unknown(id: CertificateId) -> Refused {
    Refused::Nothing(format!("there is no record of the certificate {id}"))
}

fn refused(error: RevocationError) -> catalog::Refused {
    match error {
        RevocationError::Meta(MetaError::NoQuorum | MetaError::Rejected(_)) => {
            catalog::Refused::NoQuorum
        },
        RevocationError::Meta(MetaError::Unknown) => catalog::Refused::Unknown,
        // Nodes tell each other in words why they could not.
        RevocationError::Meta(MetaError::Failed(why))
            if why == Refusal::StorageFull.to_string() =>
        {
            catalog::Refused::StorageFull
        },
        RevocationError::Full => catalog::Refused::Busy("the certificate revocation list is full"),
        RevocationError::TooOld(_) => catalog::Refused::Busy(
            "a node of the cluster runs a release that cannot revoke certificates: update it first",
        ),
        RevocationError::Meta(MetaError::Failed(why)) => {
            tracing::warn!(%why, "cannot commit a change to the certificate revocation list");
            catalog::Refused::Internal(why)
        },
    }
}
