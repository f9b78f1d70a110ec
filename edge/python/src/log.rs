//! Buffers the crate's log records until a Python thread passes them to `logging`.

use std::{
    fmt::{self, Write as _},
    sync::mpsc::{self, Receiver, SyncSender},
};

use parking_lot::Mutex;
use pyo3::prelude::*;
use tracing::{Event, Level, Subscriber, field::Field};
use tracing_subscriber::{
    Layer,
    filter::Targets,
    layer::{Context, SubscriberExt as _},
};

/// Maximum number of buffered records. Further ones are dropped, so that slow logging does not block the device.
const RECORDS_MAX: usize = 1024;

/// A `logging` level number and the message.
type Record = (u8, String);

struct Forwarder(SyncSender<Record>);

impl<S: Subscriber> Layer<S> for Forwarder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let written = match field.name() {
                "message" => write!(text, "{value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
            written.unwrap_or_default();
        });

        let level = match *event.metadata().level() {
            Level::ERROR => 40,
            Level::WARN => 30,
            Level::INFO => 20,
            _ => 10,
        };
        drop(self.0.try_send((level, text)));
    }
}

/// Source of log records. Only the first instance in a process receives them.
#[pyclass(frozen, module = "umbel_edge._native")]
pub(crate) struct Log(Mutex<Receiver<Record>>);

#[pymethods]
impl Log {
    #[new]
    fn new() -> Self {
        let (forwarder, records) = mpsc::sync_channel(RECORDS_MAX);
        let subscriber = tracing_subscriber::registry()
            .with(Forwarder(forwarder))
            .with(Targets::new().with_target("umbel_edge", Level::DEBUG));
        drop(tracing::subscriber::set_global_default(subscriber));
        Self(Mutex::new(records))
    }

    fn next_record(&self, py: Python<'_>) -> Option<Record> {
        py.detach(|| self.0.lock().recv().ok())
    }
}
