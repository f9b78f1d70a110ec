//! A bridge to another broker, as a client of MQTT 5.
//!
//! Every node sends what was published to it; one node receives for all. Nothing goes in a circle: what came in over a bridge
//! does not leave over it, and what leaves gets a mark with which this cluster does not take it in again, whichever way it comes.

mod inbound;
mod outbound;

use std::{sync::Arc, time::Duration};

use rumqttc::{
    NetworkOptions, TlsConfiguration, Transport,
    v5::{ConnectionError, MqttOptions, StateError},
};
use rustls::ClientConfig;
use umbel_core::{
    ids::{ClientId, Name},
    message::Message,
    sinks::{Address, Bridge},
};

pub(crate) use self::{inbound::receive, outbound::Outbound};

/// The user property that names a cluster which a message has left.
const VIA: &str = "umbel-via";
/// How the publisher begins of what comes in. No device has such a name.
const PUBLISHER: &str = "$bridge/";
const KEEP_ALIVE: Duration = Duration::from_secs(20);
const CONNECT_WITHIN_SECONDS: u64 = 10;
/// Requests that wait for the socket: more than are ever in flight.
const REQUESTS_MAX: usize = 1024;

/// Whether a message came in over this bridge.
pub(crate) fn came_over(sink: &Name, message: &Message) -> bool {
    let publisher = message.publisher.as_ref().map(ClientId::as_str);
    publisher.and_then(|id| id.strip_prefix(PUBLISHER)) == Some(short(sink))
}

/// As much of a name as fits into a client id.
fn short(sink: &Name) -> &str {
    sink.as_str().get(..80).unwrap_or(sink.as_str())
}

/// `role` tells this connection from the others of the bridge.
fn options(
    (sink, target): (&Name, &Bridge),
    tls: Option<ClientConfig>,
    cluster: &str,
    role: &str,
) -> MqttOptions {
    let id = target.client_id.clone();
    let id = id.unwrap_or_else(|| format!("umbel-{cluster}-{}", short(sink)));
    let Address { host, port } = &target.address;
    let mut options = MqttOptions::new(format!("{id}-{role}"), host, *port);
    let mut network = NetworkOptions::new();
    network.set_tcp_nodelay(true);
    options
        .set_keep_alive(KEEP_ALIVE)
        .set_connection_timeout(CONNECT_WITHIN_SECONDS)
        .set_network_options(network);
    if let Some(username) = &target.username {
        let password = target.password.as_ref();
        options.set_credentials(username, password.map_or("", |password| password.expose()));
    }
    if let Some(tls) = tls {
        options.set_transport(Transport::Tls(TlsConfiguration::Rustls(Arc::new(tls))));
    }
    options
}

/// For people.
fn explain(target: &Bridge, error: &ConnectionError) -> String {
    let address = &target.address;
    if let ConnectionError::ConnectionRefused(code) = error {
        return format!("{address} refuses the connection: {code:?}");
    }
    if let ConnectionError::MqttState(StateError::Deserialization(error)) = error {
        return format!("{address} ended the connection, or does not speak MQTT 5: {error}");
    }
    format!("no connection to {address}: {error}")
}
