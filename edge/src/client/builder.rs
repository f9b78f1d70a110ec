//! Client settings.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use serde_json::Value;
use zeroize::Zeroizing;

use super::{
    Client, Configuration, Execution, Outcome, Trials, access::Access, handlers::Handlers,
    shared::Shared,
};
use crate::{
    Error, Limits, Queue, Result, Secret,
    address::check_name,
    backoff::Backoff,
    files,
    folder::{self, Folder},
};

/// Maximum number of events that the server accepts in one request.
const BATCH_MAX: usize = 1000;
/// Upper limit of a duration, so that adding it to an instant cannot overflow.
const YEAR: Duration = Duration::from_hours(365 * 24);

/// Configures a [`Client`]. For a provisioned directory, only [`start`](Self::start) is required.
///
/// Handlers run on the client's threads. Each handler runs one call at a time. A panic counts as a failure.
///
/// ```no_run
/// use std::time::Duration;
///
/// use umbel_edge::Client;
///
/// # fn set_interval(_: u64) {}
/// # fn frames_come() -> bool { true }
/// let client = Client::builder("/var/lib/camera")
///     .on_configuration(|configuration| {
///         set_interval(configuration.body["interval"].as_u64().ok_or("no interval")?);
///         Ok(())
///     })
///     .health_check(|| if frames_come() { Ok(()) } else { Err("no frames".into()) })
///     .confirm_within(Duration::from_secs(300))
///     .start()?;
/// # Ok::<(), umbel_edge::Error>(())
/// ```
#[must_use = "the client is not started: call `start` first"]
pub struct ClientBuilder {
    folder: Folder,
    limits: Option<Limits>,
    overrides: Overrides,
    settings: Settings,
    handlers: Handlers,
}

/// Overrides of the settings in the device directory.
#[derive(Default)]
pub(super) struct Overrides {
    pub(super) device: Option<String>,
    pub(super) server: Option<String>,
    pub(super) mqtt: Option<String>,
    pub(super) is_without_mqtt: bool,
    pub(super) ca: Option<PathBuf>,
    pub(super) skips_verification: bool,
    pub(super) token: Option<Zeroizing<String>>,
    pub(super) certificate: Option<(PathBuf, PathBuf)>,
    pub(super) secret: Option<Secret>,
}

pub(super) struct Settings {
    pub(super) timeout: Duration,
    pub(super) backoff: Backoff,
    pub(super) batch_size: usize,
    pub(super) linger: Duration,
    pub(super) confirm_timeout: Duration,
    pub(super) healthy_for: Duration,
    pub(super) config_shadow: String,
}

impl ClientBuilder {
    /// Installs the firmware of rollouts. `version` returns the running version. `install` gets the verified file once, and may
    /// restart the device. The job succeeds when `version` returns the new version, within [`Self::confirm_within`] after the
    /// installation or the restart.
    pub fn on_firmware(
        mut self,
        version: impl Fn() -> Result<String, String> + Send + Sync + 'static,
        install: impl Fn(&super::Firmware) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.handlers.firmware = Some(super::firmware::FirmwareHandlers {
            version: Box::new(version),
            install: Arc::new(install),
        });
        self
    }

    pub(super) fn new(dir: &Path) -> Self {
        Self {
            folder: Folder::new(dir),
            limits: None,
            overrides: Overrides::default(),
            settings: Settings {
                timeout: Duration::from_secs(30),
                backoff: Backoff::new(Duration::from_secs(1), Duration::from_mins(2)),
                batch_size: 100,
                linger: Duration::ZERO,
                confirm_timeout: Duration::from_mins(2),
                healthy_for: Duration::from_secs(10),
                config_shadow: "config".to_owned(),
            },
            handlers: Handlers::default(),
        }
    }

    /// Sets the passphrase of the device's private key. If the key in the directory is not encrypted, the client encrypts it.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.overrides.secret = Some(secret);
        self
    }

    /// Sets the queue limits. Default: the limits stored in the queue file.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = Some(limits);
        self
    }

    /// Overrides the URL of the server's API. A path in the URL becomes the prefix of all request paths.
    pub fn server(mut self, url: &str) -> Self {
        self.overrides.server = Some(url.to_owned());
        self
    }

    /// Overrides the address of MQTT over TLS.
    pub fn mqtt(mut self, address: &str) -> Self {
        self.overrides.mqtt = Some(address.to_owned());
        self
    }

    /// Uses only HTTPS. Events, API requests and renewal work. Other items stay queued until a client with MQTT runs.
    pub fn without_mqtt(mut self) -> Self {
        self.overrides.is_without_mqtt = true;
        self
    }

    /// Verifies the server against the CAs in this file instead of those in the device directory.
    pub fn ca(mut self, file: impl AsRef<Path>) -> Self {
        self.overrides.ca = Some(file.as_ref().to_owned());
        self
    }

    /// Disables verification of the server's certificate. Use this only for experiments, never in production.
    pub fn danger_accept_any_server(mut self, accept: bool) -> Self {
        self.overrides.skips_verification = accept;
        self
    }

    /// Sets the device ID. With this and [`server`](Self::server), the directory does not need to be provisioned. A device
    /// without a certificate cannot use MQTT.
    pub fn device_id(mut self, id: &str) -> Self {
        self.overrides.device = Some(id.to_owned());
        self
    }

    /// Sends this API token with each API request.
    pub fn token(mut self, token: &str) -> Self {
        self.overrides.token = Some(token.to_owned().into());
        self
    }

    /// Uses a certificate and private key from outside the device directory. The client does not renew this certificate.
    pub fn certificate(mut self, certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        let certificate = certificate.as_ref();
        let key = key.as_ref();
        self.overrides.certificate = Some((certificate.to_owned(), key.to_owned()));
        self
    }

    /// Sets how long the client waits for data when it expects a response. Default: 30 seconds.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = timeout.clamp(Duration::from_millis(1), YEAR);
        self
    }

    /// Sets the retry backoff. The interval doubles from `initial` to `max`, and each delay is a
    /// random 25% to 100% of it. Default: one second and two minutes.
    pub fn backoff(mut self, initial: Duration, max: Duration) -> Self {
        self.settings.backoff = Backoff::new(initial.min(YEAR), max.min(YEAR));
        self
    }

    /// Sends up to `size` events per request (default: 100, maximum: 1,000). A smaller batch waits up to `linger` for more events
    /// (default: zero).
    pub fn event_batch(mut self, size: usize, linger: Duration) -> Self {
        self.settings.batch_size = size.clamp(1, BATCH_MAX);
        self.settings.linger = linger;
        self
    }

    /// Sets the time in which a new configuration must be applied and pass its test, or be rolled back. Default: two minutes.
    pub fn confirm_within(mut self, timeout: Duration) -> Self {
        self.settings.confirm_timeout = timeout.min(YEAR);
        self
    }

    /// Sets how long the health check must pass continuously to confirm a configuration. Default: ten seconds.
    pub fn healthy_for(mut self, duration: Duration) -> Self {
        self.settings.healthy_for = duration;
        self
    }

    /// Sets the name of the shadow that holds the configuration. Default: `config`.
    pub fn configuration_shadow(mut self, name: &str) -> Self {
        name.clone_into(&mut self.settings.config_shadow);
        self
    }

    /// Sets the handler that makes the application load a configuration.
    ///
    /// It receives a new configuration, or the last good one after a rollback or after the file was lost or modified. The file is
    /// written before the call. An error causes an immediate rollback, and operators see it as the reason.
    ///
    /// The handler is not called at every start: read the initial configuration with [`Client::configuration`]. A call that takes
    /// longer than [`confirm_within`](Self::confirm_within) counts as failed, and the next call does not wait for it.
    pub fn on_configuration(
        mut self,
        handler: impl Fn(&Configuration) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.handlers.configuration = Some(Arc::new(handler));
        self
    }

    /// Sets the application's health check. The client calls it every second while it tests a configuration.
    pub fn health_check(
        mut self,
        handler: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.handlers.health_check = Some(Arc::new(handler));
        self
    }

    /// Sets the command handler. A command runs at most once, even after a crash. Without a handler, commands are rejected.
    pub fn on_command(
        mut self,
        handler: impl Fn(&Execution) -> Outcome + Send + Sync + 'static,
    ) -> Self {
        self.handlers.command = Some(Box::new(handler));
        self
    }

    /// Sets the job handler, with the same rules as for commands. The client runs the job `{"operation": "renew-certificate"}`
    /// itself.
    pub fn on_job(
        mut self,
        handler: impl Fn(&Execution) -> Outcome + Send + Sync + 'static,
    ) -> Self {
        self.handlers.job = Some(Box::new(handler));
        self
    }

    /// Sets the handler that determines, at the next start, the outcome of an interrupted command or job, such as an update that
    /// reboots the device. Without a handler, the execution fails.
    pub fn on_interrupted(
        mut self,
        handler: impl Fn(&Execution) -> Outcome + Send + Sync + 'static,
    ) -> Self {
        self.handlers.interrupted = Some(Box::new(handler));
        self
    }

    /// Sets the handler for a shadow's delta, the part of `desired` that differs from `reported`. The client calls it when the
    /// delta changes and after each connect.
    pub fn on_delta(
        mut self,
        shadow: Option<&str>,
        handler: impl Fn(&Value) + Send + Sync + 'static,
    ) -> Self {
        let name = shadow.map(str::to_owned);
        self.handlers.deltas.insert(name, Box::new(handler));
        self
    }

    /// Starts the client. This needs no network. Only one client can use a directory at a time.
    pub fn start(self) -> Result<Client> {
        let Self {
            folder,
            settings,
            handlers,
            ..
        } = self;

        for name in handlers
            .deltas
            .keys()
            .flatten()
            .chain([&settings.config_shadow])
        {
            check_name("the shadow", name)?;
        }
        if settings.healthy_for >= settings.confirm_timeout {
            let reason = "it has to be longer than the time for which the health check has to pass";
            return Err(Error::invalid(
                "the time to confirm a configuration",
                reason,
            ));
        }

        let access = Access::new(&folder, self.overrides, settings.timeout)?;
        folder.create()?;
        let lock = folder.lock_client()?;
        Trials::restore(&folder, &access.settings)?;

        let queue = Queue::open(folder.file(folder::QUEUE))?;
        if let Some(limits) = &self.limits {
            queue.set_limits(limits)?;
        }

        if let Err(error) = folder.back_up_settings(&access.settings) {
            tracing::warn!(%error, "cannot save a backup copy of the server address");
        }
        if let Ok(Some(time_floor)) = files::read_json(&folder.file(folder::CLOCK)) {
            access.clock.set_floor(time_floor);
        }

        Client::start(Shared::new(folder, lock, queue, access, settings, handlers))
    }
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut builder = f.debug_struct("ClientBuilder");
        builder.field("dir", &self.folder.path());
        builder.finish_non_exhaustive()
    }
}
