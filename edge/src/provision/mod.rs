//! Obtains a device certificate with any provisioning method.
//!
//! After an interruption, the next run continues with the same key. The server identifies the device by that key, so the device
//! gets only one identity.

pub(crate) mod claim;
mod door;
pub(crate) mod est;
pub(crate) mod register;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use serde_json::Value;

pub use self::door::Door;
use self::{
    claim::Claim,
    door::{Credential, ProvisioningMethod},
};
use crate::{
    Error, Identity, Result, Secret,
    address::{Broker, Server, check_name},
    backoff::Backoff,
    certificate::{self, Chain, Der},
    clock::Clock,
    files,
    folder::{self, ConnectionSettings, Folder, Object, RenewalMethod},
    http::Http,
    key::Key,
    monitor::sleep,
    mqtt::MqttConnection,
    tls::Trust,
};

/// Longer than the server's maximum response time.
const TIMEOUT: Duration = Duration::from_secs(35);
/// Number of attempts while the server is busy, and the longest delay that an installer has to wait between them.
const ATTEMPTS: u32 = 5;
const RETRY_DELAY_MAX: Duration = Duration::from_secs(20);

/// The result of a provisioning request.
pub(crate) struct Grant {
    pub(crate) device: String,
    pub(crate) chain: Chain,
    pub(crate) cas: Vec<Der>,
    pub(crate) configuration: Object,
    pub(crate) endpoints: Object,
}

impl Grant {
    /// Fails unless the first certificate matches the key.
    fn new(device: &str, key: &Key, certificates: Vec<Der>) -> Result<Self> {
        let chain = Chain::from_certificates(certificates).filter(|chain| key.matches(chain));
        let key_mismatch = || Error::protocol("it has no certificate for this device's key");
        Ok(Self {
            device: device.to_owned(),
            chain: chain.ok_or_else(key_mismatch)?,
            cas: Vec::new(),
            configuration: Object::new(),
            endpoints: Object::new(),
        })
    }
}

/// Sets up the directory of a new device: private key, certificate, trusted CAs and server addresses.
///
/// It is safe to run at every start, and to interrupt at any point.
///
/// ```no_run
/// use umbel_edge::{Door, Provisioning, Secret};
///
/// let serial = [("SerialNumber".to_owned(), "4711".to_owned())];
/// let door = Door::claim("claim.pem", "claim.key", "lamps", serial);
/// let identity = Provisioning::new("/var/lib/lamp", door)
///     .server("https://fleet.example.com:8444")
///     .ca("ca.pem")
///     .secret(Secret::systemd_credential("device-key"))
///     .run()?;
/// assert_eq!(identity.device_id, "lamp-4711");
/// # Ok::<(), umbel_edge::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "provisioning is not started: call `run` first"]
pub struct Provisioning {
    folder: Folder,
    method: Door,
    device: Option<String>,
    server: Option<String>,
    mqtt: Option<String>,
    ca: Option<PathBuf>,
    secret: Option<Secret>,
    device_info: Value,
    reprovision: bool,
}

/// The server addresses and trusted CAs for provisioning.
struct Route {
    server: Option<Server>,
    broker: Broker,
    trust: Trust,
    clock: Arc<Clock>,
}

impl Route {
    fn connect(&self, identity: (&Chain, &Key), client_id: &str) -> Result<MqttConnection> {
        let tls = self.trust.config(&self.clock, Some(identity))?;
        let connection = MqttConnection::dial(
            &self.broker,
            tls,
            &self.clock,
            client_id,
            TIMEOUT,
            Box::new(|_, _| {}),
        )?;
        connection.wait_open().map(|()| connection)
    }
}

impl Provisioning {
    /// Prepares to provision the device in `dir`. The directory does not need to exist.
    pub fn new(dir: impl AsRef<Path>, method: Door) -> Self {
        Self {
            folder: Folder::new(dir.as_ref()),
            method,
            device: None,
            server: None,
            mqtt: None,
            ca: None,
            secret: None,
            device_info: Value::Null,
            reprovision: false,
        }
    }

    /// Sets the device ID.
    pub fn device_id(mut self, id: &str) -> Self {
        self.device = Some(id.to_owned());
        self
    }

    /// Sets the URL of the server's API, such as `https://fleet.example.com:8444`. Without it, the device cannot send events.
    pub fn server(mut self, url: &str) -> Self {
        self.server = Some(url.to_owned());
        self
    }

    /// Sets the address of MQTT over TLS, such as `fleet.example.com:8883`. Default: the address that the server returns, or else
    /// port 8883 of the server.
    pub fn mqtt(mut self, address: &str) -> Self {
        self.mqtt = Some(address.to_owned());
        self
    }

    /// Verifies the server against the CAs in this file. Default: the system's CAs.
    pub fn ca(mut self, file: impl AsRef<Path>) -> Self {
        self.ca = Some(file.as_ref().to_owned());
        self
    }

    /// Sets the passphrase that encrypts the device's private key. It also decrypts the key of the [`Door`], if that is
    /// encrypted.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.secret = Some(secret);
        self
    }

    /// Sets the properties that the device registers with: an object with `device_type`, `location` and any other fields.
    pub fn facts(mut self, device_info: Value) -> Self {
        self.device_info = device_info;
        self
    }

    /// Provisions a device that already has a certificate: after revocation or expiry, to replace a damaged key, or to change the
    /// server or the CAs.
    pub fn again(mut self, reprovision: bool) -> Self {
        self.reprovision = reprovision;
        self
    }

    /// Runs the remaining provisioning steps. A provisioned directory keeps its certificate, server and CAs, unless
    /// [`again`](Self::again) is set.
    pub fn run(&self) -> Result<Identity> {
        self.provision_if_needed().map(|(identity, _)| identity)
    }

    /// Like `run`, and also returns whether it provisioned the device.
    pub(crate) fn provision_if_needed(&self) -> Result<(Identity, bool)> {
        if let Some(device) = &self.device {
            check_name("the device id", device)?;
        }
        let route = self.route()?;

        self.folder.create()?;
        let _provisioning_lock = self.folder.lock(folder::PROVISIONING_LOCK)?;
        if let Some(identity) = self.existing_identity()?.filter(|_| !self.reprovision) {
            return Ok((identity, false));
        }

        let _client_lock = self.folder.lock_client()?;
        if self.replaces_key() {
            let key_path = self.folder.file(folder::KEY);
            tracing::warn!(path = %key_path.display(), "the private key is damaged; moving it aside");
            files::rename(&key_path, &files::with_suffix(&key_path, ".damaged"))?;
        }

        let grant = self.request_certificate(&route)?;
        check_name("the device id", &grant.device)?;
        let identity = grant.chain.identity(&grant.device);
        self.store(&route, grant)?;
        Ok((identity, true))
    }

    /// Whether the key is damaged and may be replaced. Reads it without the secret, so that a wrong passphrase never counts as
    /// damage.
    fn replaces_key(&self) -> bool {
        let key_path = self.folder.file(folder::KEY);
        self.reprovision && matches!(Key::read(&key_path, None), Err(Error::Invalid { .. }))
    }

    fn route(&self) -> Result<Route> {
        let server = self.server.as_deref().map(Server::parse).transpose()?;
        if server.as_ref().is_some_and(|server| !server.is_tls) {
            return Err(Error::invalid("the server", "it must begin with https://"));
        }

        let broker = self.mqtt.as_deref().map(Broker::parse).transpose()?;
        let broker = broker.or_else(|| server.as_ref().map(Broker::default_for));
        let cas = self.ca.as_deref().map(certificate::read).transpose()?;

        Ok(Route {
            server,
            broker: broker.ok_or_else(|| missing_setting("the server"))?,
            trust: Trust {
                has_system_cas: cas.is_none(),
                cas: cas.unwrap_or_default(),
                skips_verification: false,
            },
            clock: Arc::default(),
        })
    }

    /// Returns the device's identity if the directory is fully provisioned.
    fn existing_identity(&self) -> Result<Option<Identity>> {
        let path_of = |name| self.folder.file(name);
        let Ok(chain) = Chain::read(&path_of(folder::CERTIFICATE)) else {
            return Ok(None);
        };
        let Ok(Some(device)) = self
            .folder
            .connection_settings()
            .map(|settings| settings.device_id)
        else {
            return Ok(None);
        };

        if self
            .device
            .as_ref()
            .is_some_and(|requested| *requested != device)
        {
            let reason = format!("it is the folder of {device}; choose another one");
            return Err(Error::invalid(self.folder.path().display(), reason));
        }

        let has_matching_key = files::exists(&path_of(folder::KEY))?
            && !self.replaces_key()
            && Key::load_device_key(&path_of(folder::KEY), self.secret.as_ref())?.matches(&chain);
        Ok(has_matching_key.then(|| chain.identity(&device)))
    }

    fn request_certificate(&self, route: &Route) -> Result<Grant> {
        let secret = self.secret.as_ref();
        let key_file = self.folder.file(folder::KEY);
        let device = self.device.as_deref();
        let required_device = || device.ok_or_else(|| missing_setting("the device id"));

        match &self.method.0 {
            ProvisioningMethod::Register(credential) => {
                let device = required_device()?;
                let http = self.http(route, credential)?;
                let key = Key::load_or_generate(&key_file, secret)?;
                retry_while_busy(|| {
                    register::request_certificate(&http, device, &key, &self.device_info)
                })
            },
            ProvisioningMethod::Est(credential) => {
                let device = required_device()?;
                let http = self.http(route, credential)?;
                let key = Key::load_or_generate(&key_file, secret)?;
                retry_while_busy(|| est::request_certificate(&http, est::ENROL, device, &key))
            },
            ProvisioningMethod::Claim(files, template, parameters) => {
                check_name("the template", template)?;
                let (chain, claim_key) = files.read(secret)?;
                let key = &Key::load_or_generate(&key_file, secret)?;

                let client_id = format!("claim-{:016x}", rand::random::<u64>());
                let connection = &route.connect((&chain, &claim_key), &client_id)?;
                let claim = Claim {
                    connection,
                    template,
                    parameters,
                    device,
                    key,
                };

                // The server assigns the device ID to a client that connects with an empty client
                // ID.
                let lookup_device_id =
                    |chain: &Chain| route.connect((chain, key), "").ok()?.assigned_id();
                retry_while_busy(|| {
                    claim.enrol(&self.folder.file(folder::CLAIMS), lookup_device_id)
                })
            },
            ProvisioningMethod::Certificate(files) => {
                let (chain, key) = files.read(secret)?;
                let device = device.or(chain.common_name.as_deref());
                let device = device.ok_or_else(|| missing_setting("the device id"))?;
                check_name("the device id", device)?;
                key.write(&key_file, secret)?;
                Grant::new(device, &key, chain.certificates.clone())
            },
        }
    }

    fn http(&self, route: &Route, credential: &Credential) -> Result<Http> {
        let server = route
            .server
            .as_ref()
            .ok_or_else(|| missing_setting("the server"))?;
        let client_with = |tls| Http::new(server, tls, &route.clock, TIMEOUT);
        match credential {
            Credential::Token(token) => {
                client_with(route.trust.config(&route.clock, None)?).with_token(token)
            },
            Credential::Certificate(files) => {
                let (chain, key) = files.read(self.secret.as_ref())?;
                Ok(client_with(
                    route.trust.config(&route.clock, Some((&chain, &key)))?,
                ))
            },
        }
    }

    fn store(&self, route: &Route, mut grant: Grant) -> Result<()> {
        let path_of = |name| self.folder.file(name);
        if self.mqtt.is_some() || !grant.endpoints.contains_key("mqtt") {
            let broker = route.broker.to_string().into();
            grant.endpoints.insert("mqtt".to_owned(), broker);
        }

        let ca = if route.trust.has_system_cas {
            folder::SYSTEM
        } else {
            folder::CA_CHAIN
        };
        let settings = ConnectionSettings {
            device_id: Some(grant.device),
            broker_url: route.server.as_ref().map(|server| server.url.clone()),
            broker_ca: Some(ca.to_owned()),
            broker_endpoints: grant.endpoints,
            broker_door: match &self.method.0 {
                ProvisioningMethod::Est(_) => Some(RenewalMethod::Est),
                // The built-in policy lets a device renew over HTTPS only.
                ProvisioningMethod::Claim(_, template, parameters) if route.server.is_none() => {
                    Some(RenewalMethod::Claim {
                        template: template.clone(),
                        parameters: parameters.clone(),
                    })
                },
                ProvisioningMethod::Claim(..)
                | ProvisioningMethod::Register(_)
                | ProvisioningMethod::Certificate(_) => None,
            },
        };

        // Keep the existing configuration. The client tests new ones.
        let existing = self.folder.desired().unwrap_or_default();
        let desired = if existing.is_empty() {
            grant.configuration
        } else {
            existing
        };

        grant.cas.extend(route.trust.cas.clone());
        if !grant.cas.is_empty() {
            certificate::write(&path_of(folder::CA_CHAIN), &grant.cas)?;
        }
        files::write_json(
            &path_of(folder::CONFIGURATION),
            &settings.merged_with(&desired),
        )?;
        self.folder.back_up_settings(&settings)?;
        files::remove(&path_of(folder::NEXT_CERTIFICATE))?;
        certificate::write(&path_of(folder::CERTIFICATE), &grant.chain.certificates)?;
        files::remove(&path_of(folder::CLAIMS))
    }
}

fn missing_setting(setting: &str) -> Error {
    Error::invalid(setting, "it is required")
}

/// Retries while the server reports that it is busy.
fn retry_while_busy(mut request: impl FnMut() -> Result<Grant>) -> Result<Grant> {
    let mut backoff = Backoff::new(Duration::from_secs(1), RETRY_DELAY_MAX);
    for _ in 1..ATTEMPTS {
        match request() {
            Err(error)
                if matches!(error.status(), Some(429 | 503))
                    && error
                        .retry_after()
                        .is_none_or(|delay| delay <= RETRY_DELAY_MAX) =>
            {
                tracing::info!(%error, "the server is busy; will retry");
                sleep(backoff.next_delay(error.retry_after()));
            },
            result => return result,
        }
    }

    request()
}
