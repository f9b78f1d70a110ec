//! One request, one answer.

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
    client::legacy::{Client as Pool, connect::HttpConnector},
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

use super::{
    connection::{Connection, Kept, Proof, Target},
    failure::Failure,
};

/// Longer than the server takes at most.
const PATIENCE: Duration = Duration::from_secs(35);
/// A page of a thousand large devices has a few MiB.
const ANSWER_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The cookie of a session.
const COOKIE: &str = "__Host-umbel=";

/// An answer; the body is null if it is not JSON.
#[derive(Debug)]
pub struct Reply {
    /// The HTTP status code.
    pub status: u16,
    /// The parsed JSON body.
    pub body: Value,
    /// The secret of a session that began.
    pub(super) session: Option<String>,
    /// When to ask again, if the server says so.
    pub(super) retry_after: Option<Duration>,
    /// The body as it came.
    text: Bytes,
}

/// A client of one server.
pub struct Client {
    server: String,
    pool: Pool<HttpsConnector<HttpConnector>, Full<Bytes>>,
    /// What says who asks.
    proof: Mutex<Proof>,
    /// Where a session keeps its secret when it gets another one.
    kept: Option<Kept>,
    /// Whether the machine's own key is the proof; looked for once, when it may be needed.
    has_key: OnceCell<bool>,
}

/// One request, which may have to be sent twice.
struct Ask {
    method: Method,
    uri: String,
    content_type: Option<&'static str>,
    /// The name and value of a precondition header.
    condition: Option<(&'static str, String)>,
    body: Bytes,
}

impl Client {
    /// Creates a client without credentials, for a node on this machine.
    pub fn new(server: &str) -> Result<Self, Failure> {
        Self::to(&Target::plain(server))
    }

    /// Creates a client from the command-line arguments and the saved context.
    pub fn of(said: &Connection) -> Result<Self, Failure> {
        Self::to(&Target::of(said)?)
    }

    /// Of somebody who says who they are.
    pub(super) fn to(target: &Target) -> Result<Self, Failure> {
        // HOST:PORT is what people type at night.
        let server = target.server.trim_end_matches('/');
        let scheme = if target.server.contains("://") {
            ""
        } else {
            "http://"
        };
        let server = format!("{scheme}{server}");
        let uri: Uri = server
            .parse()
            .map_err(|error| Failure::Usage(format!("--server {server}: {error}")))?;
        let is_secure = uri.scheme_str() == Some("https");
        if !(is_secure || uri.scheme_str() == Some("http")) || uri.path().len() > 1 {
            let detail = "must be https://HOST:PORT, or http://HOST:PORT on the node's machine";
            return Err(Failure::Usage(format!("--server {server}: {detail}")));
        }
        if !is_secure && !is_near(&uri) && target.proof != Proof::Nothing {
            let detail = "a token or a session would be sent in clear; use https://HOST:8444";
            return Err(Failure::Usage(format!("--server {server}: {detail}")));
        }
        let mut connector = HttpConnector::new();
        connector.set_connect_timeout(Some(Duration::from_secs(5)));
        connector.enforce_http(false);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(trust(target.ca.as_deref(), is_secure)?)
            .https_or_http()
            .enable_http1()
            .wrap_connector(connector);
        Ok(Self {
            server,
            pool: Pool::builder(TokioExecutor::new()).build(connector),
            proof: Mutex::new(target.proof.clone()),
            kept: target.kept.clone(),
            has_key: OnceCell::new(),
        })
    }

    /// Reads; anything but a success is a failure.
    pub async fn get(
        &self,
        path: &[&str],
        query: &[(&'static str, String)],
    ) -> Result<Value, Failure> {
        self.send(Method::GET, path, query, None, None).await
    }

    /// Reads a document whose numbers keep every digit.
    pub(super) async fn document(
        &self,
        path: &[&str],
        query: &[(&'static str, String)],
    ) -> Result<Json, Failure> {
        let reply = self.ask(Method::GET, path, query, None, None).await?;
        if !(200..300).contains(&reply.status) {
            return Err(Failure::of_answer(reply.status, &reply.body));
        }
        read_json(&reply.text).map_err(|error| self.no_answer(format!("invalid response: {error}")))
    }

    /// Asks; anything but a success is a failure.
    pub async fn send(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&'static str, String)],
        body: Option<String>,
        if_version: Option<u64>,
    ) -> Result<Value, Failure> {
        let reply = self.ask(method, path, query, body, if_version).await?;
        if (200..300).contains(&reply.status) {
            Ok(reply.body)
        } else {
            Err(Failure::of_answer(reply.status, &reply.body))
        }
    }

    /// Asks and gives back whatever is answered.
    pub async fn ask(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&'static str, String)],
        body: Option<String>,
        if_version: Option<u64>,
    ) -> Result<Reply, Failure> {
        let content_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        self.check_secret(&method, path)?;
        let ask = Ask {
            method,
            uri: self.uri(path, query),
            content_type: body.is_some().then_some(content_type),
            condition: if_version.map(|version| ("if-match", format!("\"{version}\""))),
            body: body.map_or_else(Bytes::new, Bytes::from),
        };
        self.exchange(&ask).await
    }

    /// Sends a PUT that gets 412 if the object exists.
    pub(super) async fn put_new(&self, path: &[&str], body: String) -> Result<Reply, Failure> {
        let ask = Ask {
            method: Method::PUT,
            uri: self.uri(path, &[]),
            content_type: Some("application/json"),
            condition: Some(("if-none-match", "*".to_owned())),
            body: body.into(),
        };
        self.exchange(&ask).await
    }

    /// Whether the server has a loopback address.
    pub(super) fn is_local(&self) -> bool {
        self.server.parse::<Uri>().is_ok_and(|uri| is_near(&uri))
    }

    async fn exchange(&self, ask: &Ask) -> Result<Reply, Failure> {
        let whole = async {
            let response = self.respond(ask).await?;
            self.read(response).await
        };
        match timeout(PATIENCE, Box::pin(whole)).await {
            Ok(reply) => reply,
            Err(_elapsed) => Err(self.no_answer("no answer in time")),
        }
    }

    /// Passwords and keys do not travel in clear.
    fn check_secret(&self, method: &Method, path: &[&str]) -> Result<(), Failure> {
        let about = path.get(2).copied().unwrap_or_default();
        let is_secret = ["login", "me", "users", "authorities", "site-links"].contains(&about);
        let uri: Option<Uri> = self.server.parse().ok();
        let is_open = uri.is_some_and(|uri| uri.scheme_str() == Some("http") && !is_near(&uri));
        if is_open && is_secret && !method.is_safe() {
            let detail = "a password or a key would be sent in clear; use https://HOST:8444";
            return Err(Failure::Usage(format!(
                "--server {}: {detail}",
                self.server
            )));
        }
        Ok(())
    }

    /// Reads an answer that may be long, piece by piece, however long it takes.
    pub async fn stream(&self, path: &[&str], body: Option<String>) -> Result<Incoming, Failure> {
        let mut ask = self.look(path);
        if let Some(body) = body {
            ask.method = Method::POST;
            ask.content_type = Some("application/json");
            ask.body = body.into();
        }
        // A refused first attempt would be recorded in the audit log.
        self.has_key.get_or_init(|| self.finds_key()).await;
        Ok(self.begin(&ask).await?.into_body())
    }

    /// The same with a query, and with the head of the answer.
    pub(super) async fn download(
        &self,
        path: &[&str],
        query: &[(&'static str, String)],
    ) -> Result<Response<Incoming>, Failure> {
        let mut ask = self.look(path);
        ask.uri = self.uri(path, query);
        self.begin(&ask).await
    }

    async fn begin(&self, ask: &Ask) -> Result<Response<Incoming>, Failure> {
        let answer = timeout(PATIENCE, self.respond(ask)).await;
        let response = answer.map_err(|_elapsed| self.no_answer("no answer in time"))??;
        if response.status().as_u16() == 200 {
            return Ok(response);
        }
        let reply = self.read(response).await?;
        Err(Failure::of_answer(reply.status, &reply.body))
    }

    fn look(&self, path: &[&str]) -> Ask {
        Ask {
            method: Method::GET,
            uri: self.uri(path, &[]),
            content_type: None,
            condition: None,
            body: Bytes::new(),
        }
    }

    /// Sends a request, with the machine's own key if that may be needed: at once for a change, because a refused try of one
    /// stands in the audit log; else when it turns out to be missing.
    async fn respond(&self, ask: &Ask) -> Result<Response<Incoming>, Failure> {
        let takes_key = async || *self.has_key.get_or_init(|| self.finds_key()).await;
        let is_change = !ask.method.is_safe();
        if is_change {
            takes_key().await;
        }
        let response = self.once(ask).await?;
        let is_refused = matches!(response.status().as_u16(), 401 | 403);
        if is_refused && !is_change && takes_key().await {
            return self.once(ask).await;
        }
        Ok(response)
    }

    async fn once(&self, ask: &Ask) -> Result<Response<Incoming>, Failure> {
        let mut request = Request::builder().method(&ask.method).uri(&ask.uri);
        if let Some(content_type) = ask.content_type {
            request = request.header(header::CONTENT_TYPE, content_type);
        }
        if let Some((name, value)) = &ask.condition {
            request = request.header(*name, value);
        }
        let proof = self.proof.lock().clone();
        match &proof {
            Proof::Nothing => {},
            Proof::Token(token) => {
                request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
            },
            Proof::Session { secret, csrf } => {
                request = request
                    .header(header::COOKIE, format!("{COOKIE}{secret}"))
                    .header("x-csrf-token", csrf);
            },
        }
        let request = request
            .body(Full::new(ask.body.clone()))
            .map_err(|error| Failure::Usage(error.to_string()))?;
        let response = self.pool.request(request).await;
        let response = response.map_err(|error| self.unreached(&causes(&error)))?;
        self.renew(&response);
        Ok(response)
    }

    /// A session gets another secret from time to time, and the old one ends.
    fn renew(&self, response: &Response<Incoming>) {
        let Some(fresh) = session(response) else {
            return;
        };
        let mut proof = self.proof.lock();
        if let Proof::Session { secret, .. } = &mut *proof {
            secret.clone_from(&fresh);
            if let Some(kept) = &self.kept {
                kept.renew(fresh);
            }
        }
    }

    /// Whoever may read the data folder of a node is its user, and the node says where the key to prove it lies.
    async fn finds_key(&self) -> bool {
        if !self.is_local() || *self.proof.lock() != Proof::Nothing {
            return false;
        }
        let me = match self.once(&self.look(&["api", "v1", "me"])).await {
            Ok(response) => self.read(response).await,
            Err(failure) => Err(failure),
        };
        let file = me
            .ok()
            .and_then(|me| Some(me.body.get("key_file")?.as_str()?.to_owned()));
        let key = file.and_then(|file| std::fs::read_to_string(file).ok());
        // Whoever listens there names the file: nothing else that this user can read is sent.
        let key = key.filter(|key| secret::read(key.trim()) == Some(Purpose::Machine));
        let Some(key) = key else { return false };
        *self.proof.lock() = Proof::Token(key.trim().to_owned());
        true
    }

    async fn read(&self, response: Response<Incoming>) -> Result<Reply, Failure> {
        let status = response.status().as_u16();
        let session = session(&response);
        let wait = response.headers().get(header::RETRY_AFTER);
        let wait = wait.and_then(|wait| wait.to_str().ok()?.parse().ok());
        let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| self.no_answer(error.to_string()))?
            .to_bytes();
        Ok(Reply {
            status,
            body: serde_json::from_slice(&body).unwrap_or_default(),
            session,
            retry_after: wait.map(Duration::from_secs),
            text: body,
        })
    }

    fn uri(&self, path: &[&str], query: &[(&'static str, String)]) -> String {
        let mut uri = self.server.clone();
        for segment in path {
            uri.push('/');
            escape(segment, &mut uri);
        }
        for (index, (name, value)) in query.iter().enumerate() {
            uri.push(if index == 0 { '?' } else { '&' });
            uri.push_str(name);
            uri.push('=');
            escape(value, &mut uri);
        }
        uri
    }

    fn unreached(&self, detail: &str) -> Failure {
        if detail.contains("UnknownIssuer") {
            let cure =
                "its certificate is not signed by a trusted CA; specify the CA with --ca FILE";
            return Failure::Usage(format!("{}: {cure}", self.server));
        }
        // What rustls says of certificates, the server's or one that it asks for.
        if detail.contains("certificate") || detail.contains("received fatal alert") {
            let cure = "the server's certificate cannot be used, or this port requires a client certificate, as the device port does";
            return Failure::Usage(format!("{}: {detail}: {cure}", self.server));
        }
        self.no_answer(detail)
    }

    fn no_answer(&self, detail: impl Into<String>) -> Failure {
        Failure::NoAnswer {
            server: self.server.clone(),
            detail: detail.into(),
        }
    }
}

/// The secret of a session, if an answer gives one.
fn session(response: &Response<Incoming>) -> Option<String> {
    let cookies = response.headers().get_all(header::SET_COOKIE).into_iter();
    let mut cookies = cookies.filter_map(|cookie| cookie.to_str().ok()?.strip_prefix(COOKIE));
    let secret = cookies.next()?.split(';').next()?;
    (!secret.is_empty()).then(|| secret.to_owned())
}

/// Whether a server is on this machine.
pub(super) fn is_near(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|ip| ip.is_loopback())
}

/// Who may have signed the server's certificate: an authority of ours, or those that the system trusts.
fn trust(ca: Option<&Path>, is_secure: bool) -> Result<ClientConfig, Failure> {
    let usage = |error: &dyn std::fmt::Display| Failure::Usage(format!("--ca: {error}"));
    let mut roots = RootCertStore::empty();
    if let Some(ca) = ca {
        for certificate in umbel_pki::load_certificates(ca).map_err(|error| usage(&error))? {
            roots.add(certificate).map_err(|error| usage(&error))?;
        }
    } else if is_secure {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let config = ClientConfig::builder_with_provider(umbel_pki::provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| usage(&error))?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

/// JSON of people or of a server, with every digit of its numbers.
pub(super) fn read_json(text: &[u8]) -> Result<Json, JsonError> {
    let limits = JsonLimits {
        // `-o yaml` converts a list that spans many responses.
        bytes: ANSWER_BYTES_MAX.max(text.len()),
        nodes: ANSWER_BYTES_MAX.max(text.len()),
        key_bytes: ANSWER_BYTES_MAX,
        depth: json::DEPTH_MAX,
        wide_numbers: true,
        repeated_keys: false,
    };
    json::read(text, &limits)
}

/// Percent-encodes everything but RFC 3986's unreserved characters, so that no name can leave its segment.
fn escape(text: &str, out: &mut String) {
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

/// The innermost cause says what people can act on: "connection refused", not "client error".
fn causes(error: &dyn std::error::Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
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
            let mut target = Target::plain(server);
            target.proof = Proof::Token("umbel_pat_x".to_owned());
            Client::to(&target).map(drop)
        };
        assert!(with_token("http://fleet.example:8080").is_err());
        assert!(with_token("https://fleet.example:8444").is_ok());
        assert!(with_token("http://[::1]:8080").is_ok());
    }
}
