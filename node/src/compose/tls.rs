//! TLS of the listeners, and its reload: other certificates without closing a connection.
//!
//! All listeners change, or none: what cannot be used is found out before the first one is touched.

use std::sync::Arc;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use parking_lot::Mutex;
use rustls::{RootCertStore, pki_types::CertificateDer};
use umbel_http::server::{self, TlsSwitch};
use umbel_mqtt::transport::tls::{ClientCertificates, Inside, TlsHandle, server_config};
use umbel_pki::ServerTls;
use umbel_services::{certificates::Known, identity::Authorities};

use super::error::StartError;
use crate::{
    config::{Config, Identity},
    renewal,
};

/// Times the certificates were read again, by `outcome`: done, failed.
const RELOADS: &str = "umbel_tls_reloads_total";
/// 1 while the last attempt to read them again has failed, and the ones before are offered.
const RELOAD_FAILED: &str = "umbel_tls_reload_failed";

pub(super) fn describe() {
    describe_counter!(
        RELOADS,
        "Reloads of the listeners' certificates, by outcome (done, failed)"
    );
    describe_gauge!(
        RELOAD_FAILED,
        "1 while the listeners use the previous certificates because the certificate files cannot be loaded"
    );
    // Somebody who watches them wants to see the first one rise from 0.
    for outcome in ["done", "failed"] {
        counter!(RELOADS, "outcome" => outcome).increment(0);
    }
    gauge!(RELOAD_FAILED).set(0.0);
}

/// Every listener with TLS, and the authorities that sign their clients: those of `tls.ca`, and those of the catalog. Cheap
/// to clone.
#[derive(Clone)]
pub(crate) struct TlsListeners {
    listeners: Vec<TlsListener>,
    authorities: Authorities,
    offer: Arc<Mutex<Offer>>,
    /// Has open connections judged by the authorities that were read last.
    judge_again: Option<Arc<dyn Fn() + Send + Sync>>,
}

/// What was offered last.
struct Offer {
    config: Config,
    ca: Vec<CertificateDer<'static>>,
    named: Named,
}

/// The authorities that people named in the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Named {
    /// They sign devices.
    devices: Vec<CertificateDer<'static>>,
    /// They sign what opens nothing but enrolment.
    bootstrap: Vec<CertificateDer<'static>>,
}

impl Named {
    pub(super) fn of(authorities: &[Known]) -> Self {
        let mut named = Self::default();
        for known in authorities {
            if known.authority.signs_only {
                continue;
            }
            let list = if known.authority.is_bootstrap {
                &mut named.bootstrap
            } else {
                &mut named.devices
            };
            list.push(known.certificate.clone());
        }
        named
    }
}

#[derive(Clone)]
enum TlsListener {
    Mqtt {
        handle: TlsHandle,
        identity: Identity,
        inside: Inside,
    },
    Aws(TlsSwitch),
    Api(TlsSwitch),
    Camera {
        switch: TlsSwitch,
        is_tls12_only: bool,
    },
}

impl TlsListeners {
    /// No listener yet. Clients are judged by `authorities`, which follow the files and the catalog from now on.
    pub(super) fn new(
        config: &Config,
        authorities: Authorities,
        named: Named,
    ) -> Result<Self, StartError> {
        let offer = Offer {
            config: config.clone(),
            ca: ca(config)?,
            named,
        };
        offer.trust(&authorities)?;
        Ok(Self {
            listeners: Vec::new(),
            authorities,
            offer: Arc::new(Mutex::new(offer)),
            judge_again: None,
        })
    }

    /// This is called when other authorities may be trusted than before.
    pub(super) fn judge_again_by(&mut self, judge: impl Fn() + Send + Sync + 'static) {
        self.judge_again = Some(Arc::new(judge));
    }

    /// Has open connections judged by the rules of now.
    pub(super) fn judge_again(&self) {
        if let Some(judge_again) = &self.judge_again {
            judge_again();
        }
    }

    /// What a TLS listener offers; it is replaced with the others from now on.
    pub(super) fn mqtt(
        &mut self,
        identity: Identity,
        inside: Inside,
    ) -> Result<TlsHandle, StartError> {
        let handle = TlsHandle::new(self.offer.lock().mqtt(identity, inside)?);
        self.listeners.push(TlsListener::Mqtt {
            handle: handle.clone(),
            identity,
            inside,
        });
        Ok(handle)
    }

    /// What the AWS data plane offers; it is replaced with the others from now on.
    pub(super) fn aws(&mut self) -> Result<TlsSwitch, StartError> {
        let switch = TlsSwitch::new(self.offer.lock().aws()?);
        self.listeners.push(TlsListener::Aws(switch.clone()));
        Ok(switch)
    }

    /// What our API offers to everybody; it is replaced with the others from now on.
    pub(super) fn api(&mut self) -> Result<TlsSwitch, StartError> {
        let switch = TlsSwitch::new(self.offer.lock().api()?);
        self.listeners.push(TlsListener::Api(switch.clone()));
        Ok(switch)
    }

    /// What the port of cameras offers; it is replaced with the others from now on.
    pub(super) fn camera(&mut self, is_tls12_only: bool) -> Result<TlsSwitch, StartError> {
        let switch = TlsSwitch::new(self.offer.lock().camera(is_tls12_only)?);
        self.listeners.push(TlsListener::Camera {
            switch: switch.clone(),
            is_tls12_only,
        });
        Ok(switch)
    }

    /// The configuration that was read last.
    pub(crate) fn config(&self) -> Config {
        self.offer.lock().config.clone()
    }

    /// Reads the files again and offers what is in them from the next handshake on. After an error everything is offered
    /// that was before. Blocks.
    pub(crate) fn reload(&self, config: &Config) -> Result<(), StartError> {
        let mut offer = self.offer.lock();
        let fresh = Offer {
            config: config.clone(),
            ca: ca(config)?,
            named: offer.named.clone(),
        };
        self.replace(&fresh)?;
        *offer = fresh;
        drop(offer);
        self.judge_again();
        Ok(())
    }

    /// Trusts these authorities of the catalog from now on, and those before no more. Blocks.
    pub(crate) fn trust(&self, named: Named) {
        let mut offer = self.offer.lock();
        if offer.named == named {
            return;
        }
        offer.named = named;
        // Who is not trusted any more is out in any case; who is new has to pass a handshake first.
        let judged = offer.trust(&self.authorities);
        let offered = judged.and_then(|()| self.replace(&offer));
        drop(offer);
        match offered {
            Ok(()) => tracing::info!("updated the trusted CAs from the catalog"),
            Err(error) => {
                count_reload(false);
                tracing::error!(%error, "cannot apply the catalog's CAs to the listeners: fix the error, then reload the certificates");
            },
        }
        self.judge_again();
    }

    fn replace(&self, offer: &Offer) -> Result<(), StartError> {
        let read = |listener: &TlsListener| match listener {
            TlsListener::Mqtt {
                identity, inside, ..
            } => offer.mqtt(*identity, *inside),
            TlsListener::Aws(_) => offer.aws(),
            TlsListener::Api(_) => offer.api(),
            TlsListener::Camera { is_tls12_only, .. } => offer.camera(*is_tls12_only),
        };
        let fresh: Vec<_> = self.listeners.iter().map(read).collect::<Result<_, _>>()?;
        offer.trust(&self.authorities)?;
        for (listener, config) in self.listeners.iter().zip(fresh) {
            match listener {
                TlsListener::Mqtt { handle, .. } => handle.replace(config),
                TlsListener::Aws(switch)
                | TlsListener::Api(switch)
                | TlsListener::Camera { switch, .. } => switch.replace(config),
            }
        }
        Ok(())
    }
}

/// Counts an attempt to read the certificates again.
pub(crate) fn count_reload(done: bool) {
    let outcome = if done { "done" } else { "failed" };
    counter!(RELOADS, "outcome" => outcome).increment(1);
    gauge!(RELOAD_FAILED).set(f64::from(u8::from(!done)));
}

impl Offer {
    /// Has clients judged by these authorities.
    fn trust(&self, authorities: &Authorities) -> Result<(), StartError> {
        let devices = [self.ca.as_slice(), &self.named.devices].concat();
        let replaced = authorities.replace(&devices, &self.named.bootstrap);
        replaced.map_err(|error| StartError::Tls(error.to_string()))
    }

    fn aws(&self) -> Result<Arc<ServerTls>, StartError> {
        let (chain, key) = self.pair()?;
        let offered = server::tls(chain, key, self.devices()?);
        offered.map_err(|error| StartError::Tls(error.to_string()))
    }

    fn camera(&self, is_tls12_only: bool) -> Result<Arc<ServerTls>, StartError> {
        let (chain, key) = self.pair()?;
        let offered = server::camera_tls(chain, key, is_tls12_only);
        offered.map_err(|error| StartError::Tls(error.to_string()))
    }

    /// The API's own certificate or that of all. Devices may show theirs, and new ones what is good for enrolment.
    fn api(&self) -> Result<Arc<ServerTls>, StartError> {
        let api = self.config.api.as_ref();
        let api = api.ok_or_else(|| StartError::Tls("no [api] section".to_owned()))?;
        let mut clients = self.devices()?;
        add_named(&mut clients, &self.named.bootstrap);
        let chain = renewal::chain(&self.config.node.data_dir, &api.pair.certificate)?;
        let key = umbel_pki::load_key(&api.pair.key)?;
        let offered = server::api_tls(chain, key, Some(clients).filter(|all| !all.is_empty()));
        offered.map_err(|error| StartError::Tls(error.to_string()))
    }

    /// A client certificate is required where it is the identity.
    fn mqtt(&self, identity: Identity, inside: Inside) -> Result<Arc<ServerTls>, StartError> {
        let (chain, key) = self.pair()?;
        let clients = match identity {
            Identity::Certificate => {
                let mut clients = self.devices()?;
                // Who comes with one of these may ask for an identity.
                add_named(&mut clients, &self.named.bootstrap);
                ClientCertificates::Required(Arc::new(clients))
            },
            Identity::SharedCertificate => ClientCertificates::Required(Arc::new(self.devices()?)),
            Identity::ClientId | Identity::Password | Identity::Anonymous => {
                ClientCertificates::None
            },
        };
        server_config(chain, key, clients, inside).map_err(|error| {
            let cause = std::error::Error::source(&error);
            StartError::Tls(match cause {
                Some(cause) => format!("{error}: {cause}"),
                None => error.to_string(),
            })
        })
    }

    /// The server's chain and key.
    fn pair(&self) -> Result<Pair, StartError> {
        let tls = self.config.tls.as_ref();
        let tls = tls.ok_or_else(|| StartError::Tls("no [tls] section".to_owned()))?;
        let chain = renewal::chain(&self.config.node.data_dir, &tls.certificate)?;
        Ok((chain, umbel_pki::load_key(&tls.key)?))
    }

    /// Who may sign devices.
    fn devices(&self) -> Result<RootCertStore, StartError> {
        let mut authorities = RootCertStore::empty();
        for certificate in &self.ca {
            let added = authorities.add(certificate.clone());
            added.map_err(|error| StartError::Tls(error.to_string()))?;
        }
        add_named(&mut authorities, &self.named.devices);
        Ok(authorities)
    }
}

type Pair = (
    Vec<CertificateDer<'static>>,
    rustls::pki_types::PrivateKeyDer<'static>,
);

/// The authorities of the file; none without TLS.
fn ca(config: &Config) -> Result<Vec<CertificateDer<'static>>, StartError> {
    let tls = config.tls.as_ref();
    let read = tls.map(|tls| umbel_pki::load_certificates(&tls.ca));
    Ok(read.transpose()?.unwrap_or_default())
}

/// One that cannot be used must not keep out those of the others.
fn add_named(authorities: &mut RootCertStore, named: &[CertificateDer<'static>]) {
    let (_, unfit) = authorities.add_parsable_certificates(named.iter().cloned());
    if unfit > 0 {
        tracing::warn!(
            unfit,
            "some CAs in the catalog cannot be used for TLS and are ignored"
        );
    }
}
