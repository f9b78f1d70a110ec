//! The device's ID, server addresses and credentials.
//!
//! Certificates are read from disk for each connection, so a renewal by another process takes effect.

use std::{path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rustls::ClientConfig;
use zeroize::Zeroizing;

use super::builder::Overrides;
use crate::{
    Error, Result,
    address::{Broker, Server, check_name},
    certificate::{self, Chain},
    clock::Clock,
    files,
    folder::{self, ConnectionSettings, Folder},
    http::Http,
    key::Key,
    tls::Trust,
};

pub(super) struct Access {
    pub(super) device: String,
    pub(super) settings: ConnectionSettings,
    pub(super) server: Option<Server>,
    pub(super) broker: Option<Broker>,
    pub(super) clock: Arc<Clock>,
    /// The certificate file and its private key.
    identity: Option<(PathBuf, Key)>,
    /// Whether the certificate is the one in the device directory, which the client renews.
    is_own_certificate: bool,
    token: Option<Zeroizing<String>>,
    ca_source: CaSource,
    timeout: Duration,
    /// The cached HTTP client and the certificate that it presents.
    http: Mutex<Option<(Option<Chain>, Http)>>,
}

enum CaSource {
    Any,
    Named(PathBuf),
    /// The CAs in the device directory, if any, and whether to trust the system's CAs too.
    Own(PathBuf, bool),
}

impl Access {
    pub(super) fn new(folder: &Folder, overrides: Overrides, timeout: Duration) -> Result<Self> {
        let own_certificate_path = folder.file(folder::CERTIFICATE);
        let secret = overrides.secret.as_ref();
        let is_own_certificate =
            overrides.certificate.is_none() && files::exists(&own_certificate_path)?;
        let identity = match overrides.certificate {
            Some((certificate, key)) => Some((certificate, Key::read(&key, secret)?)),
            None if is_own_certificate => Some((
                own_certificate_path,
                Key::load_device_key(&folder.file(folder::KEY), secret)?,
            )),
            None if overrides.device.is_some() => None,
            None => return Err(folder.not_provisioned("it has no certificate")),
        };

        let chain = identity
            .as_ref()
            .map(|(path, _)| Chain::read(path))
            .transpose()?;
        if let (Some(chain), Some((path, key))) = (&chain, &identity)
            && !key.matches(chain)
        {
            return Err(Error::invalid(
                path.display(),
                "the key is not that of this certificate",
            ));
        }

        let settings = folder.connection_settings()?;
        let device = overrides.device.or_else(|| settings.device_id.clone());
        let device = device.or_else(|| chain?.common_name);
        let device = device.ok_or_else(|| folder.not_provisioned("it names no device"))?;
        check_name("the device id", &device)?;

        let server = overrides.server.as_deref().map(Server::parse).transpose()?;
        let server = server.or(settings.server()?);
        let broker = overrides.mqtt.as_deref().map(Broker::parse).transpose()?;
        let broker = broker.or(settings.broker()?);
        let broker = broker.or_else(|| server.as_ref().map(Broker::default_for));
        let broker = broker.filter(|_| identity.is_some() && !overrides.is_without_mqtt);
        if server.is_none() && broker.is_none() {
            return Err(folder.not_provisioned("it has no server address"));
        }

        let has_system_cas = settings.broker_ca.as_deref() == Some(folder::SYSTEM);
        let access = Self {
            ca_source: match overrides.ca {
                _ if overrides.skips_verification => CaSource::Any,
                Some(file) => CaSource::Named(file),
                None => CaSource::Own(folder.file(folder::CA_CHAIN), has_system_cas),
            },
            clock: Arc::default(),
            token: overrides.token,
            http: Mutex::default(),
            device,
            settings,
            server,
            broker,
            identity,
            is_own_certificate,
            timeout,
        };

        // Fail early on an invalid file or token, instead of logging the error later.
        access.tls_config(access.chain()?.as_ref())?;
        if access.server.is_some() {
            access.http()?;
        }
        Ok(access)
    }

    /// Reads the device's current certificate.
    pub(super) fn chain(&self) -> Result<Option<Chain>> {
        let Some((path, _)) = &self.identity else {
            return Ok(None);
        };
        let chain = Chain::read(path)?;
        self.clock.set_validity(chain.not_before, chain.not_after);
        Ok(Some(chain))
    }

    /// Returns the private key if the client renews its certificate.
    pub(super) fn own_key(&self) -> Option<&Key> {
        let identity = self.identity.as_ref().filter(|_| self.is_own_certificate);
        identity.map(|(_, key)| key)
    }

    pub(super) fn tls_config(&self, chain: Option<&Chain>) -> Result<Arc<ClientConfig>> {
        let mut trust = Trust::default();
        match &self.ca_source {
            CaSource::Any => trust.skips_verification = true,
            CaSource::Own(file, _) if !files::exists(file)? => {
                // A directory that was provisioned with its own CAs never falls back to the
                // system's.
                trust.has_system_cas = self.settings.broker_ca.as_deref() != Some(folder::CA_CHAIN);
            },
            CaSource::Own(file, has_system_cas) => {
                trust.cas = certificate::read(file)?;
                trust.has_system_cas = *has_system_cas;
            },
            CaSource::Named(file) => trust.cas = certificate::read(file)?,
        }

        let key = self.identity.as_ref().map(|(_, key)| key);
        trust.config(&self.clock, chain.zip(key))
    }

    /// Returns the API client. It reuses open connections until the certificate changes.
    pub(super) fn http(&self) -> Result<Http> {
        let chain = self.chain()?;
        let mut cached = self.http.lock();
        if let Some((_, http)) = cached
            .as_ref()
            .filter(|(cached_chain, _)| *cached_chain == chain)
        {
            return Ok(http.clone());
        }
        let http = self.http_with(chain.as_ref())?;
        *cached = Some((chain, http.clone()));
        Ok(http)
    }

    pub(super) fn http_with(&self, chain: Option<&Chain>) -> Result<Http> {
        let server = self.server.as_ref().ok_or_else(|| Error::NotConnected {
            reason: "the address of the server's API is not known (--server)".to_owned(),
        })?;
        let http = Http::new(server, self.tls_config(chain)?, &self.clock, self.timeout);
        let http = http.with_header("x-device-id", &self.device)?;
        match &self.token {
            Some(token) => http.with_token(token),
            None => Ok(http),
        }
    }

    /// Aborts the requests in flight.
    pub(super) fn abort_requests(&self) {
        let cached = self.http.lock().take();
        if let Some((_, http)) = cached {
            http.shut_down();
        }
    }
}
