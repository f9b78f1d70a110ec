//! Device status, for operators and monitoring.

use std::{
    fmt,
    fs::{File, TryLockError},
    io::ErrorKind,
    os::unix::fs::FileExt as _,
    path::Path,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    Error, Identity, Queue, QueueStats, Result,
    certificate::Chain,
    client::Trials,
    clock::{self, DAY, format_time},
    error::sanitize_line,
    files,
    folder::{self, Folder},
    monitor::sleep,
    queue::Lane,
};

/// Size of the status that a client writes. It is fixed, so that the write succeeds on a full disk.
const LIVE_BYTES: usize = 8192;

/// The status of a device. `Display` prints a short summary.
///
/// ```no_run
/// let status = umbel_edge::Status::read("/var/lib/door")?;
/// for problem in status.problems() {
///     eprintln!("{problem}");
/// }
/// # Ok::<(), umbel_edge::Error>(())
/// ```
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// The device ID.
    pub device_id: Option<String>,
    /// Whether a client is running in the directory.
    pub is_running: bool,
    /// Whether MQTT is connected. For a client without MQTT, whether its last delivery succeeded.
    pub is_connected: bool,
    /// The address that the client connects to.
    pub server: Option<String>,
    /// Time since the client connected or disconnected.
    pub since_seconds: Option<u64>,
    /// Why the client is not connected.
    pub connection_error: Option<String>,
    /// Why queue delivery is failing.
    pub delivery_error: Option<String>,
    /// Why certificate renewal is failing.
    pub renewal_error: Option<String>,
    /// How far the system clock is ahead of the server's (negative if behind). `None` unless the offset is at least a minute.
    pub clock_offset_seconds: Option<i64>,
    /// The device certificate.
    pub certificate: Option<Identity>,
    /// The configuration versions.
    pub configuration: ConfigurationStatus,
    /// The queue statistics.
    pub queue: QueueStats,
}

/// The confirmed, tested and failed configuration versions of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ConfigurationStatus {
    /// The last version that passed its test.
    pub confirmed: Option<String>,
    /// The version that is being tested.
    pub on_trial: Option<String>,
    /// The version that was rolled back.
    pub failed: Option<String>,
    /// The reason for the rollback.
    pub failure: Option<String>,
}

/// The part of the status that only the running client knows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LiveStatus {
    pub(crate) server: Option<String>,
    is_connected: bool,
    since_uptime: Option<i64>,
    pub(crate) connection_error: Option<String>,
    events_error: Option<String>,
    messages_error: Option<String>,
    pub(crate) renewal_error: Option<String>,
    /// The boot time by the server's clock.
    booted_at: Option<i64>,
}

impl LiveStatus {
    pub(crate) fn set_connection(&mut self, result: Result<(), String>) {
        if self.is_connected != result.is_ok() || self.since_uptime.is_none() {
            self.since_uptime = Some(clock::uptime());
        }
        self.is_connected = result.is_ok();
        self.connection_error = result.err();
    }

    /// Ignores small fluctuations, because each change causes a write.
    pub(crate) fn set_booted_at(&mut self, booted_at: Option<i64>) {
        if self
            .booted_at
            .zip(booted_at)
            .is_none_or(|(old, new)| (old - new).abs() > 5000)
        {
            self.booted_at = booted_at;
        }
    }

    pub(crate) fn delivery_error(&mut self, lane: Lane) -> &mut Option<String> {
        match lane {
            Lane::Https => &mut self.events_error,
            Lane::Mqtt => &mut self.messages_error,
        }
    }

    pub(crate) fn write(&self, file: &File) {
        let mut text = serde_json::to_vec(self).unwrap_or_default();
        text.resize(LIVE_BYTES, b' ');
        if let Err(error) = file.write_all_at(&text, 0) {
            tracing::warn!(%error, "cannot write the status file");
        }
    }

    /// Returns `None` if no client has locked the file.
    fn read(path: &Path) -> Result<Option<Self>> {
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|error| Error::file(path, error))?,
        };
        match file.try_lock_shared() {
            Ok(()) => return Ok(None),
            Err(TryLockError::WouldBlock) => {},
            Err(TryLockError::Error(error)) => return Err(Error::file(path, error)),
        }

        // Retry, because the file may be partially written.
        for _ in 0..10 {
            if let Ok(status) = files::read_json(path) {
                return Ok(status);
            }
            sleep(Duration::from_millis(20));
        }
        Ok(Some(Self::default()))
    }
}

impl Status {
    /// Reads the status from a device directory, whether or not a client is running. This needs no passphrase and no network.
    pub fn read(dir: impl AsRef<Path>) -> Result<Self> {
        let folder = Folder::new(dir.as_ref());
        let live_status = LiveStatus::read(&folder.file(folder::CLIENT))?;

        let certificate_path = folder.file(folder::CERTIFICATE);
        let queue = folder.file(folder::QUEUE);
        let chain = files::exists(&certificate_path)?.then(|| Chain::read(&certificate_path));
        let queue = files::exists(&queue)?.then(|| Queue::open(&queue));
        let chain = chain.transpose()?;
        let queue = queue.transpose()?;
        if chain.is_none() && queue.is_none() {
            return Err(folder.not_provisioned("it has no certificate"));
        }

        let device = folder.connection_settings()?.device_id;
        let device = device.or_else(|| chain.as_ref()?.common_name.clone());
        let identity = chain.map(|chain| chain.identity(device.as_deref().unwrap_or_default()));
        Self::from_parts(&folder, device, identity, live_status, queue.as_ref())
    }

    pub(crate) fn from_parts(
        folder: &Folder,
        device_id: Option<String>,
        certificate: Option<Identity>,
        live_status: Option<LiveStatus>,
        queue: Option<&Queue>,
    ) -> Result<Self> {
        let is_running = live_status.is_some();
        let live_status = live_status.unwrap_or_default();
        let since_ms = live_status
            .since_uptime
            .map(|since_ms| clock::uptime() - since_ms);
        let clock_offset_ms = live_status
            .booted_at
            .map(|booted_at| clock::system() - (booted_at + clock::uptime()));
        let clock_offset_ms =
            clock_offset_ms.filter(|clock_offset_ms| clock_offset_ms.abs() >= clock::TOLERANCE);

        Ok(Self {
            device_id,
            is_running,
            is_connected: live_status.is_connected,
            server: live_status.server,
            since_seconds: since_ms.map(|since_ms| clock::duration(since_ms).as_secs()),
            connection_error: live_status.connection_error,
            delivery_error: live_status.events_error.or(live_status.messages_error),
            renewal_error: live_status.renewal_error,
            clock_offset_seconds: clock_offset_ms.map(|clock_offset_ms| clock_offset_ms / 1000),
            certificate,
            configuration: Trials::status(folder),
            queue: queue.map(Queue::stats).transpose()?.unwrap_or_default(),
        })
    }

    /// Returns one sentence for each current problem. Empty if the device is healthy.
    pub fn problems(&self) -> Vec<String> {
        let ConfigurationStatus {
            failed, failure, ..
        } = &self.configuration;
        let dead_letters = self.queue.dead_letters;
        let expired = self
            .certificate
            .as_ref()
            .filter(|certificate| self.millis_until_expiry(certificate) < 0);

        let problems = [
            (!self.is_connected).then(|| self.connection_line()),
            self.delivery_error
                .as_ref()
                .map(|error| format!("the queue is blocked: {error}")),
            self.queue
                .is_disk_full
                .then(|| "the disk is full: nothing more is queued".to_owned()),
            (dead_letters > 0)
                .then(|| format!("dead letters: {dead_letters}; see `umbel-edge dead-letters`")),
            self.renewal_error
                .as_ref()
                .map(|error| format!("the certificate is not renewed: {error}")),
            expired.map(|_| "the certificate has expired, or the clock is wrong".to_owned()),
            failed
                .as_ref()
                .zip(failure.as_ref())
                .map(|(version, error)| format!("configuration {version} has failed: {error}")),
        ];
        problems.into_iter().flatten().collect()
    }

    /// Returns the milliseconds until a certificate expires.
    fn millis_until_expiry(&self, certificate: &Identity) -> i64 {
        let now = clock::system() - self.clock_offset_seconds.unwrap_or(0) * 1000;
        clock::unix_millis(certificate.not_after) - now
    }

    fn connection_line(&self) -> String {
        let server = self.server.as_deref().unwrap_or("the server");
        let since = self
            .since_seconds
            .map(|since| format!(" for {}", span(since)));
        let since = since.unwrap_or_default();
        match &self.connection_error {
            _ if !self.is_running => "not connected: no client runs (`umbel-edge run`)".to_owned(),
            _ if self.is_connected => format!("connected to {server}{since}"),
            Some(error) => format!("not connected{since}: {error}"),
            None => format!("not connected yet to {server}"),
        }
    }

    fn configuration_line(&self) -> String {
        let ConfigurationStatus {
            confirmed,
            on_trial,
            failed,
            ..
        } = &self.configuration;

        let confirmed = confirmed.as_deref().unwrap_or("none confirmed");
        match (on_trial, failed) {
            (_, Some(version)) => format!("{confirmed}; rolled back from {version}"),
            (Some(version), None) => format!("{confirmed}; {version} is on trial"),
            (None, None) => confirmed.to_owned(),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut write_row =
            |name: &str, text: &str| writeln!(f, "{name:<14} {}", sanitize_line(text));
        write_row(
            "device",
            self.device_id.as_deref().unwrap_or("not provisioned"),
        )?;
        write_row("connection", &self.connection_line())?;

        let queue = &self.queue;
        let waiting = queue.oldest_age_seconds.map(|age| {
            let items = queue.items;
            let size_kib = queue.bytes.div_ceil(1024);
            let age = span(age);
            format!("{items} waiting ({size_kib} KiB), the oldest for {age}")
        });
        let waiting = waiting.as_deref().unwrap_or("empty");
        write_row(
            "queue",
            &format!("{waiting}; {} delivered", queue.delivered),
        )?;

        let losses = [
            (queue.dropped_full, "dropped for newer ones"),
            (queue.dropped_old, "dropped for their age"),
            (queue.refused, "rejected by a full queue"),
            (queue.rejected, "refused by the server"),
            (queue.dropped_damaged, "lost with a damaged file"),
            (queue.repairs, "repair(s) of the file"),
        ];
        for (count, label) in losses.into_iter().filter(|(count, _)| *count > 0) {
            write_row("", &format!("{count} {label}"))?;
        }

        if let Some(certificate) = &self.certificate {
            let expiry = format_time(certificate.not_after);
            let renewal = format_time(certificate.renew_at);
            let days_left = self.millis_until_expiry(certificate).max(0) / DAY;
            write_row(
                "certificate",
                &format!("expires {expiry} (in {days_left} days), renewed from {renewal}"),
            )?;
        }

        write_row("configuration", &self.configuration_line())?;
        if let Some(offset) = self.clock_offset_seconds {
            let direction = if offset > 0 { "ahead of" } else { "behind" };
            write_row(
                "clock",
                &format!("{} {direction} the server's", span(offset.unsigned_abs())),
            )?;
        }

        // Skip the first problem, which repeats the connection status.
        let mut problems = self
            .problems()
            .into_iter()
            .skip((!self.is_connected).into());
        problems.try_for_each(|problem| write_row("problem", &problem))
    }
}

fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}
