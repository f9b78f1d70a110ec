//! Non-blocking sockets, spread over enough source addresses to avoid port exhaustion.

use std::{
    net::{Ipv4Addr, SocketAddr},
    os::fd::OwnedFd,
};

use rustix::{
    io::Errno,
    net::{
        AddressFamily, SocketFlags, SocketType, bind, connect, ipproto, socket_with,
        sockopt::{set_socket_recv_buffer_size, set_tcp_nodelay},
    },
};

use super::tunnel::MemoryStream;

/// Connections to budget for one source address, including closed ones in `TIME_WAIT`.
pub(crate) const CLIENTS_PER_ADDRESS: u32 = 4096;
/// Receive buffer size of a slow reader.
const SLOW_BUFFER: usize = 2048;
/// Source addresses of one worker.
const ADDRESSES: u32 = 250;

pub(super) enum Socket {
    Tcp(OwnedFd),
    Memory(MemoryStream),
}

/// Returns a client's source address in 127.0.0.0/8. For remote servers, the system chooses the
/// address instead.
pub(super) fn source(run_id: u32, worker: u32, client: u32, attempt: u32) -> Ipv4Addr {
    // Devices that connect together use different addresses, as in a real fleet. Otherwise slow
    // devices would reach the server's limit of half-open connections per address.
    let address_index = (client + attempt * 5) % ADDRESSES;
    let byte = |value: u32| u8::try_from(value % 256).unwrap_or_default();
    // Avoid 127.0.x.x, so that other users of 127.0.0.1 keep their ports.
    Ipv4Addr::new(
        127,
        1 + byte(run_id) % 255,
        byte(worker),
        1 + byte(address_index),
    )
}

/// Starts a non-blocking connect. The socket becomes writable on success or failure.
pub(super) fn dial(server: SocketAddr, source: Ipv4Addr, is_slow: bool) -> Result<OwnedFd, Errno> {
    let family = match server {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = socket_with(family, SocketType::STREAM, flags, Some(ipproto::TCP))?;

    set_tcp_nodelay(&socket, true)?;
    if is_slow {
        // Otherwise the kernel's buffer would hide the slow reading.
        set_socket_recv_buffer_size(&socket, SLOW_BUFFER)?;
    }
    if server.is_ipv4() && server.ip().is_loopback() {
        bind(&socket, &SocketAddr::from((source, 0)))?;
    }

    match connect(&socket, &server) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(socket),
        Err(e) => Err(e),
    }
}
