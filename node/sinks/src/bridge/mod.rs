//! An MQTT bridge to another broker.
//!
//! Every node sends the messages published to it, and one node receives for the whole cluster. Two
//! rules prevent loops: a message never leaves over the bridge on which it arrived, and outbound
//! messages carry a marker that stops this cluster from importing them again by any route.
//! MQTT 3.1.1 has no marker, so its two directions must use separate topics.

mod client;
mod inbound;
mod outbound;

use umbel_core::{
    device::BRIDGE_PUBLISHER_PREFIX as PUBLISHER_PREFIX,
    ids::{ClientId, Name},
    message::Message,
    sinks::Bridge,
};

pub(crate) use self::{inbound::receive, outbound::Outbound};

/// User property that names a cluster through which a message has passed.
const VIA: &str = "umbel-via";

/// Returns whether a message arrived over this bridge.
pub(crate) fn arrived_via(sink: &Name, message: &Message) -> bool {
    message
        .publisher
        .as_ref()
        .is_some_and(|publisher| publishes_as(sink, publisher))
}

pub(crate) fn publishes_as(sink: &Name, publisher: &ClientId) -> bool {
    publisher.as_str().strip_prefix(PUBLISHER_PREFIX) == Some(truncate_name(sink))
}

/// Truncates a sink name to fit in a client ID.
fn truncate_name(sink: &Name) -> &str {
    sink.as_str().get(..80).unwrap_or(sink.as_str())
}

/// `role` distinguishes the connections of one bridge.
fn client_id(sink: &Name, target: &Bridge, cluster_name: &str, role: &str) -> String {
    match &target.client_id {
        Some(prefix) => format!("{prefix}-{role}"),
        None => format!("umbel-{cluster_name}-{}-{role}", truncate_name(sink)),
    }
}
