//! The client.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, SyncSender},
    },
    thread,
};

use parking_lot::Mutex;
use pyo3::prelude::*;
use umbel_edge::{ClientBuilder, Status};

use crate::{
    calls::{self, Call, Hook},
    convert::{duration, exception, json, parse, raise},
    provision::Secret,
    queue::{Item, Limits, Queue, unwrap_items},
    wait::{run_interruptibly, without_gil},
};

/// A status as JSON, as a list of problems, and as text.
type StatusTuple = (String, Vec<String>, String);

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Options {
    secret: Option<Py<Secret>>,
    limits: Option<Limits>,
    server: Option<String>,
    mqtt: Option<String>,
    ca: Option<PathBuf>,
    use_mqtt: bool,
    device_id: Option<String>,
    token: Option<String>,
    certificate: Option<(PathBuf, PathBuf)>,
    timeout: f64,
    batch_size: usize,
    linger: f64,
    backoff: (f64, f64),
    confirm_within: f64,
    healthy_for: f64,
    configuration_shadow: String,
}

impl Options {
    fn builder(self, folder: PathBuf) -> PyResult<ClientBuilder> {
        let (first, longest) = self.backoff;
        let mut builder = umbel_edge::Client::builder(folder)
            .configuration_shadow(&self.configuration_shadow)
            .timeout(duration("timeout", self.timeout)?)
            .event_batch(self.batch_size, duration("linger", self.linger)?)
            .backoff(duration("backoff", first)?, duration("backoff", longest)?)
            .confirm_within(duration("confirm_within", self.confirm_within)?)
            .healthy_for(duration("healthy_for", self.healthy_for)?);

        if let Some(secret) = self.secret {
            builder = builder.secret(secret.get().0.clone());
        }
        if let Some(limits) = self.limits {
            builder = builder.limits(limits.into_validated()?);
        }
        if let Some(url) = self.server {
            builder = builder.server(&url);
        }
        if let Some(address) = self.mqtt {
            builder = builder.mqtt(&address);
        }
        if let Some(file) = self.ca {
            builder = builder.ca(file);
        }

        if !self.use_mqtt {
            builder = builder.without_mqtt();
        }
        if let Some(id) = self.device_id {
            builder = builder.device_id(&id);
        }
        if let Some(token) = self.token {
            builder = builder.token(&token);
        }
        if let Some((certificate, key)) = self.certificate {
            builder = builder.certificate(certificate, key);
        }

        Ok(builder)
    }
}

/// Runs the client. Stopping waits for handlers, which need the GIL, but Python holds the GIL when it frees an object. A separate
/// thread therefore stops the client when `keep_running` is dropped.
#[pyclass(frozen, module = "umbel_edge._native")]
pub(crate) struct Client {
    inner: Arc<umbel_edge::Client>,
    calls: Mutex<Receiver<Option<Call>>>,
    keep_running: Mutex<Option<SyncSender<()>>>,
    /// Disconnects when the client has stopped.
    stopped: Mutex<Receiver<()>>,
}

#[pymethods]
impl Client {
    #[new]
    fn new(py: Python<'_>, folder: PathBuf, options: Options, hooks: Vec<Hook>) -> PyResult<Self> {
        let (callers, calls) = calls::channel();
        let mut builder = options.builder(folder)?;
        for hook in hooks {
            builder = calls::connect(builder, hook, &callers)?;
        }
        let inner = Arc::new(without_gil(py, || builder.start())?);

        let (keep_running, is_to_stop) = mpsc::sync_channel(0);
        let (has_stopped, stopped) = mpsc::sync_channel(0);
        let client = Arc::clone(&inner);
        thread::Builder::new().spawn(move || {
            for () in is_to_stop {}
            client.stop();
            drop(client);
            drop(has_stopped);
            drop(callers.send(None));
        })?;

        Ok(Self {
            inner,
            calls: Mutex::new(calls),
            keep_running: Mutex::new(Some(keep_running)),
            stopped: Mutex::new(stopped),
        })
    }

    fn next_call(&self, py: Python<'_>) -> Option<Call> {
        py.detach(|| self.calls.lock().recv().unwrap_or_default())
    }

    fn stop(&self, py: Python<'_>, seconds: f64) -> PyResult<()> {
        let timeout = duration("timeout", seconds)?;
        drop(self.keep_running.lock().take());
        if py.detach(|| self.stopped.lock().recv_timeout(timeout)) == Err(RecvTimeoutError::Timeout)
        {
            let text = "timed out waiting for a handler to return";
            return Err(exception("TimedOutError", text, true));
        }
        Ok(())
    }

    fn device_id(&self) -> &str {
        self.inner.device_id()
    }

    fn queue(&self) -> Queue {
        Queue(self.inner.queue().clone())
    }

    fn push(&self, py: Python<'_>, items: Vec<Py<Item>>) -> PyResult<Vec<String>> {
        let items = unwrap_items(&items);
        without_gil(py, || match items.as_slice() {
            [item] => self.inner.send(item).map(|id| vec![id]),
            several => self.inner.queue().push_all(several),
        })
    }

    fn flush(&self, py: Python<'_>, seconds: f64) -> PyResult<()> {
        let timeout = duration("timeout", seconds)?;
        without_gil(py, || self.inner.flush(timeout))
    }

    fn wait_connected(&self, py: Python<'_>, seconds: f64) -> PyResult<()> {
        let timeout = duration("timeout", seconds)?;
        without_gil(py, || self.inner.wait_connected(timeout))
    }

    fn shadow(&self, py: Python<'_>, name: Option<String>) -> PyResult<String> {
        json(&self.call_interruptibly(py, move |client| client.shadow(name.as_deref()))?)
    }

    fn update_shadow(
        &self,
        py: Python<'_>,
        name: Option<String>,
        state: String,
    ) -> PyResult<String> {
        let state = parse(&state)?;
        json(&self.call_interruptibly(py, move |client| {
            client.update_shadow(name.as_deref(), state)
        })?)
    }

    fn delete_shadow(&self, py: Python<'_>, name: Option<String>) -> PyResult<()> {
        self.call_interruptibly(py, move |client| client.delete_shadow(name.as_deref()))
    }

    fn configuration(&self, py: Python<'_>) -> PyResult<String> {
        json(&without_gil(py, || self.inner.configuration())?)
    }

    fn renew(&self, py: Python<'_>) -> PyResult<String> {
        json(&self.call_interruptibly(py, umbel_edge::Client::renew)?)
    }

    fn request(
        &self,
        py: Python<'_>,
        method: String,
        path: String,
        body: Option<String>,
    ) -> PyResult<Response> {
        let body = body.as_deref().map(parse).transpose()?;
        let response = self.call_interruptibly(py, move |client| {
            client.request(&method, &path, body.as_ref())
        });
        response.map(Response)
    }

    fn status(&self, py: Python<'_>) -> PyResult<StatusTuple> {
        status_tuple(&without_gil(py, || self.inner.status())?)
    }
}

impl Client {
    fn call_interruptibly<T: Send + 'static>(
        &self,
        py: Python<'_>,
        question: impl FnOnce(&umbel_edge::Client) -> umbel_edge::Result<T> + Send + 'static,
    ) -> PyResult<T> {
        let client = Arc::clone(&self.inner);
        run_interruptibly(py, move || question(&client))
    }
}

/// An HTTP response from the server.
#[pyclass(frozen, module = "umbel_edge")]
pub(crate) struct Response(umbel_edge::Response);

#[pymethods]
impl Response {
    #[getter]
    fn status(&self) -> u16 {
        self.0.status
    }

    #[getter]
    fn body(&self) -> &[u8] {
        &self.0.body
    }

    #[getter]
    fn retry_after(&self) -> Option<f64> {
        self.0.retry_after.map(|pause| pause.as_secs_f64())
    }

    /// Parses the body as JSON.
    fn json<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let text = self.0.json().map_err(raise)?.to_string();
        py.import("json")?.call_method1("loads", (text,))
    }
}

#[pyfunction]
pub(crate) fn read_status(py: Python<'_>, folder: PathBuf) -> PyResult<StatusTuple> {
    status_tuple(&without_gil(py, || Status::read(folder))?)
}

fn status_tuple(status: &Status) -> PyResult<StatusTuple> {
    Ok((json(status)?, status.problems(), status.to_string()))
}
