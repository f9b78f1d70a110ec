//! Runs blocking calls without the GIL, so that other Python threads can run.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use pyo3::{exceptions::PyRuntimeError, prelude::*};

use crate::convert::raise;

/// Interval between checks for Ctrl-C.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs work that waits for the disk, or only for a short time.
pub(crate) fn without_gil<T: Send>(
    py: Python<'_>,
    work: impl FnOnce() -> umbel_edge::Result<T> + Send,
) -> PyResult<T> {
    py.detach(work).map_err(raise)
}

/// Runs work that waits for the network. After Ctrl-C, the work continues in the background and its result is dropped.
pub(crate) fn run_interruptibly<T: Send + 'static>(
    py: Python<'_>,
    work: impl FnOnce() -> umbel_edge::Result<T> + Send + 'static,
) -> PyResult<T> {
    let (done, mut result) = mpsc::sync_channel(1);
    thread::Builder::new().spawn(move || drop(done.send(work())))?;

    loop {
        // `Receiver` is not `Sync`, but `&mut Receiver` is `Send`.
        let lent = &mut result;
        match py.detach(move || lent.recv_timeout(SIGNAL_POLL_INTERVAL)) {
            Ok(result) => return result.map_err(raise),
            Err(RecvTimeoutError::Timeout) => py.check_signals()?,
            Err(RecvTimeoutError::Disconnected) => {
                return Err(PyRuntimeError::new_err("umbel-edge has panicked"));
            },
        }
    }
}
