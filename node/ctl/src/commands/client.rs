//! HTTP client for the API.

mod raw;

use std::{net::IpAddr, path::Path, time::Duration};

use http_body_util::{BodyExt, Full, Limited};
pub use hyper::Method;
use hyper::{
    Request, Response, Uri,
    body::{Bytes, Incoming},
    header,
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client as HttpClient, connect::HttpConnector},
    rt::TokioExecutor,
};
use parking_lot::Mutex;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::{sync::OnceCell, time::timeout};
use umbel_core::{
    json::{self, Json, JsonError, JsonLimits},
    users::secret::{self, Purpose},
};

use self::raw::root_cause;
use super::{
    connection::{Connection, Credentials, SavedContext, Target},
    failure::CommandError,
};

/// Longer than the server's own response timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);
/// A page of a thousand large devices has a few MiB.
const RESPONSE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Prefix of the session cookie.
const COOKIE: &str = "__Host-umbel=";

/// An HTTP response. `body` is null if the response is not JSON.
#[derive(Debug)]
pub struct Reply {
    pub status: u16,
    pub body: Value,
    /// Session secret from `Set-Cookie`.
    pub(super) session: Option<String>,
    /// Value of the `Retry-After` header.
    pub(super) retry_after: Option<Duration>,
    pub(super) raw_body: Bytes,
}

/// A client of one server.
pub struct Client {
    server: String,
    pool: HttpClient<HttpsConnector<HttpConnector>, Full<Bytes>>,
    /// Credentials sent with each request.
    credentials: Mutex<Credentials>,
    /// The saved context to update when the session secret rotates.
    saved_context: Option<SavedContext>,
    /// Whether the machine key is used as the credential. Looked up once, on first need.
    uses_machine_key: OnceCell<bool>,
}

/// A buffered request that can be sent twice.
struct PreparedRequest {
    method: Method,
    uri: String,
    content_type: Option<&'static str>,
    /// The name and value of a precondition header.
    precondition: Option<(&'static str, String)>,
    body: Bytes,
}

impl Client {
    /// Creates a client without credentials, for a node on this machine.
    pub fn new(server: &str) -> Result<Self, CommandError> {
        Self::for_target(&Target::anonymous(server))
    }

    /// Creates a client from the command-line arguments and the saved context.
    pub fn from_args(connection: &Connection) -> Result<Self, CommandError> {
        Self::for_target(&Target::resolve(connection)?)
    }

    /// Creates a client with the target's credentials.
    pub(super) fn for_target(target: &Target) -> Result<Self, CommandError> {
        // Accept `HOST:PORT` without a scheme.
        let server = target.server.trim_end_matches('/');
        let scheme = if target.server.contains("://") {
            ""
        } else {
            "http://"
        };
        let server = format!("{scheme}{server}");

        let uri: Uri = server
            .parse()
            .map_err(|error| CommandError::Usage(format!("--server {server}: {error}")))?;
        let is_secure = uri.scheme_str() == Some("https");
        if !(is_secure || uri.scheme_str() == Some("http")) || uri.path().len() > 1 {
            let detail = "must be https://HOST:PORT, or http://HOST:PORT on the node's machine";
            return Err(CommandError::Usage(format!("--server {server}: {detail}")));
        }
        if !is_secure && !is_loopback(&uri) && target.credentials != Credentials::Anonymous {
            let detail = "a token or a session would be sent in clear; use https://HOST:8444";
            return Err(CommandError::Usage(format!("--server {server}: {detail}")));
        }

        let mut connector = HttpConnector::new();
        connector.set_connect_timeout(Some(Duration::from_secs(5)));
        connector.enforce_http(false);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls_config(target.ca.as_deref(), is_secure)?)
            .https_or_http()
            .enable_http1()
            .wrap_connector(connector);

        Ok(Self {
            server,
            pool: HttpClient::builder(TokioExecutor::new()).build(connector),
            credentials: Mutex::new(target.credentials.clone()),
            saved_context: target.saved_context.clone(),
            uses_machine_key: OnceCell::new(),
        })
    }

    /// Sends a GET. A status other than 2xx is an error.
    pub async fn get(
        &self,
        path: &[&str],
        query: &[(&'static str, String)],
    ) -> Result<Value, CommandError> {
        self.send(Method::GET, path, query, None, None).await
    }

    /// Reads a document whose numbers keep every digit.
    pub(super) async fn get_document(
        &self,
        path: &[&str],
        query: &[(&'static str, String)],
    ) -> Result<Json, CommandError> {
        let reply = self.request(Method::GET, path, query, None, None).await?;
        if !(200..300).contains(&reply.status) {
            return Err(CommandError::from_response(reply.status, &reply.body));
        }
        read_json(&reply.raw_body)
            .map_err(|error| self.no_response(format!("invalid response: {error}")))
    }

    /// Sends a request. A status other than 2xx is an error.
    pub async fn send(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&'static str, String)],
        body: Option<String>,
        if_version: Option<u64>,
    ) -> Result<Value, CommandError> {
        let reply = self.request(method, path, query, body, if_version).await?;
        if (200..300).contains(&reply.status) {
            Ok(reply.body)
        } else {
            Err(CommandError::from_response(reply.status, &reply.body))
        }
    }

    /// Sends a request and returns the response, whatever its status.
    pub async fn request(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&'static str, String)],
        body: Option<String>,
        if_version: Option<u64>,
    ) -> Result<Reply, CommandError> {
        let content_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        self.reject_plaintext_secret(&method, path)?;

        let request = PreparedRequest {
            method,
            uri: self.uri(path, query),
            content_type: body.is_some().then_some(content_type),
            precondition: if_version.map(|version| ("if-match", format!("\"{version}\""))),
            body: body.map_or_else(Bytes::new, Bytes::from),
        };
        self.exchange(&request).await
    }

    /// Sends a PUT that gets 412 if the object exists.
    pub(super) async fn put_new(&self, path: &[&str], body: String) -> Result<Reply, CommandError> {
        let request = PreparedRequest {
            method: Method::PUT,
            uri: self.uri(path, &[]),
            content_type: Some("application/json"),
            precondition: Some(("if-none-match", "*".to_owned())),
            body: body.into(),
        };
        self.exchange(&request).await
    }

    /// Whether the server has a loopback address.
    pub(super) fn is_local(&self) -> bool {
        self.server
            .parse::<Uri>()
            .is_ok_and(|uri| is_loopback(&uri))
    }

    async fn exchange(&self, request: &PreparedRequest) -> Result<Reply, CommandError> {
        let round_trip = async {
            let response = self.send_authenticated(request).await?;
            self.read(response).await
        };
        match timeout(REQUEST_TIMEOUT, Box::pin(round_trip)).await {
            Ok(reply) => reply,
            Err(_elapsed) => Err(self.no_response("no answer in time")),
        }
    }

    /// Refuses to send passwords and keys to a remote server in plaintext.
    fn reject_plaintext_secret(&self, method: &Method, path: &[&str]) -> Result<(), CommandError> {
        let collection = path.get(2).copied().unwrap_or_default();
        let is_secret = ["login", "me", "users", "authorities", "site-links"].contains(&collection);
        let uri: Option<Uri> = self.server.parse().ok();
        let is_plaintext =
            uri.is_some_and(|uri| uri.scheme_str() == Some("http") && !is_loopback(&uri));

        if is_plaintext && is_secret && !method.is_safe() {
            let detail = "a password or a key would be sent in clear; use https://HOST:8444";
            return Err(CommandError::Usage(format!(
                "--server {}: {detail}",
                self.server
            )));
        }
        Ok(())
    }

    /// Returns the response body as a stream. Reading the body has no timeout.
    pub async fn stream(
        &self,
        path: &[&str],
        query: &[(&'static str, String)],
        body: Option<String>,
    ) -> Result<Incoming, CommandError> {
        let mut request = self.prepare_get(path);
        request.uri = self.uri(path, query);
        if let Some(body) = body {
            request.method = Method::POST;
            request.content_type = Some("application/json");
            request.body = body.into();
        }

        // A refused first attempt would be recorded in the audit log.
        self.use_machine_key().await;
        Ok(self.start_stream(&request).await?.into_body())
    }

    /// Sends a GET with a query and returns the streaming response with its headers.
    pub(super) async fn download(
        &self,
        path: &[&str],
        query: &[(&'static str, String)],
    ) -> Result<Response<Incoming>, CommandError> {
        let mut request = self.prepare_get(path);
        request.uri = self.uri(path, query);
        self.start_stream(&request).await
    }

    async fn start_stream(
        &self,
        request: &PreparedRequest,
    ) -> Result<Response<Incoming>, CommandError> {
        let result = timeout(REQUEST_TIMEOUT, self.send_authenticated(request)).await;
        let response = result.map_err(|_elapsed| self.no_response("no answer in time"))??;
        if response.status().as_u16() == 200 {
            return Ok(response);
        }
        let reply = self.read(response).await?;
        Err(CommandError::from_response(reply.status, &reply.body))
    }

    fn prepare_get(&self, path: &[&str]) -> PreparedRequest {
        PreparedRequest {
            method: Method::GET,
            uri: self.uri(path, &[]),
            content_type: None,
            precondition: None,
            body: Bytes::new(),
        }
    }

    /// Sends a request, with the machine key if needed. A write looks up the key first, because a
    /// denied write would be audited. A read retries with the key after a 401 or 403.
    async fn send_authenticated(
        &self,
        request: &PreparedRequest,
    ) -> Result<Response<Incoming>, CommandError> {
        let load_key = async || self.use_machine_key().await;
        let is_write = !request.method.is_safe();
        if is_write {
            load_key().await;
        }

        let response = self.send_once(request).await?;
        let is_refused = matches!(response.status().as_u16(), 401 | 403);
        if is_refused && !is_write && load_key().await {
            return self.send_once(request).await;
        }
        Ok(response)
    }

    async fn send_once(
        &self,
        prepared: &PreparedRequest,
    ) -> Result<Response<Incoming>, CommandError> {
        let mut request = Request::builder()
            .method(&prepared.method)
            .uri(&prepared.uri);
        if let Some(content_type) = prepared.content_type {
            request = request.header(header::CONTENT_TYPE, content_type);
        }
        if let Some((name, value)) = &prepared.precondition {
            request = request.header(*name, value);
        }

        let credentials = self.credentials.lock().clone();
        match &credentials {
            Credentials::Anonymous => {},
            Credentials::Token(token) => {
                request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
            },
            Credentials::Session { secret, csrf } => {
                request = request
                    .header(header::COOKIE, format!("{COOKIE}{secret}"))
                    .header("x-csrf-token", csrf);
            },
        }

        let request = request
            .body(Full::new(prepared.body.clone()))
            .map_err(|error| CommandError::Usage(error.to_string()))?;
        let response = self.pool.request(request).await;
        let response = response.map_err(|error| self.connect_error(&root_cause(&error)))?;
        self.update_session(&response);
        Ok(response)
    }

    /// Stores a rotated session secret, because the old one expires.
    fn update_session(&self, response: &Response<Incoming>) {
        let Some(new_secret) = session_secret(response) else {
            return;
        };
        let mut credentials = self.credentials.lock();
        if let Credentials::Session { secret, .. } = &mut *credentials {
            secret.clone_from(&new_secret);
            if let Some(saved_context) = &self.saved_context {
                saved_context.save_session(new_secret);
            }
        }
    }

    /// Sends later requests with the machine key. Returns `false` if there is none.
    pub(super) async fn use_machine_key(&self) -> bool {
        *self
            .uses_machine_key
            .get_or_init(|| self.load_machine_key())
            .await
    }

    /// Loads the machine key from the file that a local node names. Read access to the node's data
    /// directory authenticates the user.
    async fn load_machine_key(&self) -> bool {
        if !self.is_local() || *self.credentials.lock() != Credentials::Anonymous {
            return false;
        }

        let identity = match self
            .send_once(&self.prepare_get(&["api", "v1", "me"]))
            .await
        {
            Ok(response) => self.read(response).await,
            Err(error) => Err(error),
        };
        let key_file = identity
            .ok()
            .and_then(|identity| Some(identity.body.get("key_file")?.as_str()?.to_owned()));
        let key = key_file.and_then(|key_file| std::fs::read_to_string(key_file).ok());

        // Any process on that port could name any file, so send the content only if it is a machine
        // key.
        let key = key.filter(|key| secret::parse_purpose(key.trim()) == Some(Purpose::Machine));
        let Some(key) = key else { return false };
        *self.credentials.lock() = Credentials::Token(key.trim().to_owned());
        true
    }

    async fn read(&self, response: Response<Incoming>) -> Result<Reply, CommandError> {
        let status = response.status().as_u16();
        let session = session_secret(&response);
        let retry_after = response.headers().get(header::RETRY_AFTER);
        let retry_after =
            retry_after.and_then(|retry_after| retry_after.to_str().ok()?.parse().ok());

        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| self.no_response(error.to_string()))?
            .to_bytes();
        Ok(Reply {
            status,
            body: serde_json::from_slice(&body).unwrap_or_default(),
            session,
            retry_after: retry_after.map(Duration::from_secs),
            raw_body: body,
        })
    }

    fn uri(&self, path: &[&str], query: &[(&'static str, String)]) -> String {
        let mut uri = self.server.clone();
        for segment in path {
            uri.push('/');
            push_percent_encoded(segment, &mut uri);
        }

        for (index, (name, value)) in query.iter().enumerate() {
            uri.push(if index == 0 { '?' } else { '&' });
            uri.push_str(name);
            uri.push('=');
            push_percent_encoded(value, &mut uri);
        }
        uri
    }

    fn connect_error(&self, detail: &str) -> CommandError {
        if detail.contains("UnknownIssuer") {
            let hint =
                "its certificate is not signed by a trusted CA; specify the CA with --ca FILE";
            return CommandError::Usage(format!("{}: {hint}", self.server));
        }
        // A rustls error about the server certificate or a required client certificate.
        if detail.contains("certificate") || detail.contains("received fatal alert") {
            let hint = "the server's certificate cannot be used, or this port requires a client certificate, as the device port does";
            return CommandError::Usage(format!("{}: {detail}: {hint}", self.server));
        }
        self.no_response(detail)
    }

    fn no_response(&self, detail: impl Into<String>) -> CommandError {
        CommandError::NoResponse {
            server: self.server.clone(),
            detail: detail.into(),
        }
    }
}

/// Extracts the session secret from `Set-Cookie`.
fn session_secret(response: &Response<Incoming>) -> Option<String> {
    let cookies = response.headers().get_all(header::SET_COOKIE).into_iter();
    let mut cookies = cookies.filter_map(|cookie| cookie.to_str().ok()?.strip_prefix(COOKIE));
    let secret = cookies.next()?.split(';').next()?;
    (!secret.is_empty()).then(|| secret.to_owned())
}

/// Whether a server is on this machine.
pub(super) fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|ip| ip.is_loopback())
}

/// Builds a TLS configuration that trusts `ca`, or else the system roots.
fn tls_config(ca: Option<&Path>, is_secure: bool) -> Result<ClientConfig, CommandError> {
    let usage_error = |error: &dyn std::fmt::Display| CommandError::Usage(format!("--ca: {error}"));
    let mut roots = RootCertStore::empty();
    if let Some(ca) = ca {
        for certificate in umbel_pki::load_certificates(ca).map_err(|error| usage_error(&error))? {
            roots
                .add(certificate)
                .map_err(|error| usage_error(&error))?;
        }
    } else if is_secure {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }

    let config = ClientConfig::builder_with_provider(umbel_pki::provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| usage_error(&error))?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

/// Parses JSON from a user or a server without losing numeric precision.
pub(super) fn read_json(text: &[u8]) -> Result<Json, JsonError> {
    let limits = JsonLimits {
        // `-o yaml` converts a list that spans many responses.
        bytes: RESPONSE_BYTES_MAX.max(text.len()),
        nodes: RESPONSE_BYTES_MAX.max(text.len()),
        key_bytes: RESPONSE_BYTES_MAX,
        depth: json::DEPTH_MAX,
        wide_numbers: true,
        repeated_keys: false,
    };
    json::read(text, &limits)
}

/// Percent-encodes everything but RFC 3986's unreserved characters, so that no name can leave its segment.
fn push_percent_encoded(text: &str, out: &mut String) {
    const DIGITS: [char; 16] = [
        '0', '1', '2', '3', '4', '5', '6', '7', '8', '9', 'A', 'B', 'C', 'D', 'E', 'F',
    ];
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            out.push(char::from(byte));
        } else {
            out.push('%');
            out.extend(DIGITS.get(usize::from(byte >> 4)));
            out.extend(DIGITS.get(usize::from(byte & 15)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_leave_their_segment() {
        let client = Client::new("http://localhost:1/").expect("valid");
        let uri = client.uri(&["clients", "a/../b?x=ü"], &[("tag", "a=b&c".to_owned())]);
        assert_eq!(
            uri,
            "http://localhost:1/clients/a%2F..%2Fb%3Fx%3D%C3%BC?tag=a%3Db%26c"
        );
    }

    #[test]
    fn a_server_is_an_origin() {
        for bad in [
            "ftp://localhost",
            "localhost:8080/api",
            "http://localhost/api",
            "http://",
        ] {
            assert!(Client::new(bad).is_err(), "{bad}");
        }
        assert!(Client::new("https://fleet.example:8444").is_ok());
        let short = Client::new("localhost:8080").expect("an address is enough");
        assert_eq!(short.uri(&["livez"], &[]), "http://localhost:8080/livez");
    }

    #[test]
    fn a_secret_is_not_sent_in_clear() {
        let with_token = |server: &str| {
            let mut target = Target::anonymous(server);
            target.credentials = Credentials::Token("umbel_pat_x".to_owned());
            Client::for_target(&target).map(drop)
        };
        assert!(with_token("http://fleet.example:8080").is_err());
        assert!(with_token("https://fleet.example:8444").is_ok());
        assert!(with_token("http://[::1]:8080").is_ok());
    }
}
