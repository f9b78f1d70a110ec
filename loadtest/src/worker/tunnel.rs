//! The devices' end of in-memory streams. See [`umbel_testbed::tunnel`].

use std::{
    cell::RefCell, collections::VecDeque, io::Write as _, os::unix::net::UnixStream, rc::Rc,
};

use anyhow::{Result, anyhow, bail};
use rustix::event::epoll::{self, EventFlags};
use umbel_testbed::tunnel::{self, Frame, FrameReader, StreamId};

use super::{
    clients::{Clients, Phase},
    clock::{Micros, SECOND},
    socket::Socket,
};

/// The epoll token of the first server's tunnel. Clients have lower tokens.
pub(super) const FIRST_TUNNEL: u64 = 1 << 32;
/// While a node is down, a socket for each of a million retrying devices would overload the worker.
const RETRY_INTERVAL: Micros = SECOND / 100;

pub(super) struct Tunnel {
    socket: UnixStream,
    reader: RefCell<FrameReader>,
    /// Bounded by the packets that each device may have in flight.
    unsent: RefCell<VecDeque<u8>>,
    /// The payload of the frame that is being handled.
    received: RefCell<Vec<u8>>,
}

pub(super) struct MemoryStream {
    tunnel: Rc<Tunnel>,
    id: StreamId,
}

impl MemoryStream {
    pub(super) fn send(&self, frame: Frame<'_>) {
        frame.encode(self.id, &mut *self.tunnel.unsent.borrow_mut());
    }

    pub(super) fn receive(&self, buffer: &mut Vec<u8>) {
        buffer.append(&mut self.tunnel.received.borrow_mut());
    }
}

impl Drop for MemoryStream {
    fn drop(&mut self) {
        self.send(Frame::Close);
    }
}

impl Clients {
    pub(super) const fn is_in_memory(&self, client: u32) -> bool {
        !self.tunnels.is_empty() && client != self.names.checker()
    }

    /// Asks the client's server for a stream. The first stream also connects the tunnel.
    pub(super) fn dial_in_memory(&mut self, client: u32, now: Micros) -> Result<Socket> {
        let state = &self.table[client as usize];
        let server = usize::from(state.server_index);
        let tunnel = match &mut self.tunnels[server] {
            Some(tunnel) => tunnel,
            None if now < self.tunnel_retry_at[server] => bail!("the node is not listening"),
            vacant => {
                self.tunnel_retry_at[server] = now + RETRY_INTERVAL;
                let address = tunnel::address(self.assignment.server.in_memory[server])?;
                let socket = UnixStream::connect_addr(&address)?;
                socket.set_nonblocking(true)?;
                let token = epoll::EventData::new_u64(FIRST_TUNNEL + server as u64);
                epoll::add(&self.epoll, &socket, token, EventFlags::IN)?;
                vacant.insert(Rc::new(Tunnel {
                    socket,
                    reader: RefCell::default(),
                    unsent: RefCell::default(),
                    received: RefCell::default(),
                }))
            },
        };

        let stream = MemoryStream {
            tunnel: Rc::clone(tunnel),
            id: StreamId {
                client,
                attempt: state.attempts as u16,
            },
        };
        stream.send(Frame::Open);
        Ok(Socket::Memory(stream))
    }

    /// Returns whether all output was written. The next read reports a broken tunnel.
    pub(super) fn flush_tunnels(&self) -> bool {
        let mut is_flushed = true;
        for tunnel in self.tunnels.iter().flatten() {
            let mut unsent = tunnel.unsent.borrow_mut();
            while !unsent.is_empty()
                && let Ok(count) = (&tunnel.socket).write(unsent.as_slices().0)
            {
                unsent.drain(..count);
            }
            is_flushed &= unsent.is_empty();
        }
        is_flushed
    }

    /// Handles one batch of frames. Returns whether more may be waiting.
    pub(super) fn read_tunnel(&mut self, server: usize) -> bool {
        let Some(tunnel) = self.tunnels[server].clone() else {
            return false;
        };
        let mut reader = tunnel.reader.borrow_mut();
        let Ok(has_more) = reader.fill(&tunnel.socket) else {
            self.close_tunnel(server);
            return false;
        };

        while let Some((id, frame)) = reader.next_frame() {
            if self.active_stream(id.client, server) != Some(id) {
                continue;
            }
            match frame {
                Frame::Open => self.on_socket_event(id.client, EventFlags::OUT),
                Frame::Data(bytes) => {
                    bytes.clone_into(&mut tunnel.received.borrow_mut());
                    self.on_socket_event(id.client, EventFlags::IN);
                },
                Frame::Close => self.on_stream_closed(id.client),
            }
        }
        has_more
    }

    fn close_tunnel(&mut self, server: usize) {
        if let Some(tunnel) = self.tunnels[server].take() {
            // Silent devices keep the socket open.
            let _result = epoll::delete(&self.epoll, &tunnel.socket);
        }
        for client in 0..self.names.checker() {
            if self.active_stream(client, server).is_some() {
                self.on_stream_closed(client);
            }
        }
    }

    /// Returns the client's stream to `server`, unless the client is silent.
    fn active_stream(&self, client: u32, server: usize) -> Option<StreamId> {
        let state = self.table.get(client as usize)?;
        let Some(Socket::Memory(stream)) = &state.socket else {
            return None;
        };
        (state.phase != Phase::Silent && usize::from(state.server_index) == server)
            .then_some(stream.id)
    }

    fn on_stream_closed(&mut self, client: u32) {
        self.on_connection_error(client, &anyhow!("connection closed by the server"));
        self.schedule(client);
    }
}
