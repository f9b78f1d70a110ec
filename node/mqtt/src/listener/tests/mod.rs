//! Listeners over loopback sockets, with real bytes.

mod files;
mod overload;
mod pause;
mod tcp;
mod tls;
mod web;

use std::net::SocketAddr;

use super::{ListenerConfig, Listeners, TransportConfig};
use crate::{limits::Limits, peer::ListenerId, testing::TestAdmission};

/// A running listener and its test admission.
struct Running {
    admission: TestAdmission,
    listeners: Listeners<TestAdmission>,
    address: SocketAddr,
}

fn run(wire: TransportConfig, proxy_protocol: bool, limits: Limits) -> Running {
    let config = ListenerConfig {
        id: ListenerId::new("test"),
        bind: SocketAddr::from(([127, 0, 0, 1], 0)),
        transport: wire,
        proxy_protocol,
        tls_record_bytes_max: None,
    };
    run_as(config, limits)
}

fn run_as(config: ListenerConfig, limits: Limits) -> Running {
    let admission = TestAdmission::default();
    let edge = admission.server_context(limits);
    let listeners = Listeners::start(vec![config], &edge).expect("a free port");
    let address = listeners.address("test").expect("it was started");
    Running {
        admission,
        listeners,
        address,
    }
}
