//! Where the doors of the API get certificates for devices.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio::{sync::Mutex, task::spawn_blocking};
use umbel_actors::{CertificateError, FleetRouter, ports::BoxFuture};
use umbel_core::{
    certificates::{self, BY_CLAIM, CertificateId, Expect, Status},
    device::Admission,
    ids::{DeviceId, Name},
};
use umbel_pki::{
    Bearer, NewKey, Period, SignerError, SigningRequest, certificate_id, load_certificates,
    public_key_pem,
};

use super::{
    ca::{Issued, SignError, Signers, Wish},
    ca_selection::Known,
    issuance::{
        Claim, Door, Fresh, Keys, Made, SignedCertificate, SigningOrder, Unsigned, Waiting,
    },
    key_generator::KeyMaker,
    parse::read,
    settings::IssuerSettings,
};
use crate::{identity::AccessControl, provisioning::Hooks};

/// How long a certificate is good that its device renews by itself.
const LIFE: Duration = Duration::from_hours(24 * 365);
/// How long one is that somebody gets to bring a device in by hand (AWS: the same).
const CLAIM_LIFE: Duration = Duration::from_mins(5);

/// Issues device certificates for all provisioning methods.
pub struct CertificateIssuer {
    pub signers: Arc<Signers>,
    /// Keeps what is known of certificates.
    pub(crate) router: FleetRouter,
    /// Knows which certificates are revoked.
    pub(crate) access: Arc<AccessControl>,
    /// Who is asked before a device gets its identity.
    pub(crate) hooks: Hooks,
    admission: Admission,
    /// The listener that devices are told of, and its port once that is bound.
    mqtt: Option<(String, OnceLock<u16>)>,
    api_port: OnceLock<u16>,
    /// `tls.certificate`. An automatic renewal keeps its names and its issuer.
    server_certificate: Option<PathBuf>,
    /// Common names of certificates that many devices share.
    shared: Vec<String>,
    /// Makes keys for devices that have none.
    pub(crate) keys: KeyMaker,
    /// Whoever makes a revocation list.
    pub(super) lists: Mutex<()>,
    fresh: Fresh,
}

impl CertificateIssuer {
    /// For the doors of this node.
    pub fn new(
        settings: IssuerSettings,
        signers: &Arc<Signers>,
        router: &FleetRouter,
        access: &Arc<AccessControl>,
    ) -> Self {
        Self {
            signers: Arc::clone(signers),
            router: router.clone(),
            access: Arc::clone(access),
            hooks: Hooks::new(&settings.hooks),
            admission: settings.admission,
            mqtt: settings.mqtt_listener.map(|(name, port)| {
                let port = match port {
                    0 => OnceLock::new(),
                    port => port.into(),
                };
                (name, port)
            }),
            api_port: OnceLock::new(),
            server_certificate: settings.server_certificate,
            shared: settings.shared_names,
            keys: KeyMaker::default(),
            lists: Mutex::default(),
            fresh: Fresh::default(),
        }
    }

    /// The listeners are bound: now a port that was configured as 0 is known.
    pub fn listening(&self, listeners: &BTreeMap<String, SocketAddr>, api: Option<SocketAddr>) {
        if let Some(api) = api {
            self.api_port.get_or_init(|| api.port());
        }
        if let Some((name, port)) = &self.mqtt
            && let Some(bound) = listeners.get(name)
        {
            port.get_or_init(|| bound.port());
        }
    }

    async fn signed(&self, order: &SigningOrder) -> Result<SignedCertificate, Unsigned> {
        if let Some(name) = &order.authority {
            let all = self.signers.authorities();
            let is_there = |one: &Known| one.name == *name && !one.authority.is_bootstrap;
            if !all.iter().any(is_there) {
                return Err(Unsigned::Unknown(name.clone()));
            }
        }
        let issued = self.signers.sign(&Wish {
            device: Some(&order.device),
            request: Some(&order.request),
            authority: order.authority.as_ref(),
            site: order.site.as_deref(),
            life: LIFE,
        })?;
        let period = Period::of(&issued.certificate.der);
        let period = period.map_err(|error| Unsigned::Failed(error.to_string()))?;
        self.keep(&issued, order).await?;
        tracing::info!(device = %order.device, authority = %issued.authority, "issued a device certificate");
        Ok(SignedCertificate {
            der: issued.certificate.der,
            pem: issued.certificate.pem,
            ends_at: period.end(),
        })
    }

    /// A certificate for a device that gets its name later, with a key if it has none. Until then it is worth nothing.
    pub(crate) async fn unnamed(
        &self,
        request: Option<&SigningRequest>,
    ) -> Result<(CertificateId, Issued), Unsigned> {
        let (kept, issued) = self
            .nobodys(request, Status::PendingActivation, BY_CLAIM)
            .await?;
        Ok((kept.id, issued))
    }

    /// Has a certificate that waits for its device speak for it.
    async fn name(
        &self,
        device: &DeviceId,
        waiting: &Waiting,
    ) -> Result<SignedCertificate, Unsigned> {
        let known = &waiting.certificate;
        let der = CertificateDer::from_pem_slice(known.pem.as_bytes());
        let der = der.map_err(|error| Unsigned::Failed(error.to_string()))?;
        let wanted = certificates::Certificate {
            device: Some(device.clone()),
            status: waiting.status,
            policies: waiting.policies.clone(),
            ..known.clone()
        };
        let kept = self.put(wanted, Expect::Revision(known.revision)).await?;
        tracing::info!(%device, certificate = %kept.id, "assigned a certificate to a device");
        Ok(SignedCertificate {
            der,
            pem: kept.pem,
            ends_at: kept.not_after,
        })
    }

    /// Has the cluster know a certificate before its device does, so that it can be found and revoked.
    async fn keep(&self, issued: &Issued, order: &SigningOrder) -> Result<(), Unsigned> {
        if !self.router.has_certificates() {
            return Ok(());
        }
        let replaced = match &order.replaces {
            Some(shown) if !self.is_shared(shown) => Some(self.known(shown, order).await?),
            Some(_) | None => None,
        };
        let signer = std::slice::from_ref(&issued.issuer);
        let row = read(&issued.certificate.der, signer).map_err(Unsigned::Failed)?;
        let row = certificates::Certificate {
            device: Some(order.device.clone()),
            origin: order.door.to_owned(),
            replaces: replaced.as_ref().map(|replaced| replaced.id),
            // What it may do it may go on doing.
            policies: replaced.map_or_else(Vec::new, |replaced| replaced.policies),
            ..row
        };
        self.put(row, Expect::Anything).await.map(drop)
    }

    /// What is known of the certificate that a device is connected with while it gets the next one over MQTT; nothing if others
    /// need it, too. It goes on record, by its id, if nobody spoke of it before: it will be over.
    pub async fn renewed(
        &self,
        id: CertificateId,
        device: &DeviceId,
    ) -> Result<Option<certificates::Certificate>, Unsigned> {
        if self.shared.iter().any(|name| name == device.as_str()) {
            return Ok(None);
        }
        if let Some(known) = self.router.certificate(&id).await? {
            return Ok(Some(known));
        }
        let row = certificates::Certificate {
            device: Some(device.clone()),
            origin: "seen".to_owned(),
            ..certificates::Certificate::unseen(id, Status::Active)
        };
        self.put(row, Expect::Nothing).await.map(Some)
    }

    /// Whether many devices have a certificate: the others need it when one of them has renewed it.
    fn is_shared(&self, certificate: &CertificateDer<'_>) -> bool {
        let bearer = Bearer::of(certificate);
        bearer.is_ok_and(|bearer| self.shared.contains(&bearer.common_name))
    }

    /// The certificate that a device got for the same key when it enrolled.
    async fn signed_before(
        &self,
        device: &DeviceId,
        request: &SigningRequest,
    ) -> Result<Option<CertificateDer<'static>>, Unsigned> {
        let known = self.router.certificates_of(device).await?;
        let now = self.signers.now();
        let same = known
            .iter()
            .filter(|known| known.status == Status::Active && known.not_after > now)
            .filter_map(|known| {
                let certificate = CertificateDer::from_pem_slice(known.pem.as_bytes()).ok()?;
                let is_same = request.is_for_key_of(&certificate);
                is_same.then_some((known.made_at, certificate))
            });
        // All that were lost since follow the first one, and are over with it.
        let first = same.min_by_key(|(made_at, _)| *made_at);
        Ok(first.map(|(_, certificate)| certificate))
    }

    /// What is known of the certificate that a device renews. It goes on record if nobody spoke of it before: it will be over.
    async fn known(
        &self,
        shown: &CertificateDer<'_>,
        order: &SigningOrder,
    ) -> Result<certificates::Certificate, Unsigned> {
        if let Some(known) = self.router.certificate(&certificate_id(shown)).await? {
            return Ok(known);
        }
        let authorities = self.signers.trusted.of_devices();
        let row = read(shown, &authorities).map_err(Unsigned::Failed)?;
        let row = certificates::Certificate {
            device: Some(order.device.clone()),
            origin: "seen".to_owned(),
            ..row
        };
        self.put(row, Expect::Anything).await
    }

    async fn put(
        &self,
        row: certificates::Certificate,
        expect: Expect,
    ) -> Result<certificates::Certificate, Unsigned> {
        let kept = self.router.put_certificate(row, expect).await;
        kept.map_err(|error| match error {
            CertificateError::Refused(refused) => refused.into(),
            CertificateError::Conflict(why) => Unsigned::Failed(why.to_string()),
        })
    }

    /// A certificate that is on record and says of nobody that it is his, with a key if there is no request.
    async fn nobodys(
        &self,
        request: Option<&SigningRequest>,
        status: Status,
        door: &str,
    ) -> Result<(certificates::Certificate, Issued), Unsigned> {
        if !self.router.has_certificates() {
            // Nobody could say whose it is.
            let why =
                "a node of the cluster runs a release without certificate records: update it first";
            return Err(Unsigned::Nobody(why.to_owned()));
        }
        let key = match request {
            Some(_) => None,
            None => Some(self.keys.make(self.signers.device_keys(None)).await?),
        };
        let request_of_key = key.as_ref().map(NewKey::request).transpose();
        let request_of_key = request_of_key.map_err(SignError::from)?;
        let mut issued = self.signers.sign(&Wish {
            device: None,
            request: request.or(request_of_key.as_ref()),
            authority: None,
            site: None,
            life: LIFE,
        })?;
        issued.key = key.as_ref().map(NewKey::pem);
        let signer = std::slice::from_ref(&issued.issuer);
        let row = read(&issued.certificate.der, signer).map_err(Unsigned::Failed)?;
        let row = certificates::Certificate {
            status,
            origin: door.to_owned(),
            ..row
        };
        let kept = self.put(row, Expect::Nothing).await?;
        Ok((kept, issued))
    }

    async fn made(
        &self,
        request: Option<&SigningRequest>,
        status: Status,
        door: &str,
    ) -> Result<Made, Unsigned> {
        let (certificate, issued) = self.nobodys(request, status, door).await?;
        tracing::info!(certificate = %certificate.id, authority = %issued.authority, "issued a certificate that is not assigned to a device yet");
        let public = public_key_pem(&issued.certificate.der);
        Ok(Made {
            certificate,
            keys: issued.key.map(|private| Keys { public, private }),
        })
    }

    /// Whether a certificate is there for enrolment and good now. The chain, leaf first, was verified when its TLS session
    /// began.
    pub fn judge_bootstrap(&self, chain: &[CertificateDer<'static>]) -> Result<(), String> {
        self.check_claim(chain, None)
    }

    /// By which door a chain that no handshake has verified would lead to a template, or why by none.
    pub fn try_proof(&self, chain: &[CertificateDer<'_>], template: &Name) -> Result<Door, String> {
        self.door(chain, template)
    }

    /// Makes a certificate with which somebody may ask for identities by one template for a few minutes. It is on no list.
    pub fn claim(&self, template: &Name) -> Result<Claim, Unsigned> {
        let (certificate, private) = self.signers.claim(template, CLAIM_LIFE)?;
        Ok(Claim {
            keys: Keys {
                public: public_key_pem(&certificate.der),
                private,
            },
            id: certificate_id(&certificate.der),
            pem: certificate.pem,
            ends_at: self.signers.now() + CLAIM_LIFE,
        })
    }

    /// Whether there is somebody of this name who is asked before a device gets its identity.
    pub fn has_hook(&self, name: &str) -> bool {
        self.hooks.has(name)
    }

    /// Which devices are admitted.
    pub fn admission(&self) -> Admission {
        self.admission
    }

    /// Whom devices are to trust: who signed the certificates of servers and of devices.
    pub fn authorities(&self) -> Vec<CertificateDer<'static>> {
        self.signers.for_devices()
    }

    /// Where devices speak MQTT with their certificate.
    pub fn mqtt_port(&self) -> Option<u16> {
        self.mqtt.as_ref()?.1.get().copied()
    }

    /// The port of the HTTPS API.
    pub fn api_port(&self) -> Option<u16> {
        self.api_port.get().copied()
    }

    /// The certificate chain of that listener, leaf first.
    pub fn server_chain(&self) -> BoxFuture<'_, Result<Vec<CertificateDer<'static>>, Unsigned>> {
        Box::pin(async move {
            let Some(file) = self.server_certificate.clone() else {
                return Ok(Vec::new());
            };
            let chain = spawn_blocking(move || load_certificates(&file)).await;
            let chain = chain.map_err(|panic| Unsigned::Failed(panic.to_string()))?;
            chain.map_err(|error| Unsigned::Failed(error.to_string()))
        })
    }

    /// Generates a key of the type that the site's CA specifies.
    pub fn new_key(&self, site: Option<&str>) -> BoxFuture<'_, Result<NewKey, Unsigned>> {
        Box::pin(self.keys.make(self.signers.device_keys(site)))
    }

    /// Who of an authority's devices is refused, as a revocation list (RFC 5280, DER).
    pub fn revocation_list<'a>(
        &'a self,
        authority: &'a Name,
    ) -> BoxFuture<'a, Result<Vec<u8>, Unsigned>> {
        Box::pin(self.refused(authority))
    }

    /// What whoever brings an authority has it sign, to show that they have its key: the same on all nodes.
    pub fn registration_code(&self) -> BoxFuture<'_, Result<String, Unsigned>> {
        Box::pin(async move {
            let code = self.signers.registration_code().await;
            code.map_err(|refused| Unsigned::Failed(refused.to_string()))
        })
    }

    /// Whether a listener or a profile accepts this common name for many devices.
    pub(crate) fn is_shared_name(&self, common_name: &str) -> bool {
        self.shared.iter().any(|name| name == common_name)
            || self
                .router
                .local()
                .profiles()
                .sharing(common_name)
                .is_some()
    }

    /// A secret that all nodes share, to encrypt pagination cursors; `None` while the cluster cannot create one.
    pub fn cursor_key(&self) -> BoxFuture<'_, Option<[u8; 32]>> {
        Box::pin(self.signers.cursor_key())
    }

    /// Devices of this node that have just enrolled.
    pub(crate) fn fresh(&self) -> &Fresh {
        &self.fresh
    }

    /// The certificate that a device has for the key of this request, if it is good.
    pub(crate) fn given<'a>(
        &'a self,
        device: &'a DeviceId,
        request: &'a SigningRequest,
    ) -> BoxFuture<'a, Result<Option<CertificateDer<'static>>, Unsigned>> {
        Box::pin(self.signed_before(device, request))
    }

    /// Has a certificate that its device has already speak for the device from now on.
    pub(crate) fn hand_out<'a>(
        &'a self,
        device: &'a DeviceId,
        waiting: &'a Waiting,
    ) -> BoxFuture<'a, Result<SignedCertificate, Unsigned>> {
        Box::pin(self.name(device, waiting))
    }

    /// Signs a certificate.
    pub fn sign(&self, order: SigningOrder) -> BoxFuture<'_, Result<SignedCertificate, Unsigned>> {
        Box::pin(async move { self.signed(&order).await })
    }

    /// Makes a certificate that is nobody's yet, for the key of a request or one that is made for it.
    pub fn make(
        &self,
        request: Option<SigningRequest>,
        status: Status,
        door: &'static str,
    ) -> BoxFuture<'_, Result<Made, Unsigned>> {
        Box::pin(async move { self.made(request.as_ref(), status, door).await })
    }
}

impl From<SignError> for Unsigned {
    fn from(error: SignError) -> Self {
        let told = error.to_string();
        match error {
            SignError::Nobody(_)
            | SignError::Cannot(_)
            | SignError::NoBootstrap
            | SignError::Sealed(_)
            | SignError::Signer(SignerError::Ended(_)) => Self::Nobody(told),
            SignError::Signer(_) => Self::Failed(told),
        }
    }
}
