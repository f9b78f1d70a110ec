//! Calls the application's handlers, which may panic or never return.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use serde_json::Value;

use super::{Configuration, Execution, Outcome};

pub(super) type ConfigurationHandler =
    Arc<dyn Fn(&Configuration) -> Result<(), String> + Send + Sync>;
pub(super) type HealthCheck = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;
pub(super) type ExecutionHandler = Box<dyn Fn(&Execution) -> Outcome + Send + Sync>;
pub(super) type DeltaHandler = Box<dyn Fn(&Value) + Send + Sync>;

#[derive(Default)]
pub(super) struct Handlers {
    pub(super) configuration: Option<ConfigurationHandler>,
    pub(super) health_check: Option<HealthCheck>,
    pub(super) command: Option<ExecutionHandler>,
    pub(super) job: Option<ExecutionHandler>,
    pub(super) firmware: Option<super::firmware::FirmwareHandlers>,
    pub(super) interrupted: Option<ExecutionHandler>,
    /// Keyed by shadow name.
    pub(super) deltas: BTreeMap<Option<String>, DeltaHandler>,
}

/// Calls a handler, and converts a panic to an error.
pub(super) fn call<T>(handler: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(handler)).map_err(|_panic| "the handler panicked".to_owned())
}

/// Calls a handler on its own thread, which is abandoned on timeout.
pub(super) fn call_with_timeout(
    timeout: Duration,
    handler: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> Result<(), String> {
    let (sender, receiver) = mpsc::sync_channel(1);
    let thread = thread::Builder::new().name("umbel-handler".to_owned());
    let spawned = thread.spawn(move || drop(sender.send(call(handler).flatten())));
    spawned.map_err(|error| error.to_string())?;
    let timed_out = |_error| Err("no answer in time".to_owned());
    receiver.recv_timeout(timeout).unwrap_or_else(timed_out)
}
