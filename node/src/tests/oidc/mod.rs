//! End-to-end tests with a node, a mock identity provider and a simulated browser.

mod provider;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use http_body_util::{BodyExt as _, Full};
use hyper::{Method, Request, StatusCode, body::Bytes, header};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use metrics_exporter_prometheus::PrometheusBuilder;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::sleep;
use umbel_actors::ports::Clock as _;
use umbel_pki::{CertificateAuthority, load_certificates};

use self::provider::{CLIENT, Key, Provider, SECRET, TokenFault, fields};
use crate::{clock::SystemClock, compose::Node, config};

const TIMEOUT: Duration = Duration::from_mins(1);

/// A node whose `[oidc]` names the provider.
struct Fixture {
    folder: TempDir,
    node: Node,
}

impl Fixture {
    async fn start(issuer: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let path_of = |name: &str| folder.path().join(name).display().to_string();
        let now = SystemClock::start().wall();
        let ca = CertificateAuthority::create(folder.path(), "test", now).expect("a CA");
        let server = ca.issue_server(&["127.0.0.1".to_owned()], now);
        let server = server.expect("a certificate");
        server.write(folder.path(), "server").expect("written");
        std::fs::write(path_of("secret"), format!("{SECRET}\n")).expect("written");
        let text = format!(
            r#"
[node]
data_dir = "{}"
admin_password_file = "{}"
[http]
bind = "off"
[api]
bind = "127.0.0.1:0"
certificate = "{}"
key = "{}"
[oidc]
issuer = "{issuer}"
client_id = "{CLIENT}"
client_secret_file = "{}"
groups = {{ "/fleet/support" = "viewer", admins = ["admin"], ghosts = "ghost" }}
"#,
            path_of("data"),
            path_of("password"),
            path_of("server.pem"),
            path_of("server.key"),
            path_of("secret"),
        );
        std::fs::write(path_of("umbel.toml"), text).expect("written");
        let file = folder.path().join("umbel.toml");
        let loaded = config::load(Some(&file), std::iter::empty()).expect("a configuration");
        assert!(!config::show(&loaded, true).contains(SECRET));
        let metrics = PrometheusBuilder::new().build_recorder().handle();
        let node = Node::start(&loaded.config, metrics).await.expect("a node");
        Self { folder, node }
    }

    fn browser(&self) -> Browser {
        let address = self.node.endpoints().api.expect("a listener");
        Browser::new(address, &self.folder.path().join("ca.pem"))
    }

    /// Sends a GET request with the local admin token.
    async fn get_as_admin(&self, path: &str) -> Value {
        let key = self.folder.path().join("data/local-admin-token");
        let key = std::fs::read_to_string(key).expect("the local admin token");
        let mut browser = self.browser();
        browser.bearer = Some(key.trim().to_owned());
        browser.get(path).await.json()
    }

    /// Waits for a session entry in the audit log. Rejections are logged asynchronously.
    async fn wait_for_audit_entry(&self, caller: &str, status: u16) {
        let started_at = Instant::now();
        loop {
            let entries = self.get_as_admin("/api/v1/audit?kind=session").await;
            let mut items = entries["items"].as_array().expect("items").iter();
            if items.any(|entry| entry["by"] == caller && entry["status"] == status) {
                return;
            }
            assert!(
                started_at.elapsed() < TIMEOUT,
                "{caller}, {status}: {entries}"
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn stop(self) {
        self.node.shutdown(Duration::from_secs(5)).await;
    }
}

#[derive(Debug)]
struct TestResponse {
    status: StatusCode,
    location: String,
    body: String,
}

impl TestResponse {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).expect(&self.body)
    }

    fn detail(&self) -> String {
        self.json()["detail"].as_str().expect("a detail").to_owned()
    }
}

/// An HTTP client that stores cookies and does not follow redirects.
struct Browser {
    address: SocketAddr,
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    cookies: BTreeMap<String, String>,
    bearer: Option<String>,
}

impl Browser {
    fn new(address: SocketAddr, ca: &Path) -> Self {
        let mut roots = RootCertStore::empty();
        for certificate in load_certificates(ca).expect("a CA") {
            roots.add(certificate).expect("a CA");
        }
        let config = ClientConfig::builder_with_provider(umbel_pki::provider());
        let config = config.with_safe_default_protocol_versions().expect("TLS");
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(config.with_root_certificates(roots).with_no_client_auth())
            .https_or_http()
            .enable_http1()
            .build();
        Self {
            address,
            client: Client::builder(TokioExecutor::new()).build(connector),
            cookies: BTreeMap::new(),
            bearer: None,
        }
    }

    async fn get(&mut self, path: &str) -> TestResponse {
        self.send(Method::GET, path, String::new()).await
    }

    async fn send(&mut self, method: Method, path: &str, body: String) -> TestResponse {
        let targets_node = path.starts_with('/');
        let uri = if targets_node {
            format!("https://{}{path}", self.address)
        } else {
            path.to_owned()
        };
        let mut request = Request::builder().method(method).uri(uri);
        if targets_node {
            let pairs = self
                .cookies
                .iter()
                .map(|(name, value)| format!("{name}={value}"));
            let pairs: Vec<_> = pairs.collect();
            request = request
                .header(header::COOKIE, pairs.join("; "))
                .header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(bearer) = &self.bearer {
            request = request.header(header::AUTHORIZATION, format!("Bearer {bearer}"));
        }
        let request = request.body(Full::from(body)).expect("a request");
        let (parts, body) = self
            .client
            .request(request)
            .await
            .expect("an answer")
            .into_parts();
        for cookie in parts.headers.get_all(header::SET_COOKIE) {
            let cookie = cookie.to_str().expect("text");
            let (name, rest) = cookie.split_once('=').expect("a pair");
            let (value, attributes) = rest.split_once(';').expect("attributes");
            if attributes.contains("Max-Age=0;") {
                self.cookies.remove(name);
            } else {
                self.cookies.insert(name.to_owned(), value.to_owned());
            }
        }
        let location = parts.headers.get(header::LOCATION);
        let location = location.map_or("", |value| value.to_str().expect("text"));
        let body = body.collect().await.expect("a whole body").to_bytes();
        TestResponse {
            status: parts.status,
            location: location.to_owned(),
            body: String::from_utf8_lossy(&body).into_owned(),
        }
    }

    /// Starts a login at the provider and returns the callback path.
    async fn visit_provider(&mut self) -> String {
        let node_redirect = self
            .get("/api/v1/login/oidc?return_to=/devices?a=1%26b=2")
            .await;
        assert_eq!(
            node_redirect.status,
            StatusCode::SEE_OTHER,
            "{node_redirect:?}"
        );
        let provider_redirect = self.get(&node_redirect.location).await;
        let node_url = format!("https://{}", self.address);
        let path = provider_redirect.location.strip_prefix(&node_url);
        path.expect("a redirect to the node").to_owned()
    }

    async fn log_in(&mut self) -> TestResponse {
        let callback_path = self.visit_provider().await;
        self.get(&callback_path).await
    }
}

fn anna(groups: &Value) -> Value {
    json!({ "sub": "8f3a", "preferred_username": "anna", "name": "Anna Schmidt", "groups": groups })
}

#[tokio::test(flavor = "multi_thread")]
async fn oidc_login_creates_a_user_and_updates_its_roles() {
    let provider = Provider::start(Key::rsa()).await;
    provider.state.lock().person = anna(&json!(["others", "/fleet/support"]));
    let fixture = Box::pin(Fixture::start(&provider.issuer)).await;
    let mut browser = fixture.browser();
    let login = browser.log_in().await;
    assert_eq!(login.status, StatusCode::OK, "{login:?}");
    let redirect = "content=\"0;url=/devices?a=1&amp;b=2\"";
    assert!(login.body.contains(redirect), "{}", login.body);
    assert_eq!(
        browser.cookies.len(),
        1,
        "the login cookie is removed: {:?}",
        browser.cookies
    );

    let me = browser.get("/api/v1/me").await.json();
    assert_eq!(
        (&me["name"], &me["by"]),
        (&json!("anna"), &json!("session"))
    );
    assert_eq!(me["rights"]["devices"], json!({ "read": "*" }));
    let sessions = browser.get("/api/v1/sessions").await.json();
    assert_eq!(sessions["items"][0]["is_this"], true);
    let user = fixture.get_as_admin("/api/v1/users/anna").await;
    assert_eq!(user["spec"]["full_name"], "Anna Schmidt");
    assert_eq!(user["changed_by"], "oidc:anna");
    fixture.wait_for_audit_entry("anna", 200).await;

    // The user stays the same when groups, name and key type change.
    {
        let mut state = provider.state.lock();
        state.key = Key::curve();
        state.key_id += 1;
        state.person = json!({ "sub": "8f3a", "preferred_username": "anna.miller" });
        state.more = json!({ "sub": "8f3a", "groups": "admins" });
    }
    let mut other_browser = fixture.browser();
    assert_eq!(other_browser.log_in().await.status, StatusCode::OK);
    let me = other_browser.get("/api/v1/me").await.json();
    assert_eq!(me["name"], "anna");
    assert_eq!(me["rights"]["users"]["write"], "*");

    // An unreadable userinfo response fails no login whose ID token has the groups.
    {
        let mut state = provider.state.lock();
        state.person = json!({ "sub": "8f3a", "email": "anna@example.com", "groups": "admins" });
        state.more = json!("a.signed.jwt");
    }
    assert_eq!(fixture.browser().log_in().await.status, StatusCode::OK);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_or_replayed_logins_are_rejected() {
    let provider = Provider::start(Key::curve()).await;
    provider.state.lock().person = anna(&json!(["admins"]));
    let fixture = Box::pin(Fixture::start(&provider.issuer)).await;

    for (fault, expected) in [
        (TokenFault::Nonce, "another login"),
        (TokenFault::Audience, "another client"),
        (TokenFault::Expired, "expired"),
        (TokenFault::ForeignKey, "signature"),
    ] {
        provider.state.lock().lie = fault;
        let mut browser = fixture.browser();
        let refused = browser.log_in().await;
        assert_eq!(
            refused.status,
            StatusCode::UNAUTHORIZED,
            "{fault:?}: {refused:?}"
        );
        assert!(refused.detail().contains(expected), "{refused:?}");
        assert_eq!(browser.cookies.len(), 0, "{fault:?}");
    }
    provider.state.lock().lie = TokenFault::Nothing;

    // The callback fails in another browser, and when replayed with the original cookie.
    let mut browser = fixture.browser();
    let callback = browser.visit_provider().await;
    let original_cookies = browser.cookies.clone();
    let mut other = fixture.browser();
    other.visit_provider().await;
    for browser in [&mut fixture.browser(), &mut other] {
        assert_eq!(
            browser.get(&callback).await.status,
            StatusCode::UNAUTHORIZED
        );
    }

    assert_eq!(browser.get(&callback).await.status, StatusCode::OK);
    assert_eq!(
        browser.get(&callback).await.status,
        StatusCode::UNAUTHORIZED
    );
    browser.cookies = original_cookies;
    let replayed = browser.get(&callback).await;
    assert_eq!(replayed.status, StatusCode::UNAUTHORIZED, "{replayed:?}");
    assert_eq!(browser.cookies.len(), 0);

    // Authenticated users who may not log in.
    for (person, expected) in [
        (anna(&json!(["others"])), "none of your groups"),
        (
            json!({ "sub": "1", "preferred_username": "anna" }),
            "names no group",
        ),
        (
            json!({ "sub": "2", "email": "admin", "groups": "ghosts" }),
            "do not exist yet",
        ),
        (
            json!({ "sub": "3", "preferred_username": "admin", "groups": "admins" }),
            "another user",
        ),
    ] {
        {
            let mut state = provider.state.lock();
            state.more = json!({ "sub": person["sub"] });
            state.person = person;
        }
        let refused = fixture.browser().log_in().await;
        assert_eq!(refused.status, StatusCode::FORBIDDEN, "{refused:?}");
        assert!(refused.detail().contains(expected), "{refused:?}");
    }
    fixture.wait_for_audit_entry("admin", 403).await;

    let foreign_redirect = fixture
        .browser()
        .get("/api/v1/login/oidc?return_to=//evil.example")
        .await;
    assert_eq!(foreign_redirect.status, StatusCode::BAD_REQUEST);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn provider_outage_is_reported_and_password_login_still_works() {
    let provider = Provider::start(Key::curve()).await;
    provider.state.lock().person = anna(&json!(["admins"]));
    let issuer = provider.issuer.clone();
    let fixture = Box::pin(Fixture::start(&issuer)).await;

    let mut browser = fixture.browser();
    let redirect = browser.get("/api/v1/login/oidc").await;
    let (_, query) = redirect.location.split_once('?').expect("a query");
    let callback = format!(
        "/api/v1/login/oidc/callback?code=1&state={}",
        fields(query)["state"]
    );

    provider.stop().await;
    for path in ["/api/v1/login/oidc", &callback] {
        let response = browser.get(path).await;
        assert_eq!(response.status, StatusCode::BAD_GATEWAY, "{response:?}");
        let detail = response.detail();
        assert!(
            detail.contains(&issuer) && detail.contains("refused"),
            "{detail}"
        );
    }

    let password = std::fs::read_to_string(fixture.folder.path().join("password"));
    let password = password.expect("the first user's password");
    let login = json!({ "name": "admin", "password": password.trim() }).to_string();
    let logged_in = browser.send(Method::POST, "/api/v1/login", login).await;
    assert_eq!(logged_in.status, StatusCode::OK, "{logged_in:?}");

    let wrong = json!({ "name": "admin", "password": "wrong" }).to_string();
    let mut stranger = fixture.browser();
    stranger.send(Method::POST, "/api/v1/login", wrong).await;
    let unknown = json!({ "name": "correct-horse", "password": "x" }).to_string();
    stranger.send(Method::POST, "/api/v1/login", unknown).await;
    for (actor, status) in [("admin", 200), ("admin", 401), ("anonymous", 401)] {
        fixture.wait_for_audit_entry(actor, status).await;
    }
    fixture.stop().await;
}
