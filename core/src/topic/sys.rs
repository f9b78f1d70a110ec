//! `$SYS` topics, which carry broker status and bridge connection state.

const BRIDGES: &str = "$SYS/broker/connection/";
const STATE: &str = "/state";

/// The client ID in a bridge state topic. Mosquitto sets its will on this topic and cannot connect
/// to a broker that rejects it.
pub fn bridge_client_id(topic: &str) -> Option<&str> {
    topic.strip_prefix(BRIDGES)?.strip_suffix(STATE)
}

/// Whether the message is the state of the client's own bridge in Mosquitto's format, `0` or `1`.
pub fn is_bridge_state(client: &str, topic: &str, payload: &[u8]) -> bool {
    bridge_client_id(topic) == Some(client) && matches!(payload, b"0" | b"1")
}

/// Whether a topic supports retained messages. Reserved topics do not, except for bridge state.
pub fn allows_retained(topic: &str) -> bool {
    !topic.starts_with('$') || bridge_client_id(topic).is_some()
}

/// Whether a filter's pattern may match a topic that [supports retained messages](allows_retained).
pub fn may_match_retained(pattern: &str) -> bool {
    !pattern.starts_with('$') || pattern.starts_with("$SYS/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_may_publish_only_its_own_state() {
        let topic = "$SYS/broker/connection/edge.up/state";
        assert!(is_bridge_state("edge.up", topic, b"1"));
        assert!(!is_bridge_state("edge.up", topic, b"anything"));
        assert!(!is_bridge_state("other", topic, b"1"));
        assert!(!is_bridge_state("edge.up", "$SYS/broker/uptime", b"1"));
        assert!(allows_retained(topic) && allows_retained("a"));
        assert!(!allows_retained("$SYS/broker/uptime"));
        assert!(!allows_retained("$aws/things/d/shadow/update"));
    }
}
