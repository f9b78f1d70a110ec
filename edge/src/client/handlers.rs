//! The application's code, and how it is called: it may panic, and it may never return.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use serde_json::Value;

use super::{Configuration, Execution, Outcome};

pub(super) type Apply = Arc<dyn Fn(&Configuration) -> Result<(), String> + Send + Sync>;
pub(super) type Check = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;
pub(super) type Execute = Box<dyn Fn(&Execution) -> Outcome + Send + Sync>;
pub(super) type Notice = Box<dyn Fn(&Value) + Send + Sync>;

#[derive(Default)]
pub(super) struct Handlers {
    pub(super) apply: Option<Apply>,
    pub(super) health: Option<Check>,
    pub(super) command: Option<Execute>,
    pub(super) job: Option<Execute>,
    pub(super) interrupted: Option<Execute>,
    /// By the name of the shadow.
    pub(super) deltas: BTreeMap<Option<String>, Notice>,
}

/// Calls a handler; a panic is its failure.
pub(super) fn call<T>(handler: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(handler)).map_err(|_panic| "the handler panicked".to_owned())
}

/// Calls a handler on a thread of its own, which is left behind if time runs out.
pub(super) fn call_within(
    within: Duration,
    handler: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> Result<(), String> {
    let (tell, told) = mpsc::sync_channel(1);
    let thread = thread::Builder::new().name("umbel-handler".to_owned());
    let spawned = thread.spawn(move || drop(tell.send(call(handler).flatten())));
    spawned.map_err(|error| error.to_string())?;
    let late = |_late| Err("no answer in time".to_owned());
    told.recv_timeout(within).unwrap_or_else(late)
}
