//! Plain and TLS I/O for all connections, with shared buffers.
//!
//! A connection has its own buffer only while it holds a partial packet or its socket is full.

use std::{
    collections::HashMap,
    io::{Read as _, Write as _},
    sync::Arc,
};

use anyhow::{Result, bail};
use rustix::{
    buffer::spare_capacity,
    io::Errno,
    net::{SendFlags, send},
};
use rustls::{ClientConfig, ClientConnection, HandshakeKind, pki_types::ServerName};
use umbel_testbed::tunnel::Frame;

use super::{clock::Micros, delay::DelayQueue, socket::Socket};

/// Maximum bytes per read.
pub(super) const READ_MAX: usize = 64 << 10;
/// Unsent bytes at which the connection fails.
const UNSENT_MAX: usize = 4 << 20;

/// TLS configurations by client, and the name in the server's certificate.
pub(super) type TlsSettings = (Vec<Arc<ClientConfig>>, ServerName<'static>);

pub(super) struct Streams {
    tls: Option<TlsSettings>,
    /// By client; empty without TLS.
    sessions: Vec<Option<Box<ClientConnection>>>,
    /// Partial packets by client.
    partial: HashMap<u32, Box<[u8]>>,
    /// Bytes that the socket has not accepted yet, by client.
    unsent: HashMap<u32, Vec<u8>>,
    pub(super) delayed: DelayQueue,
    /// Scratch buffer for TLS ciphertext.
    ciphertext: Vec<u8>,
}

impl Streams {
    pub(super) fn new(clients: usize, tls: Option<TlsSettings>, delayed: DelayQueue) -> Self {
        let session_count = if tls.is_some() { clients } else { 0 };
        Self {
            tls,
            sessions: std::iter::repeat_with(|| None)
                .take(session_count)
                .collect(),
            partial: HashMap::new(),
            unsent: HashMap::new(),
            delayed,
            ciphertext: Vec::with_capacity(READ_MAX),
        }
    }

    /// Initializes the state of a new connection.
    pub(super) fn open(&mut self, client: u32) -> Result<()> {
        self.close(client);
        if let Some((configs, name)) = &self.tls {
            let config = Arc::clone(&configs[client as usize]);
            let session = ClientConnection::new(config, name.clone())?;
            self.sessions[client as usize] = Some(Box::new(session));
        }
        Ok(())
    }

    /// Frees the state of a connection.
    pub(super) fn close(&mut self, client: u32) {
        self.partial.remove(&client);
        self.unsent.remove(&client);
        self.delayed.clear(client);
        if let Some(session) = self.sessions.get_mut(client as usize) {
            *session = None;
        }
    }

    pub(super) fn is_handshaking(&self, client: u32) -> bool {
        self.session(client)
            .is_some_and(|session| session.is_handshaking())
    }

    /// Returns whether the TLS session was resumed.
    pub(super) fn has_resumed(&self, client: u32) -> bool {
        let kind = self
            .session(client)
            .and_then(|session| session.handshake_kind());
        kind == Some(HandshakeKind::Resumed)
    }

    fn session(&self, client: u32) -> Option<&ClientConnection> {
        self.sessions.get(client as usize)?.as_deref()
    }

    /// Returns whether the socket's send buffer is full.
    pub(super) fn is_blocked(&self, client: u32) -> bool {
        self.unsent.contains_key(&client)
    }

    /// Sends what can be sent, and keeps the rest. With TLS the bytes may wait for the handshake.
    pub(super) fn write(&mut self, client: u32, socket: &Socket, bytes: &[u8]) -> Result<()> {
        let Some(Some(session)) = self.sessions.get_mut(client as usize) else {
            let bytes = self.delayed.delay_output(client, bytes);
            return send_or_buffer(&mut self.unsent, client, socket, bytes);
        };
        session.writer().write_all(bytes)?;
        self.ciphertext.clear();
        while session.wants_write() {
            session.write_tls(&mut self.ciphertext)?;
        }
        let bytes = self.delayed.delay_output(client, &self.ciphertext);
        send_or_buffer(&mut self.unsent, client, socket, bytes)
    }

    /// Sends the delayed output that is due at `now`.
    pub(super) fn flush_delayed(
        &mut self,
        client: u32,
        socket: &Socket,
        now: Micros,
    ) -> Result<()> {
        while let Some(bytes) = self.delayed.pop(client, now) {
            send_or_buffer(&mut self.unsent, client, socket, &bytes)?;
        }
        Ok(())
    }

    /// Reads up to `max_bytes` bytes and appends them to the client's partial packet.
    pub(super) fn read(
        &mut self,
        client: u32,
        socket: &Socket,
        buffer: &mut Vec<u8>,
        max_bytes: usize,
    ) -> Result<()> {
        buffer.clear();
        if let Some(partial) = self.partial.remove(&client) {
            buffer.extend_from_slice(&partial);
        }
        let Some(Some(session)) = self.sessions.get_mut(client as usize) else {
            return receive(socket, buffer, max_bytes);
        };

        self.ciphertext.clear();
        receive(socket, &mut self.ciphertext, max_bytes)?;
        let mut ciphertext = self.ciphertext.as_slice();
        while !ciphertext.is_empty() {
            session.read_tls(&mut ciphertext)?;
            let plaintext_len = session.process_new_packets()?.plaintext_bytes_to_read();
            let start = buffer.len();
            buffer.resize(start + plaintext_len, 0);
            session.reader().read_exact(&mut buffer[start..])?;
        }

        // Handshakes, tickets and key updates can produce TLS output.
        self.write(client, socket, &[])
    }

    /// Stores a partial packet until the rest arrives.
    pub(super) fn keep_partial(&mut self, client: u32, rest: &[u8]) {
        if !rest.is_empty() {
            self.partial.insert(client, rest.into());
        }
    }
}

fn receive(socket: &Socket, buffer: &mut Vec<u8>, max_bytes: usize) -> Result<()> {
    let socket = match socket {
        Socket::Tcp(socket) => socket,
        Socket::Memory(stream) => {
            stream.receive(buffer);
            return Ok(());
        },
    };

    let start = buffer.len();
    let result = if max_bytes < READ_MAX {
        buffer.resize(start + max_bytes, 0);
        let result = rustix::io::read(socket, &mut buffer[start..]);
        buffer.truncate(start + result.unwrap_or_default());
        result
    } else {
        buffer.reserve(max_bytes);
        rustix::io::read(socket, spare_capacity(buffer))
    };

    match result {
        Ok(0) => bail!("connection closed by the server"),
        Ok(_) | Err(Errno::AGAIN | Errno::INTR) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

/// Sends `bytes` after any unsent data. Empty `bytes` only retries the unsent data.
fn send_or_buffer(
    unsent: &mut HashMap<u32, Vec<u8>>,
    client: u32,
    socket: &Socket,
    bytes: &[u8],
) -> Result<()> {
    let socket = match socket {
        Socket::Tcp(socket) => socket,
        Socket::Memory(stream) => {
            stream.send(Frame::Data(bytes));
            return Ok(());
        },
    };

    let mut backlog = unsent.remove(&client);
    let output = match &mut backlog {
        None => bytes,
        Some(backlog) => {
            backlog.extend_from_slice(bytes);
            backlog.as_slice()
        },
    };

    let mut sent = 0;
    while sent < output.len() {
        match send(socket, &output[sent..], SendFlags::NOSIGNAL) {
            Ok(count) => sent += count,
            Err(Errno::INTR) => {},
            Err(Errno::AGAIN) => break,
            Err(e) => return Err(e.into()),
        }
    }

    let rest = &output[sent..];
    if rest.len() > UNSENT_MAX {
        bail!("the server reads nothing");
    }
    if !rest.is_empty() {
        unsent.insert(client, rest.to_vec());
    }
    Ok(())
}
