//! Converts errors, JSON and durations between the crate and Python.

use std::{fmt::Display, time::Duration};

use pyo3::prelude::*;
use serde::Serialize;
use serde_json::Value;
use umbel_edge::Error;

/// Upper limit of a duration. Adding a longer one to an instant could overflow.
const SECONDS_MAX: f64 = 1e9;

/// Creates an exception of a class in `umbel_edge.errors`.
pub(crate) fn exception(class: &str, text: impl Display, is_transient: bool) -> PyErr {
    let made = Python::attach(|py| {
        let class = py.import("umbel_edge.errors")?.getattr(class)?;
        let made = class.call1((text.to_string(),))?;
        made.setattr("is_transient", is_transient)?;
        Ok(PyErr::from_value(made))
    });
    made.unwrap_or_else(|failure| failure)
}

pub(crate) fn invalid(text: impl Display) -> PyErr {
    exception("InvalidError", text, false)
}

/// Converts an error to the matching exception.
pub(crate) fn raise(error: Error) -> PyErr {
    let class = match &error {
        Error::Invalid { .. } => "InvalidError",
        Error::File { .. } => "FileError",
        Error::DiskFull { .. } => "DiskFullError",
        Error::QueueFull { .. } => "QueueFullError",
        Error::Database { .. } => "DatabaseError",
        Error::NotProvisioned { .. } => "NotProvisionedError",
        Error::InUse { .. } => "InUseError",
        Error::Passphrase { .. } => "PassphraseError",
        Error::Unreachable { .. } => "UnreachableError",
        Error::Untrusted { .. } => "UntrustedError",
        Error::Denied { .. } => "DeniedError",
        Error::Refused { .. } => "RefusedError",
        Error::Protocol { .. } => "ProtocolError",
        Error::NotConnected { .. } => "NotConnectedError",
        Error::Timeout { .. } => "TimedOutError",
        _ => "EdgeError",
    };
    let raised = exception(class, &error, error.is_transient());

    let Error::Refused {
        status,
        retry_after,
        ..
    } = error
    else {
        return raised;
    };
    let noted = Python::attach(|py| {
        raised.value(py).setattr("status", status)?;
        let seconds = retry_after.map(|pause| pause.as_secs_f64());
        raised.value(py).setattr("retry_after", seconds)
    });
    noted.err().unwrap_or(raised)
}

pub(crate) fn parse(json: &str) -> PyResult<Value> {
    let wrong = |error| invalid(format_args!("this cannot be sent as JSON: {error}"));
    serde_json::from_str(json).map_err(wrong)
}

pub(crate) fn json(value: &impl Serialize) -> PyResult<String> {
    serde_json::to_string(value).map_err(invalid)
}

pub(crate) fn duration(name: &str, seconds: f64) -> PyResult<Duration> {
    if seconds >= 0.0 {
        return Ok(Duration::from_secs_f64(seconds.min(SECONDS_MAX)));
    }
    Err(invalid(format_args!(
        "{name}: {seconds} is not a number of seconds"
    )))
}
