//! TLS configuration of the listeners, and certificate reloading without closing connections.
//!
//! A reload is all or nothing: every new configuration is validated before any listener is changed.

use std::sync::Arc;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use parking_lot::Mutex;
use rustls::{RootCertStore, pki_types::CertificateDer};
use umbel_http::server::{self, ReloadableTls};
use umbel_mqtt::transport::tls::{
    ApplicationProtocol, ClientCertificates, TlsHandle, server_config,
};
use umbel_pki::ServerTls;
use umbel_services::{
    certificates::CatalogCa,
    identity::{AccessControl, ClientCaStore},
};

use super::error::StartError;
use crate::{
    config::{Config, Identity},
    renewal,
};

/// Certificate reloads by `outcome`: done, failed.
const RELOADS: &str = "umbel_tls_reloads_total";
/// 1 while the previous certificates are in use because the last reload failed.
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
    // Initialize the series, so that the first increase is visible.
    for outcome in ["done", "failed"] {
        counter!(RELOADS, "outcome" => outcome).increment(0);
    }
    gauge!(RELOAD_FAILED).set(0.0);
}

/// All TLS listeners, and the client CAs from `tls.ca` and the catalog. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TlsListeners {
    listeners: Vec<TlsListener>,
    authorities: ClientCaStore,
    offer: Arc<Mutex<TlsInputs>>,
    /// Reauthorizes open connections against the current CAs.
    judge_again: Option<Arc<dyn Fn() + Send + Sync>>,
}

/// The inputs from which the listeners' TLS configurations are built.
struct TlsInputs {
    config: Config,
    ca: Vec<CertificateDer<'static>>,
    named: TrustedCatalogCas,
}

/// The trusted CAs from the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrustedCatalogCas {
    /// Issuers of device certificates.
    devices: Vec<CertificateDer<'static>>,
    /// Issuers of certificates that are valid only for enrollment.
    bootstrap: Vec<CertificateDer<'static>>,
}

impl TrustedCatalogCas {
    pub(super) fn from_cas(authorities: &[CatalogCa]) -> Self {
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
        inside: ApplicationProtocol,
    },
    Aws {
        switch: ReloadableTls,
        accepts_registered: bool,
    },
    Api {
        switch: ReloadableTls,
        accepts_registered: bool,
    },
    Camera {
        switch: ReloadableTls,
        is_tls12_only: bool,
    },
}

impl TlsListeners {
    /// Starts without listeners. From now on, `authorities` is kept in sync with the files and the
    /// catalog.
    pub(super) fn new(
        config: &Config,
        authorities: ClientCaStore,
        named: TrustedCatalogCas,
    ) -> Result<Self, StartError> {
        let offer = TlsInputs {
            config: config.clone(),
            ca: load_ca_file(config)?,
            named,
        };
        offer.update_trust_store(&authorities)?;
        Ok(Self {
            listeners: Vec::new(),
            authorities,
            offer: Arc::new(Mutex::new(offer)),
            judge_again: None,
        })
    }

    /// Sets the callback of [`Self::reauthorize`].
    pub(super) fn set_reauthorize_hook(&mut self, judge: impl Fn() + Send + Sync + 'static) {
        self.judge_again = Some(Arc::new(judge));
    }

    /// Reauthorizes open connections under the current rules.
    pub(super) fn reauthorize(&self) {
        if let Some(judge_again) = &self.judge_again {
            judge_again();
        }
    }

    /// Builds an MQTT listener's TLS configuration and registers it for reloads.
    pub(super) fn mqtt(
        &mut self,
        identity: Identity,
        inside: ApplicationProtocol,
    ) -> Result<TlsHandle, StartError> {
        let handle = TlsHandle::new(self.offer.lock().mqtt(identity, inside)?);
        self.listeners.push(TlsListener::Mqtt {
            handle: handle.clone(),
            identity,
            inside,
        });
        Ok(handle)
    }

    /// Builds the AWS data plane's TLS configuration and registers it for reloads.
    pub(super) fn aws(&mut self, accepts_registered: bool) -> Result<ReloadableTls, StartError> {
        let switch = ReloadableTls::new(self.offer.lock().aws(accepts_registered)?);
        self.listeners.push(TlsListener::Aws {
            switch: switch.clone(),
            accepts_registered,
        });
        Ok(switch)
    }

    /// Builds the HTTPS API's TLS configuration and registers it for reloads.
    pub(super) fn api(&mut self, access: &Arc<AccessControl>) -> Result<ReloadableTls, StartError> {
        let accepts_registered = access.accepts_registered();
        let switch = ReloadableTls::new(self.offer.lock().api(accepts_registered)?);
        self.listeners.push(TlsListener::Api {
            switch: switch.clone(),
            accepts_registered,
        });
        Ok(if accepts_registered {
            switch.verified_by(Arc::clone(access))
        } else {
            switch
        })
    }

    /// Builds the camera listener's TLS configuration and registers it for reloads.
    pub(super) fn camera(&mut self, is_tls12_only: bool) -> Result<ReloadableTls, StartError> {
        let switch = ReloadableTls::new(self.offer.lock().camera(is_tls12_only)?);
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

    /// Reloads the certificate files for new handshakes. On error, nothing changes. Blocks.
    pub(crate) fn reload(&self, config: &Config) -> Result<(), StartError> {
        let mut offer = self.offer.lock();
        let fresh = TlsInputs {
            config: config.clone(),
            ca: load_ca_file(config)?,
            named: offer.named.clone(),
        };
        self.replace(&fresh)?;
        *offer = fresh;
        Ok(())
    }

    /// Replaces the trusted catalog CAs. Blocks.
    pub(crate) fn set_catalog_cas(&self, named: TrustedCatalogCas) {
        let mut offer = self.offer.lock();
        if offer.named == named {
            return;
        }
        offer.named = named;
        // Removed CAs lose trust even if the listeners cannot be updated. New CAs also need that
        // update to pass the handshake.
        let judged = offer.update_trust_store(&self.authorities);
        let offered = judged.and_then(|()| self.replace(&offer));
        drop(offer);
        match offered {
            Ok(()) => tracing::info!("updated the trusted CAs from the catalog"),
            Err(error) => {
                count_reload(false);
                tracing::error!(%error, "cannot apply the catalog's CAs to the listeners: fix the error, then reload the certificates");
            },
        }
    }

    fn replace(&self, offer: &TlsInputs) -> Result<(), StartError> {
        let read = |listener: &TlsListener| match listener {
            TlsListener::Mqtt {
                identity, inside, ..
            } => offer.mqtt(*identity, *inside),
            TlsListener::Aws {
                accepts_registered, ..
            } => offer.aws(*accepts_registered),
            TlsListener::Api {
                accepts_registered, ..
            } => offer.api(*accepts_registered),
            TlsListener::Camera { is_tls12_only, .. } => offer.camera(*is_tls12_only),
        };
        let fresh: Vec<_> = self.listeners.iter().map(read).collect::<Result<_, _>>()?;
        offer.update_trust_store(&self.authorities)?;
        for (listener, config) in self.listeners.iter().zip(fresh) {
            match listener {
                TlsListener::Mqtt { handle, .. } => handle.replace(config),
                TlsListener::Aws { switch, .. }
                | TlsListener::Api { switch, .. }
                | TlsListener::Camera { switch, .. } => switch.replace(config),
            }
        }
        Ok(())
    }
}

pub(crate) fn count_reload(done: bool) {
    let outcome = if done { "done" } else { "failed" };
    counter!(RELOADS, "outcome" => outcome).increment(1);
    gauge!(RELOAD_FAILED).set(f64::from(u8::from(!done)));
}

impl TlsInputs {
    /// Replaces the CAs in `authorities` with these.
    fn update_trust_store(&self, authorities: &ClientCaStore) -> Result<(), StartError> {
        let devices = [self.ca.as_slice(), &self.named.devices].concat();
        let replaced = authorities.replace(&devices, &self.named.bootstrap);
        replaced.map_err(|error| StartError::Tls(error.to_string()))
    }

    fn aws(&self, accepts_registered: bool) -> Result<Arc<ServerTls>, StartError> {
        let (chain, key) = self.load_chain_and_key()?;
        let build = if accepts_registered {
            server::any_issuer_tls
        } else {
            server::tls
        };
        let offered = build(chain, key, self.device_roots()?);
        offered.map_err(|error| StartError::Tls(error.to_string()))
    }

    fn camera(&self, is_tls12_only: bool) -> Result<Arc<ServerTls>, StartError> {
        let (chain, key) = self.load_chain_and_key()?;
        let offered = server::camera_tls(chain, key, is_tls12_only);
        offered.map_err(|error| StartError::Tls(error.to_string()))
    }

    /// Uses the API's own certificate or the shared one. Clients may present a device or bootstrap
    /// certificate.
    fn api(&self, accepts_registered: bool) -> Result<Arc<ServerTls>, StartError> {
        let api = self.config.api.as_ref();
        let api = api.ok_or_else(|| StartError::Tls("no [api] section".to_owned()))?;
        let mut clients = self.device_roots()?;
        add_catalog_cas(&mut clients, &self.named.bootstrap);
        let chain = renewal::chain(&self.config.node.data_dir, &api.pair.certificate)?;
        let key = umbel_pki::load_key(&api.pair.key)?;
        let offered = server::api_tls(
            chain,
            key,
            Some(clients).filter(|all| !all.is_empty()),
            accepts_registered,
        );
        offered.map_err(|error| StartError::Tls(error.to_string()))
    }

    /// Requires a client certificate if the listener identifies clients by certificate.
    fn mqtt(
        &self,
        identity: Identity,
        inside: ApplicationProtocol,
    ) -> Result<Arc<ServerTls>, StartError> {
        let (chain, key) = self.load_chain_and_key()?;
        let clients = match identity {
            Identity::Certificate => {
                let mut clients = self.device_roots()?;
                // Clients with a bootstrap certificate may connect to enroll.
                add_catalog_cas(&mut clients, &self.named.bootstrap);
                ClientCertificates::Required(Arc::new(clients))
            },
            Identity::SharedCertificate => {
                ClientCertificates::Required(Arc::new(self.device_roots()?))
            },
            Identity::RegisteredCertificate => {
                ClientCertificates::AnyIssuer(Arc::new(self.device_roots()?))
            },
            Identity::Authorizer
            | Identity::ClientId
            | Identity::Password
            | Identity::Anonymous => ClientCertificates::None,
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
    fn load_chain_and_key(&self) -> Result<ChainAndKey, StartError> {
        let tls = self.config.tls.as_ref();
        let tls = tls.ok_or_else(|| StartError::Tls("no [tls] section".to_owned()))?;
        let chain = renewal::chain(&self.config.node.data_dir, &tls.certificate)?;
        Ok((chain, umbel_pki::load_key(&tls.key)?))
    }

    /// Returns the roots for device certificates.
    fn device_roots(&self) -> Result<RootCertStore, StartError> {
        let mut authorities = RootCertStore::empty();
        for certificate in &self.ca {
            let added = authorities.add(certificate.clone());
            added.map_err(|error| StartError::Tls(error.to_string()))?;
        }
        add_catalog_cas(&mut authorities, &self.named.devices);
        Ok(authorities)
    }
}

type ChainAndKey = (
    Vec<CertificateDer<'static>>,
    rustls::pki_types::PrivateKeyDer<'static>,
);

/// Loads `tls.ca`. Empty if TLS is not configured.
fn load_ca_file(config: &Config) -> Result<Vec<CertificateDer<'static>>, StartError> {
    let tls = config.tls.as_ref();
    let read = tls.map(|tls| umbel_pki::load_certificates(&tls.ca));
    Ok(read.transpose()?.unwrap_or_default())
}

/// Skips unusable CAs, so that they do not lock out the devices of other CAs.
fn add_catalog_cas(authorities: &mut RootCertStore, named: &[CertificateDer<'static>]) {
    let (_, unfit) = authorities.add_parsable_certificates(named.iter().cloned());
    if unfit > 0 {
        tracing::warn!(
            unfit,
            "some CAs in the catalog cannot be used for TLS and are ignored"
        );
    }
}
