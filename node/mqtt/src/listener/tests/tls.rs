//! TLS: certificates, session tickets, ALPN, timeouts and reload.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::{
    ClientConfig, HandshakeKind, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::{ListenerConfig, Running, TransportConfig, run, run_as};
use crate::{
    limits::Limits,
    peer::{ListenerId, Transport},
    reason::ProtocolVersion,
    testing::{expect, mqtt_handshake, publish, read_remaining},
    transport::tls::{ApplicationProtocol, ClientCertificates, TlsHandle, server_config},
};

pub(super) struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    pub(super) roots: Arc<RootCertStore>,
}

impl TestCa {
    pub(super) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, "authority");
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("signed");
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone()).expect("a CA");
        Self {
            issuer: Issuer::new(params, key),
            roots: Arc::new(roots),
        }
    }

    fn issue(&self, name: &str) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let mut params = CertificateParams::new(vec![name.to_owned()]).expect("a name");
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        let key = PrivateKeyDer::try_from(key.serialize_der()).expect("a key");
        (vec![certificate.der().clone()], key)
    }

    pub(super) fn handle(
        &self,
        clients: ClientCertificates,
        inside: ApplicationProtocol,
    ) -> TlsHandle {
        let (chain, key) = self.issue("localhost");
        TlsHandle::new(server_config(chain, key, clients, inside).expect("usable"))
    }

    pub(super) fn client(&self, name: Option<&str>, alpn: &[&[u8]]) -> TlsConnector {
        let builder = ClientConfig::builder_with_provider(umbel_pki::provider())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(Arc::clone(&self.roots));
        let mut config = match name {
            Some(name) => {
                let (chain, key) = self.issue(name);
                builder.with_client_auth_cert(chain, key).expect("usable")
            },
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
        TlsConnector::from(Arc::new(config))
    }
}

pub(super) async fn dial(
    running: &Running,
    connector: &TlsConnector,
) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(running.address)
        .await
        .expect("it listens");
    let name = ServerName::try_from("localhost").expect("a name");
    connector.connect(name, stream).await
}

/// Checks that CONNECT and PUBLISH work on the stream.
async fn assert_usable(stream: &mut TlsStream<TcpStream>) {
    mqtt_handshake(stream, ProtocolVersion::V5, 0).await;
    stream
        .write_all(&publish(ProtocolVersion::V5, 1, 200_000))
        .await
        .expect("open");
    expect(stream, &[0x40, 2, 0, 1]).await;
}

#[tokio::test]
async fn a_required_certificate_reaches_the_admission_also_when_the_session_resumes() {
    let ca = TestCa::new();
    let client_auth = ClientCertificates::Required(Arc::clone(&ca.roots));
    let transport = TransportConfig::Tls(ca.handle(client_auth, ApplicationProtocol::Mqtt));
    let running = run(transport, false, Limits::default());
    let connector = ca.client(Some("device-1"), &[]);
    for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
        let mut stream = dial(&running, &connector).await.expect("trusted");
        assert_usable(&mut stream).await;
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(kind));
        let peer = running
            .admission
            .change(|script| script.peers.pop())
            .expect("accepted");
        assert_eq!(peer.transport, Transport::Tls);
        assert_eq!(peer.certificates.expect("shown").len(), 1);
    }
}

#[tokio::test]
async fn a_missing_or_untrusted_certificate_is_rejected() {
    let ca = TestCa::new();
    let client_auth = ClientCertificates::Required(Arc::clone(&ca.roots));
    let transport = TransportConfig::Tls(ca.handle(client_auth, ApplicationProtocol::Mqtt));
    let running = run(transport, false, Limits::default());
    let foreign = TestCa::new().issue("device-1");
    let foreign = ClientConfig::builder_with_provider(umbel_pki::provider())
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(Arc::clone(&ca.roots))
        .with_client_auth_cert(foreign.0, foreign.1)
        .expect("usable");
    for connector in [ca.client(None, &[]), TlsConnector::from(Arc::new(foreign))] {
        // In TLS 1.3 the client finishes before the server verifies its certificate.
        if let Ok(mut stream) = dial(&running, &connector).await {
            drop(
                stream
                    .write_all(&crate::testing::connect(ProtocolVersion::V5, 0))
                    .await,
            );
            assert_eq!(read_remaining(&mut stream).await, b"");
        }
    }
    assert_eq!(running.admission.change(|script| script.peers.len()), 0);
}

#[tokio::test]
async fn an_optional_certificate_may_be_missing() {
    let ca = TestCa::new();
    let client_auth = ClientCertificates::Optional(Arc::clone(&ca.roots));
    let transport = TransportConfig::Tls(ca.handle(client_auth, ApplicationProtocol::Mqtt));
    let running = run(transport, false, Limits::default());
    for name in [None, Some("device-2")] {
        let mut stream = dial(&running, &ca.client(name, &[]))
            .await
            .expect("trusted");
        assert_usable(&mut stream).await;
        let peer = running
            .admission
            .change(|script| script.peers.pop())
            .expect("accepted");
        assert_eq!(peer.certificates.is_some(), name.is_some());
    }
}

#[tokio::test]
async fn alpn_is_checked_if_offered() {
    let ca = TestCa::new();
    let transport =
        TransportConfig::Tls(ca.handle(ClientCertificates::None, ApplicationProtocol::Mqtt));
    let running = run(transport, false, Limits::default());
    for name in [&b"x-amzn-mqtt-ca"[..], b"mqtt"] {
        let connector = ca.client(None, &[b"h2", name]);
        let mut stream = dial(&running, &connector).await.expect("trusted");
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(name));
        assert_usable(&mut stream).await;
    }
    assert!(dial(&running, &ca.client(None, &[b"h2"])).await.is_err());
}

#[tokio::test]
async fn a_handshake_times_out_and_plaintext_is_rejected() {
    let ca = TestCa::new();
    let transport =
        TransportConfig::Tls(ca.handle(ClientCertificates::None, ApplicationProtocol::Mqtt));
    let limits = Limits {
        handshake_timeout: Duration::from_millis(300),
        ..Limits::default()
    };
    let running = run(transport, false, limits);
    let mut silent = TcpStream::connect(running.address)
        .await
        .expect("it listens");
    let mut plain = TcpStream::connect(running.address)
        .await
        .expect("it listens");
    plain
        .write_all(&crate::testing::connect(ProtocolVersion::V5, 0))
        .await
        .expect("open");
    assert_eq!(read_remaining(&mut silent).await, b"");
    read_remaining(&mut plain).await; // an alert, then the end
    assert_eq!(running.admission.change(|script| script.peers.len()), 0);
}

fn client_hello(ca: &TestCa, version: &'static rustls::SupportedProtocolVersion) -> Vec<u8> {
    let config = ClientConfig::builder_with_provider(umbel_pki::provider())
        .with_protocol_versions(&[version])
        .expect("supported")
        .with_root_certificates(Arc::clone(&ca.roots))
        .with_no_client_auth();
    let name = ServerName::try_from("localhost").expect("a name");
    let mut client = rustls::ClientConnection::new(Arc::new(config), name).expect("a client");
    let mut bytes = Vec::new();
    client.write_tls(&mut bytes).expect("a hello");
    bytes
}

#[tokio::test]
async fn a_handshake_holds_no_permit_while_it_waits_for_its_client() {
    let ca = TestCa::new();
    let transport =
        TransportConfig::Tls(ca.handle(ClientCertificates::None, ApplicationProtocol::Mqtt));
    let running = run(
        transport,
        false,
        Limits {
            handshakes_max: 1,
            ..Limits::default()
        },
    );

    let mut slow_streams = Vec::new();
    for version in rustls::ALL_VERSIONS {
        let mut stream = TcpStream::connect(running.address)
            .await
            .expect("it listens");
        stream
            .write_all(&client_hello(&ca, version))
            .await
            .expect("open");
        expect(&mut stream, &[0x16]).await;
        assert!(!running.listeners.context.is_congested());
        slow_streams.push(stream);
    }
    assert_eq!(slow_streams.len(), 2);

    let stream = dial(&running, &ca.client(None, &[])).await;
    assert_usable(&mut stream.expect("trusted")).await;
}

#[tokio::test]
async fn a_client_that_left_after_its_hello_gets_no_handshake() {
    let ca = TestCa::new();
    let transport =
        TransportConfig::Tls(ca.handle(ClientCertificates::None, ApplicationProtocol::Mqtt));
    let running = run(transport, false, Limits::default());

    let mut stream = TcpStream::connect(running.address)
        .await
        .expect("it listens");
    stream
        .write_all(&client_hello(&ca, &rustls::version::TLS13))
        .await
        .expect("open");
    stream.shutdown().await.expect("open");

    assert_eq!(read_remaining(&mut stream).await, b"");
}

/// Delivers 20,000 bytes and returns the size of the largest TLS record from the server.
async fn largest_record(running: &Running, connector: &TlsConnector) -> usize {
    let server = TcpStream::connect(running.address).await;
    let (mut from_server, mut to_server) = server.expect("it listens").into_split();
    let (client, relay) = tokio::io::duplex(1 << 20);
    let (mut from_client, mut to_client) = tokio::io::split(relay);
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
    let records = tokio::spawn(async move {
        let mut largest = 0;
        let mut head = [0; 5];
        while from_server.read_exact(&mut head).await.is_ok() {
            let len = usize::from(u16::from_be_bytes([head[3], head[4]]));
            let mut payload = vec![0; len];
            from_server.read_exact(&mut payload).await.expect("whole");
            largest = largest.max(len);
            to_client.write_all(&head).await.expect("read");
            to_client.write_all(&payload).await.expect("read");
        }
        largest
    });
    let name = ServerName::try_from("localhost").expect("a name");
    let mut stream = connector.connect(name, client).await.expect("trusted");
    mqtt_handshake(&mut stream, ProtocolVersion::V5, 0).await;
    running.admission.deliver(20_000);
    let mut payload = vec![0; 20_000];
    stream.read_exact(&mut payload).await.expect("delivered");
    stream.write_all(&[0xE0, 0]).await.expect("open");
    records.await.expect("no panic")
}

/// RSA chains and retained messages do not fit into the receive buffer of a small device.
#[tokio::test]
async fn records_respect_the_configured_size_limit() {
    let ca = TestCa::new();
    let config = |tls_record_bytes_max| ListenerConfig {
        id: ListenerId::new("test"),
        bind: SocketAddr::from(([127, 0, 0, 1], 0)),
        transport: TransportConfig::Tls(
            ca.handle(ClientCertificates::None, ApplicationProtocol::Mqtt),
        ),
        proxy_protocol: false,
        tls_record_bytes_max,
    };
    let connector = ca.client(None, &[]);
    let small = run_as(config(Some(1_024)), Limits::default());
    // in TLS 1.3 a record has 17 bytes beside its payload
    assert_eq!(largest_record(&small, &connector).await, 1_024 + 17);
    let large = run_as(config(None), Limits::default());
    assert!(largest_record(&large, &connector).await > 4_096);
}

#[tokio::test]
async fn a_new_certificate_counts_from_the_next_handshake_on() {
    let (old, new) = (TestCa::new(), TestCa::new());
    let handle = old.handle(ClientCertificates::None, ApplicationProtocol::Mqtt);
    let running = run(
        TransportConfig::Tls(handle.clone()),
        false,
        Limits::default(),
    );
    let mut before = dial(&running, &old.client(None, &[]))
        .await
        .expect("trusted");
    assert_usable(&mut before).await;
    let (chain, key) = new.issue("localhost");
    let config = server_config(
        chain,
        key,
        ClientCertificates::None,
        ApplicationProtocol::Mqtt,
    );
    handle.replace(config.expect("usable"));
    assert!(dial(&running, &old.client(None, &[])).await.is_err());
    let mut after = dial(&running, &new.client(None, &[]))
        .await
        .expect("trusted");
    assert_usable(&mut after).await;
    before.write_all(&[0xC0, 0]).await.expect("still open");
    expect(&mut before, &[0xD0, 0]).await;
}
