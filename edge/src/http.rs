//! HTTP API requests, with TLS from [`crate::tls`].

use std::{
    io::{Read as _, Write as _},
    sync::Arc,
    time::Duration,
};

use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};
use serde_json::Value;
use ureq::{
    Agent,
    http::{HeaderValue, Request, header},
    unversioned::{
        resolver::DefaultResolver,
        transport::{
            Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, TcpConnector,
            Transport, TransportAdapter,
        },
    },
};

use crate::{
    Error, Result,
    address::Server,
    clock::{self, Clock},
    error::sanitize_line,
    tls::ConnectionFailure,
};

/// Large enough for the whole enrollment list of a large site.
const RESPONSE_BYTES_MAX: u64 = 256 << 20;
/// One TLS record.
const BUFFER_BYTES: usize = 16 << 10;
/// A node closes a connection after 20 idle seconds.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// Upper limit, so that a wrong `Retry-After` cannot pause a device for days.
const RETRY_AFTER_MAX: Duration = Duration::from_hours(1);
/// The slowest link assumed. A request's timeout grows with its size at this rate.
const BYTES_PER_SECOND_MIN: usize = 2000;

pub(crate) const JSON: &str = "application/json";

/// The server's response to [`Client::request`](crate::Client::request).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
    /// The delay from the `Retry-After` header, limited to one hour.
    pub retry_after: Option<Duration>,
}

impl Response {
    /// Parses the body as JSON.
    pub fn json(&self) -> Result<Value> {
        let to_error = |error| Error::protocol(format_args!("it is not JSON: {error}"));
        serde_json::from_slice(&self.body).map_err(to_error)
    }

    /// Returns the response if its status is 2xx, or else an error with the server's message.
    pub(crate) fn error_for_status(self) -> Result<Self> {
        if (200..300).contains(&self.status) {
            return Ok(self);
        }

        let problem = self.json().unwrap_or_default();
        let mut message = ["detail", "error", "title"].into_iter();
        let message = message.find_map(|name| problem.get(name)?.as_str());
        let reason = message.map_or_else(
            || sanitize_line(&String::from_utf8_lossy(&self.body)),
            sanitize_line,
        );

        Err(Error::Refused {
            status: self.status,
            reason,
            retry_after: self.retry_after,
        })
    }
}

/// An API client for one server and one identity. Clones share their connections.
#[derive(Clone)]
pub(crate) struct Http {
    agent: Agent,
    server: Server,
    clock: Arc<Clock>,
    timeout: Duration,
    headers: Vec<(&'static str, HeaderValue)>,
}

impl Http {
    pub(crate) fn new(
        server: &Server,
        tls: Arc<ClientConfig>,
        clock: &Arc<Clock>,
        timeout: Duration,
    ) -> Self {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            // MQTT does not use a proxy either.
            .proxy(None)
            .max_redirects(0)
            .max_idle_age(IDLE_MAX)
            .input_buffer_size(BUFFER_BYTES)
            .output_buffer_size(BUFFER_BYTES)
            .user_agent(concat!("umbel-edge/", env!("CARGO_PKG_VERSION")))
            .timeout_resolve(Some(timeout))
            .timeout_connect(Some(timeout))
            .timeout_per_read(Some(timeout))
            .timeout_per_write(Some(timeout))
            .build();

        let host = server.host.clone();
        let connector = ().chain(TcpConnector::default()).chain(Tls { tls, host });
        Self {
            agent: Agent::with_parts(config, connector, DefaultResolver::default()),
            server: server.clone(),
            clock: Arc::clone(clock),
            timeout,
            headers: Vec::new(),
        }
    }

    /// Sends a bearer token with each request.
    pub(crate) fn with_token(self, token: &str) -> Result<Self> {
        if !self.server.is_private() {
            let reason = "http:// would send it unencrypted; use https://";
            return Err(Error::invalid("the token", reason));
        }
        self.with_header("authorization", &format!("Bearer {}", token.trim()))
    }

    pub(crate) fn with_header(mut self, name: &'static str, value: &str) -> Result<Self> {
        let to_error = |error| Error::invalid(format_args!("the header {name}"), error);
        let mut value = HeaderValue::from_str(value).map_err(to_error)?;
        value.set_sensitive(true);
        self.headers.push((name, value));
        Ok(self)
    }

    /// Sends a request without retries. `body` is the content type and the bytes.
    pub(crate) fn send(
        &self,
        method: &str,
        path: &str,
        body: Option<(&str, &[u8])>,
    ) -> Result<Response> {
        if !path.starts_with('/') {
            return Err(Error::invalid("the path", "it must begin with a slash"));
        }

        let url = format!("{}{path}", self.server.url);
        let mut request = Request::builder().method(method).uri(url);
        for (name, value) in &self.headers {
            request = request.header(*name, value.clone());
        }

        let to_error = |error| Error::invalid("the request", error);
        let response = match body {
            None => self.agent.run(request.body(()).map_err(to_error)?),
            Some((content_type, bytes)) => {
                let request = request.header(header::CONTENT_TYPE, content_type);
                let request = request.body(bytes).map_err(to_error)?;
                // On a slow link, written data can stay in buffers for a long time.
                let upload_time = Duration::from_secs((bytes.len() / BYTES_PER_SECOND_MIN) as u64);
                let read_timeout = Some(self.timeout.saturating_add(upload_time));
                let request = self.agent.configure_request(request);
                self.agent
                    .run(request.timeout_per_read(read_timeout).build())
            },
        };
        let mut response = response.map_err(|error| self.connection_error(&error))?;

        let header_text = |name| response.headers().get(name)?.to_str().ok();
        // Without TLS, an on-path attacker could forge the date.
        if let Some(now) = header_text(header::DATE).and_then(clock::parse_http_date)
            && self.server.is_private()
        {
            self.clock.record_server_time(now);
        }
        let retry_after = header_text(header::RETRY_AFTER)
            .and_then(|header_text| self.parse_retry_after(header_text));

        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
        let body = body
            .read_to_vec()
            .map_err(|error| self.connection_error(&error))?;
        Ok(Response {
            status: response.status().as_u16(),
            body,
            retry_after,
        })
    }

    /// Aborts the requests in flight.
    pub(crate) fn shut_down(self) {
        self.agent.shutdown();
    }

    /// Parses `Retry-After`, which is a number of seconds or a date.
    fn parse_retry_after(&self, text: &str) -> Option<Duration> {
        let seconds = text.trim().parse().ok().map(Duration::from_secs);
        let delay_until_date = || {
            Some(clock::duration(
                clock::parse_http_date(text)? - self.clock.now(),
            ))
        };
        Some(seconds.or_else(delay_until_date)?.min(RETRY_AFTER_MAX))
    }

    fn connection_error(&self, error: &ureq::Error) -> Error {
        let failure = if let ureq::Error::Io(error) = error {
            ConnectionFailure::from_error(error)
        } else {
            ConnectionFailure::from_error(error)
        };
        failure.into_error(&self.server.url)
    }
}

/// Adds this crate's TLS to a `ureq` connection. The built-in TLS of `ureq` cannot use a custom clock.
#[derive(Debug)]
struct Tls {
    tls: Arc<ClientConfig>,
    host: String,
}

impl<In: Transport> Connector<In> for Tls {
    type Out = Either<In, TlsTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        tcp_transport: Option<In>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let tcp_transport = tcp_transport.ok_or(ureq::Error::ConnectionFailed)?;
        if !details.needs_tls() {
            return Ok(Some(Either::A(tcp_transport)));
        }

        let name = ServerName::try_from(self.host.clone()).map_err(std::io::Error::other)?;
        let session = ClientConnection::new(Arc::clone(&self.tls), name);
        let mut session = session.map_err(std::io::Error::other)?;

        let mut socket =
            TransportAdapter::new(tcp_transport.boxed(), Arc::clone(&details.current_time));
        socket.set_timeout(details.timeout);
        session.complete_io(&mut socket)?;

        Ok(Some(Either::B(TlsTransport {
            stream: StreamOwned::new(session, socket),
            buffers: LazyBuffers::new(BUFFER_BYTES, BUFFER_BYTES),
        })))
    }
}

struct TlsTransport {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl std::fmt::Debug for TlsTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsTransport")
    }
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let output = self.buffers.output().get(..amount).unwrap_or_default();
        Ok(self.stream.write_all(output)?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
