//! A raw MQTT client, for packets that well-behaved clients never send.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::Arc,
    time::Duration,
};

use rustls::{
    ClientConfig, ClientConnection, RootCertStore, Stream,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};

use crate::TEST_TIMEOUT;

/// A connection that sends and receives raw packets.
pub struct RawMqtt {
    stream: TcpStream,
    tls: Option<ClientConnection>,
}

impl RawMqtt {
    /// Connects without sending anything.
    pub fn open(server: SocketAddr) -> Self {
        let stream = TcpStream::connect(server).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self { stream, tls: None }
    }

    /// Connects over TLS with the server name `localhost`.
    pub(crate) fn open_tls(server: SocketAddr, config: Arc<ClientConfig>) -> Self {
        let tls = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
        Self {
            tls: Some(tls),
            ..Self::open(server)
        }
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        match &mut self.tls {
            Some(tls) => Stream::new(tls, &mut self.stream).read_exact(bytes),
            None => self.stream.read_exact(bytes),
        }
    }

    /// Connects and completes an MQTT 3.1.1 CONNECT with a clean session.
    pub fn connected(server: SocketAddr, client: &str, keep_alive: u16) -> Self {
        let mut connection = Self::open(server);
        connection.send(&connect_packet(4, client, keep_alive, 0x02));
        assert_eq!(
            connection.packet().unwrap(),
            [0x20, 2, 0, 0],
            "CONNACK of {client}"
        );
        connection
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) {
        // The server may have closed the connection already. Tests check its response instead.
        drop(match &mut self.tls {
            Some(tls) => Stream::new(tls, &mut self.stream).write_all(bytes),
            None => self.stream.write_all(bytes),
        });
    }

    /// Reads the next packet, including its fixed header. Returns `None` if the server closed the
    /// connection.
    pub fn packet(&mut self) -> Option<Vec<u8>> {
        let mut packet = vec![0; 1];
        self.read_exact(&mut packet).ok()?;

        let mut length = 0_usize;
        let mut shift = 0;
        loop {
            let mut byte = [0; 1];
            self.read_exact(&mut byte).ok()?;
            packet.extend(byte);
            length |= usize::from(byte[0] & 0x7f) << shift;
            shift += 7;
            if byte[0] & 0x80 == 0 {
                break;
            }
        }

        let mut body = vec![0; length];
        self.read_exact(&mut body).ok()?;
        packet.extend(body);
        Some(packet)
    }

    /// Discards incoming data and returns whether the server closed the connection.
    pub fn is_closed_by_peer(&mut self) -> bool {
        let mut rest = Vec::new();
        match self.stream.read_to_end(&mut rest) {
            Ok(_) => true,
            Err(e) => e.kind() == io::ErrorKind::ConnectionReset,
        }
    }

    pub fn set_read_timeout(&self, timeout: Duration) {
        self.stream.set_read_timeout(Some(timeout)).unwrap();
    }

    /// Resets the TCP connection, so that the server notices immediately without a DISCONNECT.
    pub fn reset(self) {
        rustix::net::sockopt::set_socket_linger(&self.stream, Some(Duration::ZERO)).unwrap();
        drop(self.stream);
    }
}

/// Builds a client TLS configuration with a CA and a client certificate.
pub(crate) fn tls_config(ca: &Path, certificate: &Path, key: &Path) -> Arc<ClientConfig> {
    tls_config_with(ca, Some((certificate, key)))
}

/// Like `tls_config`, with an optional client certificate and key.
#[expect(deprecated, reason = "devices offer no post-quantum key exchange")]
pub(crate) fn tls_config_with(ca: &Path, identity: Option<(&Path, &Path)>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(ca).unwrap())
        .unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);

    let Some((certificate, key)) = identity else {
        return Arc::new(config.with_no_client_auth());
    };
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    let config = config.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap());
    Arc::new(config.unwrap())
}

/// A CONNECT packet without will, user or properties. Level 3, 4 or 5.
pub fn connect_packet(level: u8, client: &str, keep_alive: u16, flags: u8) -> Vec<u8> {
    let mut body = Vec::new();
    let name: &[u8] = if level == 3 { b"MQIsdp" } else { b"MQTT" };
    text(&mut body, name);
    body.extend([level, flags]);
    body.extend(keep_alive.to_be_bytes());
    if level == 5 {
        body.push(0);
    }
    text(&mut body, client.as_bytes());
    framed(0x10, &body)
}

/// A packet with this first byte and body.
pub fn framed(first_byte: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first_byte];
    let mut rest = body.len();
    loop {
        let byte = u8::try_from(rest & 0x7f).unwrap();
        rest >>= 7;
        packet.push(if rest > 0 { byte | 0x80 } else { byte });
        if rest == 0 {
            break;
        }
    }
    packet.extend(body);
    packet
}

fn text(body: &mut Vec<u8>, text: &[u8]) {
    body.extend(u16::try_from(text.len()).unwrap().to_be_bytes());
    body.extend(text);
}
