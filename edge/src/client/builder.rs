//! What an application can say about its client.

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

/// What the server takes in one request.
const BATCH_MAX: usize = 1000;
/// Longer times are taken as this one, so that they can be added to a moment.
const YEAR: Duration = Duration::from_hours(365 * 24);

/// Describes a [`Client`]. A provisioned folder needs nothing but [`start`](Self::start).
///
/// Handlers run on the client's threads, one call of each at a time. A handler that panics has failed.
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
#[must_use = "nothing happens before `start`"]
pub struct ClientBuilder {
    folder: Folder,
    limits: Option<Limits>,
    wishes: Wishes,
    settings: Settings,
    handlers: Handlers,
}

/// What is to be otherwise than the folder says.
#[derive(Default)]
pub(super) struct Wishes {
    pub(super) device: Option<String>,
    pub(super) server: Option<String>,
    pub(super) mqtt: Option<String>,
    pub(super) is_without_mqtt: bool,
    pub(super) ca: Option<PathBuf>,
    pub(super) is_blind: bool,
    pub(super) token: Option<Zeroizing<String>>,
    pub(super) certificate: Option<(PathBuf, PathBuf)>,
    pub(super) secret: Option<Secret>,
}

pub(super) struct Settings {
    pub(super) timeout: Duration,
    pub(super) backoff: Backoff,
    pub(super) batch: usize,
    pub(super) linger: Duration,
    pub(super) confirm_within: Duration,
    pub(super) healthy_for: Duration,
    pub(super) shadow: String,
}

impl ClientBuilder {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            folder: Folder::new(dir),
            limits: None,
            wishes: Wishes::default(),
            settings: Settings {
                timeout: Duration::from_secs(30),
                backoff: Backoff::new(Duration::from_secs(1), Duration::from_mins(2)),
                batch: 100,
                linger: Duration::ZERO,
                confirm_within: Duration::from_mins(2),
                healthy_for: Duration::from_secs(10),
                shadow: "config".to_owned(),
            },
            handlers: Handlers::default(),
        }
    }

    /// Opens the device's key. A key in the folder that is not encrypted yet gets encrypted.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.wishes.secret = Some(secret);
        self
    }

    /// The limits of the queue. Without this, those in its file stay.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = Some(limits);
        self
    }

    /// The server's API, in place of the one in the folder. It may have a path, which goes before all others.
    pub fn server(mut self, url: &str) -> Self {
        self.wishes.server = Some(url.to_owned());
        self
    }

    /// MQTT over TLS, in place of the address in the folder.
    pub fn mqtt(mut self, address: &str) -> Self {
        self.wishes.mqtt = Some(address.to_owned());
        self
    }

    /// Speaks HTTPS only: events, requests and renewal work, and other items wait for a client that speaks MQTT.
    pub fn without_mqtt(mut self) -> Self {
        self.wishes.is_without_mqtt = true;
        self
    }

    /// A file with the authorities that may have signed the server's certificate, in place of those in the folder.
    pub fn ca(mut self, file: impl AsRef<Path>) -> Self {
        self.wishes.ca = Some(file.as_ref().to_owned());
        self
    }

    /// Believes anybody who claims to be the server. For trying things, never for a fleet.
    pub fn danger_accept_any_server(mut self, is_any: bool) -> Self {
        self.wishes.is_blind = is_any;
        self
    }

    /// The name of the device. With this and [`server`](Self::server) a folder need not be provisioned; a device without a
    /// certificate speaks no MQTT.
    pub fn device_id(mut self, id: &str) -> Self {
        self.wishes.device = Some(id.to_owned());
        self
    }

    /// A token to show with each request to the API.
    pub fn token(mut self, token: &str) -> Self {
        self.wishes.token = Some(token.to_owned().into());
        self
    }

    /// A certificate and its key that lie outside the folder. Somebody else renews them.
    pub fn certificate(mut self, certificate: impl AsRef<Path>, key: impl AsRef<Path>) -> Self {
        let (certificate, key) = (certificate.as_ref(), key.as_ref());
        self.wishes.certificate = Some((certificate.to_owned(), key.to_owned()));
        self
    }

    /// How long the server may be silent when it owes an answer. 30 seconds by default.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = timeout.clamp(Duration::from_millis(1), YEAR);
        self
    }

    /// The rests between tries double from `first` to `longest`, and each is drawn from a quarter to all of that. One second
    /// and two minutes by default.
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.settings.backoff = Backoff::new(first.min(YEAR), longest.min(YEAR));
        self
    }

    /// Sends up to `size` events in a request (100; at most 1,000), and lets fewer wait so long for more (not at all).
    pub fn event_batch(mut self, size: usize, linger: Duration) -> Self {
        self.settings.batch = size.clamp(1, BATCH_MAX);
        self.settings.linger = linger;
        self
    }

    /// How long a new configuration has to be applied and prove itself before the device goes back. Two minutes by default.
    pub fn confirm_within(mut self, time: Duration) -> Self {
        self.settings.confirm_within = time.min(YEAR);
        self
    }

    /// How long the health check has to pass without a break for that. Ten seconds by default.
    pub fn healthy_for(mut self, time: Duration) -> Self {
        self.settings.healthy_for = time;
        self
    }

    /// The shadow that has the configuration, if the server does not call it `config`.
    pub fn configuration_shadow(mut self, name: &str) -> Self {
        name.clone_into(&mut self.settings.shadow);
        self
    }

    /// Makes the application run a configuration: a new one, or the last good one, to go back or because its file was lost
    /// or changed. The file has it by then. An error makes the device go back at once, and is what operators see as the
    /// reason.
    ///
    /// It is not called at each start: [`Client::configuration`] says what to start with. A call that outlasts
    /// [`confirm_within`](Self::confirm_within) has failed, and the next one does not wait for it.
    pub fn on_configuration(
        mut self,
        handler: impl Fn(&Configuration) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.handlers.apply = Some(Arc::new(handler));
        self
    }

    /// Says whether the application is well. It is asked each second while a configuration is on trial.
    pub fn health_check(
        mut self,
        handler: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.handlers.health = Some(Arc::new(handler));
        self
    }

    /// Carries out a command, at most once whatever is killed when. Without a handler, commands are rejected.
    pub fn on_command(
        mut self,
        handler: impl Fn(&Execution) -> Outcome + Send + Sync + 'static,
    ) -> Self {
        self.handlers.command = Some(Box::new(handler));
        self
    }

    /// The same for jobs. The client does the job `{"operation": "renew-certificate"}` itself.
    pub fn on_job(
        mut self,
        handler: impl Fn(&Execution) -> Outcome + Send + Sync + 'static,
    ) -> Self {
        self.handlers.job = Some(Box::new(handler));
        self
    }

    /// Says after a start what has become of a command or job that was running when the process ended: of an update that
    /// reboots, say. Without a handler, it has failed.
    pub fn on_interrupted(
        mut self,
        handler: impl Fn(&Execution) -> Outcome + Send + Sync + 'static,
    ) -> Self {
        self.handlers.interrupted = Some(Box::new(handler));
        self
    }

    /// Hears where `desired` of a shadow differs from `reported`: when that changes, and after each connect.
    pub fn on_delta(
        mut self,
        shadow: Option<&str>,
        handler: impl Fn(&Value) + Send + Sync + 'static,
    ) -> Self {
        let name = shadow.map(str::to_owned);
        self.handlers.deltas.insert(name, Box::new(handler));
        self
    }

    /// Starts the client. It needs no network for that. A folder has one client at a time.
    pub fn start(self) -> Result<Client> {
        let Self {
            folder,
            settings,
            handlers,
            ..
        } = self;
        for name in handlers.deltas.keys().flatten().chain([&settings.shadow]) {
            check_name("the shadow", name)?;
        }
        if settings.healthy_for >= settings.confirm_within {
            let reason = "it has to be longer than the time for which the health check has to pass";
            return Err(Error::invalid(
                "the time to confirm a configuration",
                reason,
            ));
        }
        let access = Access::new(&folder, self.wishes, settings.timeout)?;
        folder.create()?;
        let lock = folder.lock_client()?;
        Trials::restore(&folder, &access.home)?;
        let queue = Queue::open(folder.file(folder::QUEUE))?;
        if let Some(limits) = &self.limits {
            queue.set_limits(limits)?;
        }
        if let Err(error) = folder.keep_copy(&access.home) {
            tracing::warn!(%error, "cannot save a backup copy of the server address");
        }
        if let Ok(Some(floor)) = files::read_json(&folder.file(folder::CLOCK)) {
            access.clock.set_floor(floor);
        }
        Client::start(Shared::new(
            (folder, lock),
            queue,
            access,
            settings,
            handlers,
        ))
    }
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut builder = to.debug_struct("ClientBuilder");
        builder.field("dir", &self.folder.path());
        builder.finish_non_exhaustive()
    }
}
