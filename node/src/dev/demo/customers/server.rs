//! The web server of the example app and the test issuer.

use std::{
    convert::Infallible,
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::Result;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    Request, Response, StatusCode,
    body::{Bytes, Incoming},
    header::{self, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::TlsConnector;
use umbel_core::device::CustomerId;
use umbel_ctl::commands::client::Client;

use super::{NodePorts, issuer::TestIssuer, thermostats};
use crate::dev::demo::RETRY_AFTER;

macro_rules! app_files {
    ($($name:literal),*) => {
        &[$(($name, include_str!(concat!("../../../../customer-app/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = app_files![
    "api.js",
    "app.css",
    "app.js",
    "index.html",
    "mqtt.js",
    "view.js"
];
const BODY_BYTES_MAX: usize = 4 << 10;
/// The first page view waits this long for the demo's resources.
const SETUP_TIMEOUT: Duration = Duration::from_secs(20);
/// Limits the wait for one node, which may be paused.
const HINT_TIMEOUT: Duration = Duration::from_secs(2);

type Reply = Response<Full<Bytes>>;

pub(super) struct AppServer {
    issuer: TestIssuer,
    api_urls: Vec<String>,
    mqtt_urls: Vec<String>,
    /// A client of each node.
    clients: Vec<Client>,
    is_ready: watch::Receiver<bool>,
}

impl AppServer {
    /// Adds a forwarder for each node to `tasks`.
    pub(super) async fn new(
        issuer: TestIssuer,
        nodes: &[NodePorts],
        ca_file: &Path,
        is_ready: watch::Receiver<bool>,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self> {
        let ca = fs::read_to_string(ca_file)?;
        let connector = TlsConnector::from(Arc::new(umbel_web::client_config(Some(&ca), None)?));

        let mut api_urls = Vec::new();
        let mut mqtt_urls = Vec::new();
        let mut clients = Vec::new();
        for node in nodes {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            api_urls.push(format!("http://{}", listener.local_addr()?));
            mqtt_urls.push(format!("ws://{}/mqtt", node.customers));
            clients.push(Client::new(&format!("http://{}", node.http))?);

            let api = node.api;
            let connector = connector.clone();
            tasks.spawn(accept(listener, move |stream| {
                forward(stream, api, connector.clone())
            }));
        }

        Ok(Self {
            issuer,
            api_urls,
            mqtt_urls,
            clients,
            is_ready,
        })
    }

    pub(super) async fn serve(self: Arc<Self>, listener: TcpListener) {
        accept(listener, |stream| {
            let server = Arc::clone(&self);
            let service = service_fn(move |request| {
                let server = Arc::clone(&server);
                async move { Ok::<_, Infallible>(Box::pin(server.respond(request)).await) }
            });
            http1::Builder::new().serve_connection(TokioIo::new(stream), service)
        })
        .await;
    }

    async fn respond(&self, request: Request<Incoming>) -> Reply {
        if !has_local_host(&request) {
            let detail = "the Host header must be localhost or 127.0.0.1";
            return error_reply(StatusCode::FORBIDDEN, detail);
        }
        match (request.method().as_str(), request.uri().path()) {
            ("GET", "/") => file_reply("index.html"),
            ("GET", "/config.json") => json_reply(&self.config().await),
            ("GET", "/jwks.json") => json_reply(&self.issuer.key_set()),
            ("GET", path) => file_reply(path.trim_start_matches('/')),
            ("POST", "/token") => match read_user(request.into_body()).await {
                Ok(user) => {
                    json_reply(&json!({ "access_token": self.issuer.token(user.as_str()) }))
                },
                Err(detail) => error_reply(StatusCode::BAD_REQUEST, &detail),
            },
            _ => error_reply(StatusCode::METHOD_NOT_ALLOWED, "use GET, or POST /token"),
        }
    }

    async fn config(&self) -> Value {
        let mut is_ready = self.is_ready.clone();
        drop(timeout(SETUP_TIMEOUT, is_ready.wait_for(|is_ready| *is_ready)).await);

        let mut hints = Vec::new();
        for client in &self.clients {
            let unclaimed = Box::pin(thermostats::unclaimed(client));
            if let Ok(Some(unclaimed)) = timeout(HINT_TIMEOUT, unclaimed).await {
                hints = unclaimed;
                break;
            }
        }
        json!({ "api": self.api_urls, "mqtt": self.mqtt_urls, "token_url": "/token", "hints": hints })
    }
}

/// Handles each connection in a task. Dropping the future closes them all.
async fn accept<F>(listener: TcpListener, handle: impl Fn(TcpStream) -> F)
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(connections.spawn(Box::pin(handle(stream)))),
            Err(_out_of_files) => sleep(RETRY_AFTER).await,
        }
        while connections.try_join_next().is_some() {}
    }
}

/// Adds TLS to a browser's connection, because the browser does not trust the development CA. The
/// node still authenticates each request.
async fn forward(mut browser: TcpStream, api: SocketAddr, tls: TlsConnector) -> io::Result<()> {
    let node = TcpStream::connect(api).await?;
    node.set_nodelay(true)?;
    browser.set_nodelay(true)?;
    let mut node = tls.connect(api.ip().into(), node).await?;
    copy_bidirectional(&mut browser, &mut node).await.map(drop)
}

/// Guards the issuer against DNS rebinding.
fn has_local_host(request: &Request<Incoming>) -> bool {
    let host = request.headers().get(header::HOST);
    let name = host.and_then(|host| host.to_str().ok()?.split(':').next());
    matches!(name, Some("localhost" | "127.0.0.1"))
}

async fn read_user(body: Incoming) -> Result<CustomerId, String> {
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let user = body.get("user").and_then(Value::as_str);
    CustomerId::parse(user.ok_or(r#"the body must be like {"user": "anna"}"#)?)
}

fn file_reply(name: &str) -> Reply {
    let Some((_, content)) = FILES.iter().find(|(file_name, _)| *file_name == name) else {
        return error_reply(StatusCode::NOT_FOUND, "the app has no such file");
    };
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css",
        _ => "text/javascript",
    };
    reply(content_type, Bytes::from_static(content.as_bytes()))
}

fn json_reply(body: &Value) -> Reply {
    reply("application/json", body.to_string().into())
}

fn error_reply(status: StatusCode, detail: &str) -> Reply {
    let mut reply = json_reply(&json!({ "detail": detail }));
    *reply.status_mut() = status;
    reply
}

fn reply(content_type: &'static str, body: Bytes) -> Reply {
    let mut reply = Response::new(Full::new(body));
    let headers = reply.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_page_script_and_style_sheet_of_the_app_is_embedded() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("customer-app");
        for entry in fs::read_dir(folder).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if matches!(name.rsplit('.').next(), Some("html" | "css" | "js")) {
                assert_eq!(file_reply(&name).status(), StatusCode::OK, "{name}");
            }
        }
    }
}
