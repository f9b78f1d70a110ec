//! Calls that block, made so that other Python threads run meanwhile.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use pyo3::{exceptions::PyRuntimeError, prelude::*};

use crate::convert::raise;

/// How long Ctrl-C may go unnoticed.
const SLICE: Duration = Duration::from_millis(100);

/// For what waits for the disk, or for a short time.
pub(crate) fn briefly<T: Send>(
    py: Python<'_>,
    work: impl FnOnce() -> umbel_edge::Result<T> + Send,
) -> PyResult<T> {
    py.detach(work).map_err(raise)
}

/// For what waits for the network. After Ctrl-C the work goes on by itself, and its result is dropped.
pub(crate) fn interruptibly<T: Send + 'static>(
    py: Python<'_>,
    work: impl FnOnce() -> umbel_edge::Result<T> + Send + 'static,
) -> PyResult<T> {
    let (done, mut result) = mpsc::sync_channel(1);
    thread::Builder::new().spawn(move || drop(done.send(work())))?;
    loop {
        // A receiver cannot be shared, but it can be lent.
        let lent = &mut result;
        match py.detach(move || lent.recv_timeout(SLICE)) {
            Ok(result) => return result.map_err(raise),
            Err(RecvTimeoutError::Timeout) => py.check_signals()?,
            Err(RecvTimeoutError::Disconnected) => {
                return Err(PyRuntimeError::new_err("umbel-edge has panicked"));
            },
        }
    }
}
