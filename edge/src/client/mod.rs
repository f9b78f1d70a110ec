//! The client: one thread per task. The threads share one connection and one [`shared::Shared`].
//!
//! | Thread | Task |
//! | --- | --- |
//! | [`connection`] | Maintains the MQTT connection and dispatches messages to the other threads |
//! | [`delivery`], twice | Delivers the two lanes of the queue |
//! | [`configuration`] | Tests configurations and rolls them back |
//! | [`commands`], [`jobs`] | Run each [`execution`] at most once |
//! | [`shadow`] | Passes deltas to the application |
//! | [`renewal`] | Renews the certificate and records the server's time |

mod access;
mod builder;
mod commands;
mod configuration;
mod connection;
mod delivery;
mod execution;
mod firmware;
mod handlers;
mod jobs;
mod renewal;
mod shadow;
mod shared;

use std::{
    fmt,
    path::Path,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde_json::{Value, json};

pub(crate) use self::configuration::Trials;
use self::shared::Shared;
pub use self::{
    builder::ClientBuilder,
    configuration::Configuration,
    execution::{Execution, ExecutionKind, Outcome},
    firmware::Firmware,
};
use crate::{Error, Identity, Item, Queue, Response, Result, Status, http::JSON, queue::Lane};

/// Poll interval of [`Client::flush`].
const FLUSH_POLL: Duration = Duration::from_millis(20);

/// A running device client. It stays connected, delivers the queue, renews the certificate and calls the application's handlers.
///
/// It runs on its own threads, and starts without a network. Dropping the client stops it.
///
/// ```no_run
/// use serde_json::json;
/// use umbel_edge::{Client, Item};
///
/// let client = Client::builder("/var/lib/lamp")
///     .on_delta(None, |delta| eprintln!("should change: {delta}"))
///     .start()?;
/// client.send(&Item::report(None, json!({"on": true}))?)?;
/// client.send(&Item::telemetry(json!({"watts": 7.5}))?)?;
/// # Ok::<(), umbel_edge::Error>(())
/// ```
pub struct Client {
    shared: Arc<Shared>,
    /// The threads that call handlers. The others can block on the network, so they are not joined.
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Client {
    /// Returns a builder for the device with this directory.
    pub fn builder(dir: impl AsRef<Path>) -> ClientBuilder {
        ClientBuilder::new(dir.as_ref())
    }

    fn start(shared: Shared) -> Result<Self> {
        let client = Self {
            shared: Arc::new(shared),
            threads: Mutex::default(),
        };

        client.spawn("umbel-events", |shared| delivery::run(shared, Lane::Https))?;
        client.spawn("umbel-messages", |shared| delivery::run(shared, Lane::Mqtt))?;
        client.spawn("umbel-renewal", |shared| renewal::run(shared))?;

        if client.shared.access.broker.is_some() {
            client.spawn("umbel-connect", connection::run)?;
            let join_on_stop = |thread| client.threads.lock().push(thread);
            join_on_stop(client.spawn("umbel-config", |shared| configuration::run(shared))?);
            join_on_stop(client.spawn("umbel-commands", |shared| commands::run(shared))?);
            join_on_stop(client.spawn("umbel-jobs", |shared| jobs::run(shared))?);
            join_on_stop(client.spawn("umbel-deltas", |shared| shadow::run(shared))?);
        }
        Ok(client)
    }

    /// Returns the device ID.
    pub fn device_id(&self) -> &str {
        &self.shared.access.device
    }

    /// Queues an item, and returns its ID as soon as it is on disk. The client delivers it as soon as possible, at least once.
    pub fn send(&self, item: &Item) -> Result<String> {
        let id = self.shared.queue.push(item)?;
        self.shared.state.update(|state| state.pushes += 1);
        Ok(id)
    }

    /// Returns the queue. The client notices new items within half a second, including those from other processes.
    pub fn queue(&self) -> &Queue {
        &self.shared.queue
    }

    /// Waits until the queue is empty. After [`Error::Timeout`], the remaining items stay queued and are sent later.
    pub fn flush(&self, timeout: Duration) -> Result<()> {
        let shared = &self.shared;
        let started_at = Instant::now();
        shared.state.update(|state| state.flushes += 1);
        while shared.queue.stats()?.items > 0 {
            let remaining = timeout.saturating_sub(started_at.elapsed());
            if remaining.is_zero() || !shared.sleep(remaining.min(FLUSH_POLL)) {
                return Err(Error::timeout("the queue to be empty"));
            }
        }
        Ok(())
    }

    /// Waits until MQTT is connected. On timeout, the error gives the reason.
    pub fn wait_connected(&self, timeout: Duration) -> Result<()> {
        self.shared.wait_for_connection(timeout).map(drop)
    }

    /// Reads a named shadow, or the classic shadow for `None`. The document has `state`, `metadata` and `version`.
    pub fn shadow(&self, name: Option<&str>) -> Result<Option<Value>> {
        shadow::get(&self.shared, &*self.shared.link()?, name)
    }

    /// Updates a shadow with a `state` such as `{"reported": {…}}`, and returns the server's response. Fails without a
    /// connection. To queue an update instead, use [`Item::report`].
    pub fn update_shadow(&self, name: Option<&str>, state: Value) -> Result<Value> {
        shadow::update(&self.shared, &*self.shared.link()?, name, state)
    }

    /// Deletes a shadow, if it exists.
    pub fn delete_shadow(&self, name: Option<&str>) -> Result<()> {
        let connection = self.shared.link()?;
        let result = shadow::send_request(&self.shared, &connection, name, "delete", json!({}));
        shadow::none_if_not_found(result).map(drop)
    }

    /// Returns the current configuration. This needs no network.
    pub fn configuration(&self) -> Result<Configuration> {
        Ok(Configuration::from_desired(&self.shared.folder.desired()?))
    }

    /// Renews the certificate now, and returns after the server has accepted the new one. The client also renews automatically
    /// after two thirds of the certificate's lifetime.
    pub fn renew(&self) -> Result<Identity> {
        renewal::renew(&self.shared)
    }

    /// Sends one API request as this device, without retries. `path` can include a query. Every HTTP status is returned as a
    /// response. The response body is limited to 256 MiB.
    pub fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Response> {
        let body = body.map(Value::to_string);
        let body = body.as_ref().map(|text| (JSON, text.as_bytes()));
        let method = method.to_ascii_uppercase();
        self.shared.access.http()?.send(&method, path, body)
    }

    /// Returns the device's status.
    pub fn status(&self) -> Result<Status> {
        let shared = &self.shared;
        let live_status =
            |state: &mut shared::State| (!state.is_stopping).then(|| state.status.clone());
        let chain = shared.access.chain()?;
        let identity = chain.map(|chain| chain.identity(self.device_id()));
        Status::from_parts(
            &shared.folder,
            Some(self.device_id().to_owned()),
            identity,
            shared.state.with(live_status),
            Some(&shared.queue),
        )
    }

    /// Disconnects, waits for running handlers, and releases the directory. A configuration that is being tested is rolled back.
    /// Queued items stay on disk.
    pub fn stop(&self) {
        self.shared.stop();
        let threads = std::mem::take(&mut *self.threads.lock());
        // Skip the current thread, because a handler may call `stop`.
        let others = threads.into_iter();
        for other in others.filter(|other| other.thread().id() != thread::current().id()) {
            if other.join().is_err() {
                tracing::error!("a client thread panicked");
            }
        }
        self.shared.unlock_folder();
    }

    fn spawn(&self, name: &str, work: fn(&Arc<Shared>)) -> Result<JoinHandle<()>> {
        let shared = Arc::clone(&self.shared);
        let thread = thread::Builder::new().name(name.to_owned());
        let spawned = thread.spawn(move || work(&shared));
        spawned.map_err(|error| Error::file(self.shared.folder.path(), error))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stop();
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut client = f.debug_struct("Client");
        client.field("device_id", &self.device_id());
        client.finish_non_exhaustive()
    }
}
