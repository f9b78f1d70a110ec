//! State that the client's threads share, and functions to wait on it.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::File,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use super::{Execution, access::Access, builder::Settings, handlers::Handlers};
use crate::{
    Error, Queue, Result, folder::Folder, monitor::Monitor, mqtt::MqttConnection,
    status::LiveStatus,
};

/// Interval at which the device polls without a notification, because one can be lost between two nodes.
const POLL_INTERVAL: Duration = Duration::from_hours(1);

pub(super) struct Shared {
    pub(super) folder: Folder,
    pub(super) queue: Queue,
    pub(super) access: Access,
    pub(super) settings: Settings,
    pub(super) handlers: Handlers,
    pub(super) state: Monitor<State>,
    /// Held during a renewal.
    pub(super) renewal_lock: Mutex<()>,
    /// The lock on the device directory, held while this file is open.
    folder_lock: Mutex<Option<File>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) is_stopping: bool,
    /// The connection that is open or being opened.
    pub(super) connection: Option<Arc<MqttConnection>>,
    /// The same connection, after it has subscribed.
    pub(super) ready_connection: Option<Arc<MqttConnection>>,
    /// A renewal closed the connection and waits for the next one.
    pub(super) should_reconnect: bool,
    /// Counters. A thread waits for one to differ from the value that it last saw.
    pub(super) connects: u64,
    pub(super) pushes: u64,
    pub(super) flushes: u64,
    /// Data to fetch from the server.
    pub(super) pending_fetches: BTreeSet<PendingFetch>,
    pub(super) commands: VecDeque<Execution>,
    pub(super) status: LiveStatus,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PendingFetch {
    Configuration,
    Jobs,
    Deltas,
}

impl Shared {
    pub(super) fn new(
        folder: Folder,
        folder_lock: File,
        queue: Queue,
        access: Access,
        settings: Settings,
        handlers: Handlers,
    ) -> Self {
        let shared = Self {
            folder,
            queue,
            access,
            settings,
            handlers,
            state: Monitor::default(),
            renewal_lock: Mutex::default(),
            folder_lock: Mutex::new(Some(folder_lock)),
        };

        let broker = shared.access.broker.as_ref().map(ToString::to_string);
        let server = shared.access.server.as_ref().map(|server| &server.url);
        shared.update_status(|status| status.server = broker.or_else(|| server.cloned()));
        shared
    }

    /// Returns the open connection.
    pub(super) fn link(&self) -> Result<Arc<MqttConnection>> {
        self.wait_for_connection(Duration::ZERO)
    }

    pub(super) fn wait_for_connection(&self, timeout: Duration) -> Result<Arc<MqttConnection>> {
        let not_connected = |reason: &str| Error::NotConnected {
            reason: reason.to_owned(),
        };
        if self.access.broker.is_none() {
            return Err(not_connected("this client speaks no MQTT"));
        }

        let result = self.state.wait(timeout, |state| {
            let stopped = state
                .is_stopping
                .then(|| Err(not_connected("the client has stopped")));
            stopped.or_else(|| state.ready_connection.clone().map(Ok))
        });
        result.unwrap_or_else(|| {
            let error = self
                .state
                .with(|state| state.status.connection_error.clone());
            Err(not_connected(
                error.as_deref().unwrap_or("it is connecting"),
            ))
        })
    }

    /// Waits until `condition` returns true or the time runs out. Returns false if the client
    /// stops.
    pub(super) fn wait_until(
        &self,
        timeout: Duration,
        mut condition: impl FnMut(&mut State) -> bool,
    ) -> bool {
        let is_stopping = self.state.wait(timeout, |state| {
            (state.is_stopping || condition(state)).then_some(state.is_stopping)
        });
        is_stopping != Some(true)
    }

    pub(super) fn sleep(&self, duration: Duration) -> bool {
        self.wait_until(duration, |_| false)
    }

    /// Waits after a failure. A new connection ends the wait early, unless the server requested the delay.
    pub(super) fn sleep_after_error(&self, error: &Error, delay: Duration) -> bool {
        let connects_before = self.state.with(|state| state.connects);
        let has_retry_after = error.retry_after().is_some();
        self.wait_until(delay, |state| {
            !has_retry_after && state.connects > connects_before
        })
    }

    /// Retries an operation on the connection until it succeeds or fails permanently. Returns `None` if the client stops.
    pub(super) fn with_retry<T>(
        &self,
        mut work: impl FnMut(&MqttConnection) -> Result<T>,
    ) -> Option<Result<T>> {
        let mut backoff = self.settings.backoff;
        loop {
            let connection = self.wait_for_connection(Duration::MAX).ok()?;
            match work(&connection) {
                Err(error) if error.is_transient() || matches!(error, Error::Denied { .. }) => {
                    tracing::debug!(%error, "trying again");
                    if !self.sleep_after_error(&error, backoff.next_delay(None)) {
                        return None;
                    }
                },
                result => return Some(result),
            }
        }
    }

    /// Waits until work is due. Returns false if the client stops.
    pub(super) fn wait_for_fetch(&self, fetch: &PendingFetch) -> bool {
        self.wait_until(POLL_INTERVAL, |state| state.pending_fetches.remove(fetch))
    }

    /// Updates the status, which other processes can also read.
    pub(super) fn update_status(&self, change: impl FnOnce(&mut LiveStatus)) {
        let folder_lock = self.folder_lock.lock();
        let new_status = self.state.update(|state| {
            let old_status = state.status.clone();
            change(&mut state.status);
            state.status.set_booted_at(self.access.clock.booted_at());
            (state.status != old_status).then(|| state.status.clone())
        });
        if let (Some(file), Some(status)) = (&*folder_lock, new_status) {
            status.write(file);
        }
    }

    pub(super) fn stop(&self) {
        let connection = self.state.update(|state| {
            state.is_stopping = true;
            state.connection.take()
        });
        if let Some(connection) = connection {
            connection.close();
        }
        self.access.abort_requests();
    }

    pub(super) fn unlock_folder(&self) {
        drop(self.folder_lock.lock().take());
    }
}
