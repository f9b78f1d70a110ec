//! An HTTPS client that can leave a request unfinished or a response unread.

use std::{
    fs,
    io::{self, Read, Write as _},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::Value;
use umbel_testbed::http;

use crate::{HttpResponse, Node, TEST_TIMEOUT, mqtt::tls_config_with};

/// A caller of the HTTPS API.
#[derive(Clone)]
pub struct Https {
    server: SocketAddr,
    tls: Arc<ClientConfig>,
    header: Option<(String, String)>,
}

/// One request on its own connection.
pub struct Exchange {
    stream: StreamOwned<ClientConnection, TcpStream>,
    received: Vec<u8>,
}

impl Https {
    /// A caller without a credential, or with a certificate and its key.
    pub fn new(server: SocketAddr, ca: &Path, identity: Option<&(PathBuf, PathBuf)>) -> Self {
        let identity = identity.map(|(pem, key)| (pem.as_path(), key.as_path()));
        Self {
            server,
            tls: tls_config_with(ca, identity),
            header: None,
        }
    }

    /// Creates a client with the node's local admin token.
    pub fn administrator(node: &Node) -> Self {
        let key = fs::read_to_string(node.folder().join("data/state/local-admin-token")).unwrap();
        Self::new(node.endpoints.api, &node.endpoints.ca, None).with_token(key.trim())
    }

    /// The same caller with a token.
    #[must_use]
    pub fn with_token(&self, token: &str) -> Self {
        self.with_header("Authorization", &format!("Bearer {token}"))
    }

    /// The same caller with this header instead of its token.
    #[must_use]
    pub fn with_header(&self, name: &str, value: &str) -> Self {
        Self {
            header: Some((name.to_owned(), value.to_owned())),
            ..self.clone()
        }
    }

    /// Sends the head of a request to a path below `/api/v1`. The body of `length` bytes is left to the caller.
    pub fn begin(&self, method: &str, path: &str, length: usize) -> Exchange {
        let content_type = if method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let mut headers = vec![("Content-Type", content_type)];
        headers.extend(
            self.header
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str())),
        );
        let path = format!("/api/v1/{path}");
        Exchange::begin(self.server, &self.tls, method, &path, &headers, length)
    }

    /// Sends a request and reads the response. A null body is no body.
    pub fn call(&self, method: &str, path: &str, body: &Value) -> HttpResponse {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let mut exchange = self.begin(method, path, body.len());
        exchange.send(body.as_bytes());
        exchange.finish()
    }

    /// Like [`Self::call`], for a request that must succeed.
    pub fn ok(&self, method: &str, path: &str, body: &Value) -> HttpResponse {
        let response = self.call(method, path, body);
        assert!(
            response.status < 300,
            "{method} {path}: {}",
            response.text()
        );
        response
    }
}

/// Reads without writing. The stream of rustls first sends what is pending, which fails after an early rejection.
impl Read for Exchange {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let StreamOwned { conn, sock } = &mut self.stream;
        loop {
            match conn.reader().read(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {},
                result => return result,
            }
            conn.read_tls(sock)?;
            conn.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

impl Exchange {
    /// Connects and sends the head of a request whose body has `length` bytes.
    pub fn begin(
        server: SocketAddr,
        tls: &Arc<ClientConfig>,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        length: usize,
    ) -> Self {
        let socket = TcpStream::connect(server).unwrap();
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();

        let name = "localhost".try_into().unwrap();
        let tls = ClientConnection::new(Arc::clone(tls), name).unwrap();
        let mut exchange = Self {
            stream: StreamOwned::new(tls, socket),
            received: Vec::new(),
        };
        exchange.send(http::head("localhost", method, path, headers, length).as_bytes());
        exchange
    }

    /// Sends more of the body. The server may have answered and closed the connection already.
    pub fn send(&mut self, bytes: &[u8]) {
        drop(self.stream.write_all(bytes));
    }

    /// Waits for the status of the response.
    pub fn status(&mut self) -> u16 {
        let mut start = [0; "HTTP/1.0 200".len()];
        self.read_exact(&mut start).unwrap();
        self.received.extend(start);
        String::from_utf8_lossy(&start[9..]).parse().unwrap()
    }

    /// Discards the response, and returns the length of each of its TLS records.
    pub fn record_lengths(mut self) -> Vec<u16> {
        let mut lengths = Vec::new();
        let mut header = [0; 5];
        while self.stream.sock.read_exact(&mut header).is_ok() {
            let length = u16::from_be_bytes([header[3], header[4]]);
            self.stream
                .sock
                .read_exact(&mut vec![0; length.into()])
                .unwrap();
            lengths.push(length);
        }
        lengths
    }

    /// Reads the response to its end. Panics if the server keeps it open.
    pub fn finish(self) -> HttpResponse {
        self.try_finish().unwrap()
    }

    /// Like [`Self::finish`]. Returns `None` if there is no response, as after a rejected TLS handshake.
    pub fn try_finish(mut self) -> Option<HttpResponse> {
        let started_at = std::time::Instant::now();
        let mut chunk = [0; 4096];
        while let Ok(count @ 1..) = self.read(&mut chunk) {
            self.received.extend(&chunk[..count]);
            assert!(
                started_at.elapsed() < TEST_TIMEOUT,
                "the response does not end"
            );
        }
        assert!(
            started_at.elapsed() < TEST_TIMEOUT,
            "the response does not end"
        );
        HttpResponse::parse(&self.received)
    }
}
