//! An MQTT 5 bridge to another broker.
//!
//! Every node sends the messages published to it, and one node receives for the whole cluster. Two
//! rules prevent loops: a message never leaves over the bridge on which it arrived, and outbound
//! messages carry a marker that stops this cluster from importing them again by any route.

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

/// User property that names a cluster through which a message has passed.
const VIA: &str = "umbel-via";
/// Client ID prefix of inbound messages. No device ID can have it.
const PUBLISHER_PREFIX: &str = "$bridge/";
const KEEP_ALIVE: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT_SECONDS: u64 = 10;
/// Capacity of the client's request queue. Exceeds the in-flight window.
const REQUESTS_MAX: usize = 1024;

/// Returns whether a message arrived over this bridge.
pub(crate) fn arrived_via(sink: &Name, message: &Message) -> bool {
    let publisher = message.publisher.as_ref().map(ClientId::as_str);
    publisher.and_then(|id| id.strip_prefix(PUBLISHER_PREFIX)) == Some(truncate_name(sink))
}

/// Truncates a sink name to fit in a client ID.
fn truncate_name(sink: &Name) -> &str {
    sink.as_str().get(..80).unwrap_or(sink.as_str())
}

/// Builds the client options. `role` distinguishes the connections of one bridge.
fn options(
    (sink, target): (&Name, &Bridge),
    tls: Option<ClientConfig>,
    cluster: &str,
    role: &str,
) -> MqttOptions {
    let id = target.client_id.clone();
    let id = id.unwrap_or_else(|| format!("umbel-{cluster}-{}", truncate_name(sink)));
    let Address { host, port } = &target.address;
    let mut options = MqttOptions::new(format!("{id}-{role}"), host, *port);
    let mut network = NetworkOptions::new();
    network.set_tcp_nodelay(true);
    options
        .set_keep_alive(KEEP_ALIVE)
        .set_connection_timeout(CONNECT_TIMEOUT_SECONDS)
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

/// Formats a connection error for operators.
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
