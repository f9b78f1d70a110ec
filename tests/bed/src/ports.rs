//! Free ports for programs that cannot bind port 0 and report the result.

use std::{
    hash::{BuildHasher as _, RandomState},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    ops::Range,
};

use anyhow::{Context as _, Result};

/// Below the ephemeral ports: any connection could take one of those before the program does.
const PORTS: Range<u16> = 20_000..32_000;

/// Returns `N` distinct unused loopback addresses.
pub fn free_addresses<const N: usize>() -> Result<[SocketAddr; N]> {
    // Start at a random port, because other processes search concurrently.
    let first = usize::try_from(RandomState::new().hash_one(()) % PORTS.len() as u64)?;
    let ports = PORTS.cycle().skip(first).take(PORTS.len());
    let addresses = ports.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let free = addresses.filter(|address| TcpListener::bind(address).is_ok());
    let free = free.take(N).collect::<Vec<_>>().try_into().ok();
    free.with_context(|| format!("no {N} free ports in {PORTS:?}"))
}
