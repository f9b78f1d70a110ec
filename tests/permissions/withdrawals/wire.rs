//! A client that presents any credential over any transport.

use std::{
    fmt,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::Arc,
};

use rustls::{ClientConfig, ClientConnection, StreamOwned};
use umbel_tests::{TEST_TIMEOUT, framed};

use super::{C, Credential, T, Transport};
use crate::permissions::client::{https, presigned_target, signature};

#[derive(Clone)]
pub(super) struct Client {
    pub(super) credential: Credential,
    pub(super) transport: Transport,
    pub(super) server: SocketAddr,
    pub(super) tls: Arc<ClientConfig>,
    /// The name of its device, user and token.
    pub(super) name: String,
    pub(super) id: String,
    pub(super) certificate: String,
    pub(super) secret: String,
    /// Further lines of a WebSocket request.
    pub(super) headers: &'static str,
}

trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

/// An MQTT 5 connection.
pub(super) struct Connection {
    stream: Box<dyn Stream>,
    is_websocket: bool,
    pub(super) is_resumed: bool,
    /// The unread bytes of the current WebSocket frame.
    frame_left: usize,
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} over {:?} as {}",
            self.credential, self.transport, self.id
        )
    }
}

fn string(text: &str) -> Vec<u8> {
    [
        &u16::try_from(text.len()).unwrap().to_be_bytes()[..],
        text.as_bytes(),
    ]
    .concat()
}

impl Client {
    pub(super) fn with_id(&self, id: &str) -> Self {
        Self {
            id: id.to_owned(),
            ..self.clone()
        }
    }

    /// Over HTTPS, makes one write and returns a closed connection.
    pub(super) fn try_access(&self) -> Option<Connection> {
        if self.transport == T::NativeApi {
            return self
                .updates_shadow()
                .then(|| Connection::new(std::io::empty()));
        }
        if self.transport.is_https() {
            return self
                .publishes_over_https()
                .then(|| Connection::new(std::io::empty()));
        }
        self.connect().ok()
    }

    fn updates_shadow(&self) -> bool {
        let target = format!("/api/v1/devices/{}/shadows/$classic", self.name);
        let bearer = format!("Bearer {}", self.secret);
        let mut headers = vec![("Content-Type", "application/merge-patch+json")];
        if self.credential == C::Token {
            headers.push(("Authorization", &bearer));
        }
        https(
            self.server,
            &self.tls,
            ("PATCH", &target),
            &headers,
            r#"{"reported":{"on":true}}"#,
        )
        .is_some_and(|response| response.status < 300)
    }

    fn publishes_over_https(&self) -> bool {
        let suffix = if self.credential == C::SecondThing {
            "-first"
        } else {
            ""
        };
        let target = format!("/topics/{}{suffix}", self.name);
        let (date, authorization) = signature(&self.name, &self.secret, ("POST", &target), "{}");
        let mut headers = Vec::new();
        if self.credential == C::Token {
            headers.extend([
                ("X-Amz-Date", date.as_str()),
                ("Authorization", &authorization),
            ]);
        } else if self.credential == C::AwsApp {
            headers.push(("x-amz-customauthorizer-name", "aws"));
        }
        https(self.server, &self.tls, ("POST", &target), &headers, "{}")
            .is_some_and(|response| response.status == 200)
    }

    /// The error has the reason string of the CONNACK.
    pub(super) fn connect(&self) -> Result<Connection, String> {
        // A clean start with a user name and a password, and no keep-alive.
        self.connect_with(&[5, 0xc2, 0, 0, 0])
    }

    /// Opens or resumes a session that lasts for an hour.
    pub(super) fn connect_persistent(&self) -> Result<Connection, String> {
        self.connect_with(&[5, 0xc0, 0, 0, 5, 0x11, 0, 0, 0x0e, 0x10])
    }

    fn connect_with(&self, header: &[u8]) -> Result<Connection, String> {
        let socket = TcpStream::connect(self.server).unwrap();
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut connection = if matches!(self.transport, T::Tcp | T::Ws) {
            Connection::new(socket)
        } else {
            let tls = ClientConnection::new(Arc::clone(&self.tls), "localhost".try_into().unwrap());
            Connection::new(StreamOwned::new(tls.unwrap(), socket))
        };
        if matches!(self.transport, T::Ws | T::Wss | T::AlpnWebSocket) {
            let target = if self.credential == C::Token {
                presigned_target(&self.name, &self.secret)
            } else {
                "/mqtt".to_owned()
            };
            connection
                .upgrade(&target, self.headers)
                .ok_or("no upgrade")?;
        }

        let body = [
            string("MQTT"),
            header.to_vec(),
            string(&self.id),
            string(&self.name),
            string(&self.secret),
        ];
        match connection
            .exchange(0x10, &body.concat())
            .ok_or("no CONNACK")?
            .as_slice()
        {
            [0x20, flags, 0, ..] => Ok(Connection {
                is_resumed: *flags == 1,
                ..connection
            }),
            other => Err(String::from_utf8_lossy(other).into_owned()),
        }
    }
}

impl Connection {
    fn new(stream: impl Stream + 'static) -> Self {
        Self {
            stream: Box::new(stream),
            is_websocket: false,
            is_resumed: false,
            frame_left: 0,
        }
    }

    pub(super) fn is_open(&mut self) -> bool {
        self.exchange(0xc0, &[]) == Some(vec![0xd0])
    }

    pub(super) fn may_publish(&mut self, topic: &str) -> bool {
        let ack = self.exchange(0x32, &[string(topic), vec![0, 1, 0]].concat());
        matches!(
            ack.as_deref(),
            Some([0x40, _, _] | [0x40, _, _, 0..0x80, ..])
        )
    }

    /// Publishes a provisioning request, and returns the response.
    pub(super) fn request(&mut self, topic: &str, body: &serde_json::Value) -> serde_json::Value {
        let response = self
            .exchange(
                0x30,
                &[string(topic), vec![0], body.to_string().into_bytes()].concat(),
            )
            .unwrap();
        let start = response
            .windows(2)
            .position(|bytes| bytes == b"{\"")
            .unwrap();
        serde_json::from_slice(&response[start..]).unwrap()
    }

    fn upgrade(&mut self, target: &str, headers: &str) -> Option<()> {
        let request = format!(
            "GET {target} HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: mqtt\r\n{headers}\r\n"
        );
        self.stream.write_all(request.as_bytes()).ok()?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.extend(self.read::<1>()?);
        }
        self.is_websocket = true;
        head.starts_with(b"HTTP/1.1 101").then_some(())
    }

    /// Sends a packet. Returns the first byte and the body of the next one.
    fn exchange(&mut self, first: u8, body: &[u8]) -> Option<Vec<u8>> {
        let mut bytes = framed(first, body);
        if self.is_websocket {
            // Short binary frames with a mask of zeros.
            let frame = |chunk: &[u8]| {
                [
                    &[0x82, 0x80 | u8::try_from(chunk.len()).unwrap(), 0, 0, 0, 0][..],
                    chunk,
                ]
                .concat()
            };
            bytes = bytes.chunks(125).flat_map(frame).collect();
        }
        self.stream.write_all(&bytes).ok()?;

        let first = self.next_byte();
        let mut length = usize::from(self.next_byte()?);
        if length >= 128 {
            length = length - 128 + 128 * usize::from(self.next_byte()?);
        }
        std::iter::once(first)
            .chain((0..length).map(|_| self.next_byte()))
            .collect()
    }

    fn next_byte(&mut self) -> Option<u8> {
        if self.is_websocket && self.frame_left == 0 {
            self.frame_left = match self.read()? {
                [0x82, 126] => u16::from_be_bytes(self.read()?).into(),
                [0x82, length] => length.into(),
                _ => return None,
            };
        }
        self.frame_left = self.frame_left.saturating_sub(1);
        self.read().map(|[byte]| byte)
    }

    fn read<const N: usize>(&mut self) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        let result = self
            .stream
            .read_exact(&mut bytes)
            .map_err(|error| error.kind());
        assert_ne!(
            result,
            Err(ErrorKind::WouldBlock),
            "the node does not respond"
        );
        result.ok().map(|()| bytes)
    }
}
