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
    ca_store: ClientCaStore,
    inputs: Arc<Mutex<TlsInputs>>,
    /// Reauthorizes open connections against the current CAs.
    reauthorize_hook: Option<Arc<dyn Fn() + Send + Sync>>,
}

/// The inputs from which the listeners' TLS configurations are built.
struct TlsInputs {
    config: Config,
    file_cas: Vec<CertificateDer<'static>>,
    catalog_cas: TrustedCatalogCas,
}

/// The trusted CAs from the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrustedCatalogCas {
    /// Issuers of device certificates.
    device_cas: Vec<CertificateDer<'static>>,
    /// Issuers of certificates that are valid only for enrollment.
    bootstrap_cas: Vec<CertificateDer<'static>>,
}

impl TrustedCatalogCas {
    pub(super) fn from_cas(cas: &[CatalogCa]) -> Self {
        let mut trusted = Self::default();
        for ca in cas {
            if ca.spec.signs_only {
                continue;
            }
            let list = if ca.spec.is_bootstrap {
                &mut trusted.bootstrap_cas
            } else {
                &mut trusted.device_cas
            };
            list.push(ca.certificate.clone());
        }
        trusted
    }
}

#[derive(Clone)]
enum TlsListener {
    Mqtt {
        handle: TlsHandle,
        identity: Identity,
        protocol: ApplicationProtocol,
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
    /// Starts without listeners. From now on, `ca_store` is kept in sync with the files and the
    /// catalog.
    pub(super) fn new(
        config: &Config,
        ca_store: ClientCaStore,
        catalog_cas: TrustedCatalogCas,
    ) -> Result<Self, StartError> {
        let inputs = TlsInputs {
            config: config.clone(),
            file_cas: load_ca_file(config)?,
            catalog_cas,
        };
        inputs.update_trust_store(&ca_store)?;
        Ok(Self {
            listeners: Vec::new(),
            ca_store,
            inputs: Arc::new(Mutex::new(inputs)),
            reauthorize_hook: None,
        })
    }

    /// Sets the callback of [`Self::reauthorize`].
    pub(super) fn set_reauthorize_hook(&mut self, hook: impl Fn() + Send + Sync + 'static) {
        self.reauthorize_hook = Some(Arc::new(hook));
    }

    /// Reauthorizes open connections under the current rules.
    pub(super) fn reauthorize(&self) {
        if let Some(hook) = &self.reauthorize_hook {
            hook();
        }
    }

    /// Builds an MQTT listener's TLS configuration and registers it for reloads.
    pub(super) fn mqtt(
        &mut self,
        identity: Identity,
        protocol: ApplicationProtocol,
    ) -> Result<TlsHandle, StartError> {
        let handle = TlsHandle::new(self.inputs.lock().mqtt(identity, protocol)?);
        self.listeners.push(TlsListener::Mqtt {
            handle: handle.clone(),
            identity,
            protocol,
        });
        Ok(handle)
    }

    /// Builds the AWS data plane's TLS configuration and registers it for reloads.
    pub(super) fn aws(&mut self, accepts_registered: bool) -> Result<ReloadableTls, StartError> {
        let tls = ReloadableTls::new(self.inputs.lock().aws(accepts_registered)?);
        self.listeners.push(TlsListener::Aws {
            switch: tls.clone(),
            accepts_registered,
        });
        Ok(tls)
    }

    /// Builds the HTTPS API's TLS configuration and registers it for reloads.
    pub(super) fn api(&mut self, access: &Arc<AccessControl>) -> Result<ReloadableTls, StartError> {
        let accepts_registered = access.accepts_registered();
        let tls = ReloadableTls::new(self.inputs.lock().api(accepts_registered)?);
        self.listeners.push(TlsListener::Api {
            switch: tls.clone(),
            accepts_registered,
        });
        Ok(if accepts_registered {
            tls.verified_by(Arc::clone(access))
        } else {
            tls
        })
    }

    /// Builds the camera listener's TLS configuration and registers it for reloads.
    pub(super) fn camera(&mut self, is_tls12_only: bool) -> Result<ReloadableTls, StartError> {
        let tls = ReloadableTls::new(self.inputs.lock().camera(is_tls12_only)?);
        self.listeners.push(TlsListener::Camera {
            switch: tls.clone(),
            is_tls12_only,
        });
        Ok(tls)
    }

    /// The configuration that was read last.
    pub(crate) fn config(&self) -> Config {
        self.inputs.lock().config.clone()
    }

    /// Reloads the certificate files for new handshakes. On error, nothing changes. Blocks.
    pub(crate) fn reload(&self, config: &Config) -> Result<(), StartError> {
        let mut inputs = self.inputs.lock();
        let reloaded = TlsInputs {
            config: config.clone(),
            file_cas: load_ca_file(config)?,
            catalog_cas: inputs.catalog_cas.clone(),
        };
        self.replace(&reloaded)?;
        *inputs = reloaded;
        Ok(())
    }

    /// Replaces the trusted catalog CAs. Blocks.
    pub(crate) fn set_catalog_cas(&self, catalog_cas: TrustedCatalogCas) {
        let mut inputs = self.inputs.lock();
        if inputs.catalog_cas == catalog_cas {
            return;
        }

        inputs.catalog_cas = catalog_cas;
        // Removed CAs lose trust even if the listeners cannot be updated. New CAs also need that
        // update to pass the handshake.
        let trust_result = inputs.update_trust_store(&self.ca_store);
        let result = trust_result.and_then(|()| self.replace(&inputs));
        drop(inputs);

        match result {
            Ok(()) => tracing::info!("updated the trusted CAs from the catalog"),
            Err(error) => {
                count_reload(false);
                tracing::error!(%error, "cannot apply the catalog's CAs to the listeners: fix the error, then reload the certificates");
            },
        }
    }

    fn replace(&self, inputs: &TlsInputs) -> Result<(), StartError> {
        let build_config = |listener: &TlsListener| match listener {
            TlsListener::Mqtt {
                identity, protocol, ..
            } => inputs.mqtt(*identity, *protocol),
            TlsListener::Aws {
                accepts_registered, ..
            } => inputs.aws(*accepts_registered),
            TlsListener::Api {
                accepts_registered, ..
            } => inputs.api(*accepts_registered),
            TlsListener::Camera { is_tls12_only, .. } => inputs.camera(*is_tls12_only),
        };
        let configs: Vec<_> = self
            .listeners
            .iter()
            .map(build_config)
            .collect::<Result<_, _>>()?;

        inputs.update_trust_store(&self.ca_store)?;
        for (listener, config) in self.listeners.iter().zip(configs) {
            match listener {
                TlsListener::Mqtt { handle, .. } => handle.replace(config),
                TlsListener::Aws { switch: tls, .. }
                | TlsListener::Api { switch: tls, .. }
                | TlsListener::Camera { switch: tls, .. } => tls.replace(config),
            }
        }
        Ok(())
    }
}

pub(crate) fn count_reload(is_success: bool) {
    let outcome = if is_success { "done" } else { "failed" };
    counter!(RELOADS, "outcome" => outcome).increment(1);
    gauge!(RELOAD_FAILED).set(f64::from(u8::from(!is_success)));
}

impl TlsInputs {
    /// Replaces the CAs in `ca_store` with these.
    fn update_trust_store(&self, ca_store: &ClientCaStore) -> Result<(), StartError> {
        let device_cas = [self.file_cas.as_slice(), &self.catalog_cas.device_cas].concat();
        let result = ca_store.replace(&device_cas, &self.catalog_cas.bootstrap_cas);
        result.map_err(|error| StartError::Tls(error.to_string()))
    }

    fn aws(&self, accepts_registered: bool) -> Result<Arc<ServerTls>, StartError> {
        let (chain, key) = self.load_chain_and_key()?;
        let build = if accepts_registered {
            server::any_issuer_tls
        } else {
            server::tls
        };
        let config = build(chain, key, self.device_roots()?);
        config.map_err(|error| StartError::Tls(error.to_string()))
    }

    fn camera(&self, is_tls12_only: bool) -> Result<Arc<ServerTls>, StartError> {
        let (chain, key) = self.load_chain_and_key()?;
        let config = server::camera_tls(chain, key, is_tls12_only);
        config.map_err(|error| StartError::Tls(error.to_string()))
    }

    /// Uses the API's own certificate or the shared one. Clients may present a device or bootstrap
    /// certificate.
    fn api(&self, accepts_registered: bool) -> Result<Arc<ServerTls>, StartError> {
        let api = self.config.api.as_ref();
        let api = api.ok_or_else(|| StartError::Tls("no [api] section".to_owned()))?;
        let mut client_roots = self.device_roots()?;
        add_catalog_cas(&mut client_roots, &self.catalog_cas.bootstrap_cas);

        let chain = renewal::chain(
            &self.config.node.data_dir,
            &api.certificate_files.certificate,
        )?;
        let key = umbel_pki::load_key(&api.certificate_files.key)?;
        let config = server::api_tls(
            chain,
            key,
            Some(client_roots).filter(|roots| !roots.is_empty()),
            accepts_registered,
        );
        config.map_err(|error| StartError::Tls(error.to_string()))
    }

    /// Requires a client certificate if the listener identifies clients by certificate.
    fn mqtt(
        &self,
        identity: Identity,
        protocol: ApplicationProtocol,
    ) -> Result<Arc<ServerTls>, StartError> {
        let (chain, key) = self.load_chain_and_key()?;
        let client_trust = match identity {
            Identity::Certificate => {
                let mut client_trust = self.device_roots()?;
                // Clients with a bootstrap certificate may connect to enroll.
                add_catalog_cas(&mut client_trust, &self.catalog_cas.bootstrap_cas);
                ClientCertificates::Required(Arc::new(client_trust))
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

        server_config(chain, key, client_trust, protocol).map_err(|error| {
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
        let mut roots = RootCertStore::empty();
        for certificate in &self.file_cas {
            let add_result = roots.add(certificate.clone());
            add_result.map_err(|error| StartError::Tls(error.to_string()))?;
        }
        add_catalog_cas(&mut roots, &self.catalog_cas.device_cas);
        Ok(roots)
    }
}

type ChainAndKey = (
    Vec<CertificateDer<'static>>,
    rustls::pki_types::PrivateKeyDer<'static>,
);

/// Loads `tls.ca`. Empty if TLS is not configured.
fn load_ca_file(config: &Config) -> Result<Vec<CertificateDer<'static>>, StartError> {
    let tls = config.tls.as_ref();
    let certificates = tls.map(|tls| umbel_pki::load_certificates(&tls.ca));
    Ok(certificates.transpose()?.unwrap_or_default())
}

/// Skips unusable CAs, so that they do not lock out the devices of other CAs.
fn add_catalog_cas(roots: &mut RootCertStore, cas: &[CertificateDer<'static>]) {
    let (_, invalid_count) = roots.add_parsable_certificates(cas.iter().cloned());
    if invalid_count > 0 {
        tracing::warn!(
            unfit = invalid_count,
            "some CAs in the catalog cannot be used for TLS and are ignored"
        );
    }
}
