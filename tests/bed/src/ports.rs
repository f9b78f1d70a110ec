//! Ports for programs that cannot listen on port 0 and say which they got.

use std::{
    hash::{BuildHasher as _, RandomState},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    ops::Range,
};

use anyhow::{Context as _, Result};

/// Below the ephemeral ports: any connection could take one of those before the program does.
const PORTS: Range<u16> = 20_000..32_000;

/// Addresses of this machine on which nobody listens, each another one.
pub fn free_addresses<const N: usize>() -> Result<[SocketAddr; N]> {
    // Others search at the same time: each begins elsewhere.
    let first = usize::try_from(RandomState::new().hash_one(()) % PORTS.len() as u64)?;
    let ports = PORTS.cycle().skip(first).take(PORTS.len());
    let addresses = ports.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let free = addresses.filter(|address| TcpListener::bind(address).is_ok());
    let free = free.take(N).collect::<Vec<_>>().try_into().ok();
    free.with_context(|| format!("no {N} free ports in {PORTS:?}"))
}
