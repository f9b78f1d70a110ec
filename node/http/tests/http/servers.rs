//! Tests over real sockets, with and without TLS.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, watch},
    time::timeout,
};
use umbel_core::ids::DeviceId;
use umbel_http::{
    Limits, aws_router,
    server::{self, ListenerRole, ReloadableTls, Server},
};

use crate::{
    node::{NOW, TestNode},
    support::unauthenticated_router,
};

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

async fn start_plain_server(limits: &Limits) -> (Server, watch::Sender<bool>, TestNode) {
    let node = TestNode::new().await;
    let (stop, stopped) = watch::channel(false);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let router = unauthenticated_router(&node, limits, stopped);
    let server =
        Server::start(listener, router, ListenerRole::Api, None, limits).expect("a server");
    (server, stop, node)
}

/// Sends and reads until the server closes.
async fn exchange(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("connected");
    stream.write_all(request.as_bytes()).await.expect("sent");
    read_to_end(&mut stream).await
}

async fn read_to_end(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut bytes = Vec::new();
    // A connection reset also counts as a close.
    drop(
        timeout(TEST_TIMEOUT, stream.read_to_end(&mut bytes))
            .await
            .expect("the connection closes in time"),
    );
    String::from_utf8_lossy(&bytes).into_owned()
}

const LIVEZ: &str = "GET /livez HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";

#[tokio::test]
async fn a_plain_server_answers_and_stops() {
    let (server, _stop, _node) = start_plain_server(&Limits::default()).await;
    let address = server.local_addr();
    let response = exchange(address, LIVEZ).await;
    assert!(
        response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("ok"),
        "{response}"
    );
    assert!(server.shutdown(TEST_TIMEOUT).await);
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn shutdown_waits_for_idle_and_streaming_connections() {
    let (server, stop, _node) = start_plain_server(&Limits::default()).await;
    let address = server.local_addr();
    let mut idle = TcpStream::connect(address).await.expect("connected");
    idle.write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .expect("sent");
    let mut first = [0; 15];
    idle.read_exact(&mut first).await.expect("a response");
    let mut streaming = TcpStream::connect(address).await.expect("connected");
    streaming
        .write_all(b"GET /api/v1/events HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .expect("sent");
    streaming.read_exact(&mut first).await.expect("a response");
    stop.send_replace(true);
    assert!(server.shutdown(TEST_TIMEOUT).await);
    read_to_end(&mut idle).await;
    read_to_end(&mut streaming).await;
}

#[tokio::test]
async fn a_full_listener_rejects_new_connections_until_one_is_idle() {
    let limits = Limits {
        connections_max: 1,
        ..Limits::default()
    };
    let (server, _stop, _node) = start_plain_server(&limits).await;
    let mut first = TcpStream::connect(server.local_addr())
        .await
        .expect("connected");
    assert_eq!(exchange(server.local_addr(), "").await, "");

    first
        .write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .expect("sent");
    first.read_exact(&mut [0; 15]).await.expect("a response");
    assert!(exchange(server.local_addr(), LIVEZ).await.ends_with("ok"));
    assert!(read_to_end(&mut first).await.ends_with("ok"));
}

#[tokio::test]
async fn slow_headers_close_the_connection() {
    let limits = Limits {
        header_timeout: Duration::from_millis(100),
        ..Limits::default()
    };
    let (server, _stop, _node) = start_plain_server(&limits).await;
    for partial_request in ["", "GET /li", "GET /livez HTTP/1.1\r\nx: "] {
        let response = exchange(server.local_addr(), partial_request).await;
        assert!(
            response.is_empty() || response.starts_with("HTTP/1.1 408"),
            "{response}"
        );
    }
}

#[tokio::test]
async fn slow_body_is_408() {
    let limits = Limits {
        body_timeout: Duration::from_millis(100),
        ..Limits::default()
    };
    let (server, _stop, _node) = start_plain_server(&limits).await;
    let head = "PUT /api/v1/devices/a HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\ncontent-length: 9\r\n\r\n{";
    let response = exchange(server.local_addr(), head).await;
    assert!(response.starts_with("HTTP/1.1 408"), "{response}");
}

#[tokio::test]
async fn sender_of_a_huge_body_receives_413() {
    let (server, _stop, _) = start_plain_server(&Limits::default()).await;
    let body = vec![b' '; 9 << 20];
    for length_header in [
        format!("Content-Length: {}", body.len()),
        "Transfer-Encoding: chunked".to_owned(),
    ] {
        let mut stream = TcpStream::connect(server.local_addr())
            .await
            .expect("connected");
        let head = format!(
            "PUT /api/v1/devices/lamp HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{length_header}\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await.expect("written");
        let is_chunked = length_header.starts_with('T');
        if is_chunked {
            let size = format!("{:x}\r\n", body.len());
            stream.write_all(size.as_bytes()).await.expect("written");
        }
        stream.write_all(&body).await.expect("written");
        if is_chunked {
            stream.write_all(b"\r\n0\r\n\r\n").await.expect("written");
        }
        let response = read_to_end(&mut stream).await;
        assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    }
}

#[tokio::test]
async fn oversized_headers_are_431() {
    let (server, _stop, _node) = start_plain_server(&Limits::default()).await;
    let request = format!(
        "GET /livez HTTP/1.1\r\nhost: x\r\nx: {}\r\n\r\n",
        "y".repeat(20_000)
    );
    let response = exchange(server.local_addr(), &request).await;
    assert!(response.starts_with("HTTP/1.1 431"), "{response}");
}

#[tokio::test]
async fn a_client_that_does_not_read_is_closed() {
    let limits = Limits {
        write_timeout: Duration::from_millis(200),
        ..Limits::default()
    };
    let (server, _stop, node) = start_plain_server(&limits).await;
    for number in 0..200 {
        let long = format!(r#"{{"attributes":{{"a":"{}"}}}}"#, "x".repeat(700));
        node.add_device(&format!("device-{number}"), &long).await;
    }
    let mut stream = TcpStream::connect(server.local_addr())
        .await
        .expect("connected");
    let request = b"GET /api/v1/devices?limit=1000 HTTP/1.1\r\nhost: x\r\n\r\n";
    let closed = async {
        // Pipeline requests without reading until the server closes the connection.
        loop {
            if stream.write_all(request).await.is_err() {
                return;
            }
        }
    };
    timeout(TEST_TIMEOUT, closed).await.expect("closed in time");
}

#[tokio::test]
async fn conflicting_content_lengths_are_400() {
    let (server, _stop, _node) = start_plain_server(&Limits::default()).await;
    let request =
        "POST /livez HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nxx";
    let response = exchange(server.local_addr(), request).await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
}

struct TlsFixture {
    server: Server,
    roots: RootCertStore,
    node: TestNode,
}

async fn start_tls_server() -> TlsFixture {
    start_tls_server_with(Limits {
        header_timeout: Duration::from_secs(2),
        ..Limits::default()
    })
    .await
}

async fn start_tls_server_with(limits: Limits) -> TlsFixture {
    let node = TestNode::new().await;
    let (folder, ca) = (&node.folder, &node.ca);
    let issued = ca
        .issue_server(&["localhost".to_owned()], NOW)
        .expect("a certificate");
    let (certificate, key) = issued.write(folder.path(), "server").expect("written");
    let mut roots = RootCertStore::empty();
    for root in umbel_pki::load_certificates(&folder.path().join("ca.pem")).expect("the root") {
        roots.add(root).expect("a root");
    }
    let config = server::tls(
        umbel_pki::load_certificates(&certificate).expect("a chain"),
        umbel_pki::load_key(&key).expect("a key"),
        roots.clone(),
    );
    let router = aws_router(Arc::clone(&node.services), None, &limits);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let tls = Some(ReloadableTls::new(config.expect("a configuration")));
    let server =
        Server::start(listener, router, ListenerRole::Aws, tls, &limits).expect("a server");
    TlsFixture {
        server,
        roots,
        node,
    }
}

impl TlsFixture {
    fn client(&self, device: Option<&str>, alpn: &[&[u8]]) -> ClientConfig {
        let provider = umbel_pki::provider();
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(self.roots.clone());
        let mut config = match device {
            None => builder.with_no_client_auth(),
            Some(device) => {
                let id = DeviceId::parse(device).expect("an id");
                let issued = self.node.ca.issue_device(&id, NOW).expect("a certificate");
                let (certificate, key) = issued
                    .write(self.node.folder.path(), device)
                    .expect("written");
                let chain = umbel_pki::load_certificates(&certificate).expect("a chain");
                let key = umbel_pki::load_key(&key).expect("a key");
                builder
                    .with_client_auth_cert(chain, key)
                    .expect("a client certificate")
            },
        };
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        config
    }

    async fn connect(
        &self,
        config: ClientConfig,
    ) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        let stream = TcpStream::connect(self.server.local_addr()).await?;
        let name = ServerName::try_from("localhost").expect("a name");
        tokio_rustls::TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
    }
}

async fn get(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    read_to_end(stream).await
}

#[tokio::test]
async fn client_certificate_authenticates_its_device() {
    let tls = start_tls_server().await;
    let config = tls.client(Some("thing-1"), &[b"x-amzn-http-ca"]);
    let mut stream = tls.connect(config).await.expect("a handshake");
    assert_eq!(
        stream.get_ref().1.alpn_protocol(),
        Some(&b"x-amzn-http-ca"[..])
    );
    let own_shadow = get(&mut stream, "/things/thing-1/shadow").await;
    assert!(own_shadow.starts_with("HTTP/1.1 404"), "{own_shadow}");
    let config = tls.client(Some("thing-1"), &[]);
    let mut stream = tls.connect(config).await.expect("a handshake");
    let other_shadow = get(&mut stream, "/things/thing-2/shadow").await;
    assert!(
        other_shadow.starts_with("HTTP/1.1 403") && other_shadow.contains("ForbiddenException"),
        "{other_shadow}"
    );
}

#[tokio::test]
async fn client_certificate_is_required() {
    let tls = start_tls_server().await;
    let mut stream = tls
        .connect(tls.client(None, &[]))
        .await
        .expect("a handshake");
    let response = get(&mut stream, "/things/thing-1/shadow").await;
    assert!(
        response.starts_with("HTTP/1.1 403") && response.contains("ForbiddenException"),
        "{response}"
    );
}

#[tokio::test]
async fn handshake_timeout_closes_the_connection() {
    let tls = start_tls_server().await;
    let mut stream = TcpStream::connect(tls.server.local_addr())
        .await
        .expect("connected");
    assert_eq!(read_to_end(&mut stream).await, "");
}

#[tokio::test]
async fn slow_tls_clients_hold_no_connection_slot() {
    let spare = Arc::new(Semaphore::new(8));
    let tls = start_tls_server_with(Limits {
        connections_max: 1,
        spare_descriptors: Arc::clone(&spare),
        borrowed_descriptors_max: 2,
        ..Limits::default()
    })
    .await;
    let _before_hello = TcpStream::connect(tls.server.local_addr())
        .await
        .expect("connected");
    let _before_request = tls
        .connect(tls.client(None, &[]))
        .await
        .expect("a handshake");

    let mut stream = tls
        .connect(tls.client(Some("thing-1"), &[]))
        .await
        .expect("a handshake");
    assert_eq!(
        spare.available_permits(),
        6,
        "the third client uses the slot"
    );
    let response = get(&mut stream, "/things/thing-1/shadow").await;
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
}
