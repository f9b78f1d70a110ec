//! `[mqtt]`: limits on connections, packets and sessions.

use std::time::Duration;

use umbel_core::topic;

use super::{
    ConfigError, raw,
    resolve::{invalid_value, positive, positive_size},
};

// The lowest derived limits. They were the fixed defaults of release 0.3.
const CONNECTIONS_MIN: usize = 18_000;
const HALF_OPEN_MIN: usize = 4_096;
const PER_ADDRESS_MIN: usize = 1_024;
const SESSIONS_MIN: usize = 200_000;

/// See `[mqtt]`.
#[derive(Clone, Debug)]
pub struct Mqtt {
    pub max_packet_size: u32,
    pub max_connect_size: u32,
    pub max_connections: usize,
    pub half_open_max: usize,
    pub half_open_per_address_max: usize,
    pub handshake_timeout: Duration,
    pub connect_timeout: Duration,
    pub write_timeout: Duration,
    pub keep_alive_max: Duration,
    pub session_expiry_max: Duration,
    pub receive_maximum: u16,
    pub topic_alias_maximum: u16,
    pub subscriptions_max: usize,
    pub sessions_max: usize,
    pub topic_bytes_max: usize,
    pub topic_levels_max: usize,
    pub device_topics: topic::DeviceTopics,
    pub sys_interval: Duration,
    pub queue_messages_max: usize,
    pub queue_bytes_max: usize,
    pub retained_messages_max: usize,
    pub retained_bytes_max: usize,
}

/// Sets the unset limits that follow from the node's memory, in bytes, and from the file descriptors
/// that MQTT may use.
pub(super) fn derive_limits(raw: &mut raw::Mqtt, memory_bytes: u64, descriptors: usize) {
    let count_for_kib_each =
        |kib: u64| usize::try_from(memory_bytes / (kib * 1024)).unwrap_or(usize::MAX);
    // A connection with mutual TLS takes 20 KB, and the node sheds load from 80% of its memory.
    let connections = count_for_kib_each(32).min(descriptors).max(CONNECTIONS_MIN);
    let connections = *raw.max_connections.get_or_insert(connections);
    // A client can make the node buffer 64 KiB each of its handshake and of its CONNECT.
    let half_open = count_for_kib_each(256).min(connections).max(HALF_OPEN_MIN);
    let half_open = *raw.half_open_max.get_or_insert(half_open);

    let per_address = (half_open / 2).max(PER_ADDRESS_MIN);
    raw.half_open_per_address_max.get_or_insert(per_address);
    let sessions = count_for_kib_each(8).max(connections).max(SESSIONS_MIN);
    raw.sessions_max.get_or_insert(sessions);
}

pub(super) fn resolve(raw: &raw::Mqtt) -> Result<Mqtt, ConfigError> {
    let max_packet_size = packet_size("mqtt.max_packet_size", raw.max_packet_size.0)?;
    let max_connect_size = packet_size("mqtt.max_connect_size", raw.max_connect_size.0)?;
    if raw.topic_levels_max > topic::LEVELS_MAX {
        let detail = format!("must not be above {}", topic::LEVELS_MAX);
        return Err(invalid_value("mqtt.topic_levels_max", detail));
    }
    if raw.topic_bytes_max > usize::from(u16::MAX) {
        return Err(invalid_value(
            "mqtt.topic_bytes_max",
            "must not be above 65535",
        ));
    }

    Ok(Mqtt {
        max_packet_size,
        max_connect_size,
        max_connections: positive(
            "mqtt.max_connections",
            raw.max_connections.unwrap_or(CONNECTIONS_MIN),
        )?,
        half_open_max: positive(
            "mqtt.half_open_max",
            raw.half_open_max.unwrap_or(HALF_OPEN_MIN),
        )?,
        half_open_per_address_max: positive(
            "mqtt.half_open_per_address_max",
            raw.half_open_per_address_max.unwrap_or(PER_ADDRESS_MIN),
        )?,
        handshake_timeout: positive("mqtt.handshake_timeout", raw.handshake_timeout.0)?,
        connect_timeout: positive("mqtt.connect_timeout", raw.connect_timeout.0)?,
        write_timeout: positive("mqtt.write_timeout", raw.write_timeout.0)?,
        keep_alive_max: raw.keep_alive_max.0,
        session_expiry_max: raw.session_expiry_max.0,
        receive_maximum: positive("mqtt.receive_maximum", raw.receive_maximum)?,
        topic_alias_maximum: raw.topic_alias_maximum,
        subscriptions_max: positive("mqtt.subscriptions_max", raw.subscriptions_max)?,
        sessions_max: positive(
            "mqtt.sessions_max",
            raw.sessions_max.unwrap_or(SESSIONS_MIN),
        )?,
        topic_bytes_max: positive("mqtt.topic_bytes_max", raw.topic_bytes_max)?,
        topic_levels_max: positive("mqtt.topic_levels_max", raw.topic_levels_max)?,
        device_topics: topic::DeviceTopics::parse(&raw.device_topics)
            .map_err(|error| invalid_value("mqtt.device_topics", error.to_string()))?,
        sys_interval: raw.sys_interval.0,
        queue_messages_max: positive("mqtt.queue_messages_max", raw.queue_messages_max)?,
        queue_bytes_max: positive_size("mqtt.queue_bytes_max", raw.queue_bytes_max.0)?,
        retained_messages_max: raw.retained_messages_max,
        retained_bytes_max: positive_size("mqtt.retained_bytes_max", raw.retained_bytes_max.0)?,
    })
}

fn packet_size(key: &str, bytes: u64) -> Result<u32, ConfigError> {
    u32::try_from(bytes)
        .ok()
        .filter(|bytes| (1024..=256 << 20).contains(bytes))
        .ok_or_else(|| invalid_value(key, "must be from 1KiB to 256MiB"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_on(text: &str, memory: u64, descriptors: usize) -> Result<Mqtt, String> {
        let mut raw: raw::Mqtt = toml::from_str(text).expect("known keys");
        derive_limits(&mut raw, memory, descriptors);
        resolve(&raw).map_err(|error| error.to_string())
    }

    fn read(text: &str) -> Result<Mqtt, String> {
        read_on(text, 1 << 30, 20_000)
    }

    #[test]
    fn default_limits_fit_the_sizing_table_with_one_node_down() {
        for (devices, gateways, gib) in [(10_000, 3, 1), (100_000, 3, 2), (1_000_000, 6, 8)] {
            // The kernel keeps some of a machine's memory.
            let limits = read_on("", (gib << 30) / 10 * 9, 1 << 20).unwrap();
            assert!(limits.max_connections * (gateways - 1) >= devices);
            assert!(limits.sessions_max * 2 >= devices);
        }
    }

    #[test]
    fn open_files_bound_the_defaults_and_a_configured_limit_wins() {
        let limits = read_on("sessions_max = 5", 64 << 30, 60_000).unwrap();
        assert_eq!(limits.max_connections, 60_000);
        assert_eq!(limits.half_open_per_address_max, 30_000);
        assert_eq!(limits.sessions_max, 5);
    }

    #[test]
    fn an_unusable_limit_is_rejected_with_its_key() {
        assert!(read("").is_ok());
        for (key, value) in [
            ("max_connect_size", "\"500B\""),
            ("half_open_max", "0"),
            ("handshake_timeout", "\"0s\""),
            ("connect_timeout", "\"0s\""),
            ("write_timeout", "\"0s\""),
            ("subscriptions_max", "0"),
            ("sessions_max", "0"),
            ("device_topics", "['devices/#']"),
            ("topic_bytes_max", "70000"),
            ("topic_levels_max", "129"),
        ] {
            let refused = read(&format!("{key} = {value}")).expect_err(key);
            assert!(refused.starts_with(&format!("mqtt.{key}: ")), "{refused}");
        }
    }
}
