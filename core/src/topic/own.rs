//! Device-scoped topics, and filters that match only a device's own topics.
//!
//! A million devices hold a million such filters. Only a device's shard owner needs to know them,
//! because messages on the device's topics are routed through the owner, which knows where the
//! device is connected.

use super::filter::Filter;
use crate::ids::{ClientId, DeviceId};

/// Prefixes that precede the device ID in device-scoped topics.
const ROOTS: [&str; 2] = ["$aws/things/", "umbel/devices/"];

/// The device that a topic belongs to: `$aws/things/{id}`, `umbel/devices/{id}` and their
/// subtopics.
pub fn device_scope(topic: &str) -> Option<DeviceId> {
    DeviceId::parse(device_level(topic)?).ok()
}

/// The topic level in the device ID position.
fn device_level(topic: &str) -> Option<&str> {
    let rest = ROOTS.iter().find_map(|root| topic.strip_prefix(root))?;
    Some(rest.split_once('/').map_or(rest, |(id, _)| id))
}

impl Filter {
    /// Whether the filter matches only topics of the client's own device. Always false for a shared
    /// filter, whose group may include other clients.
    pub fn is_own(&self, client: &ClientId) -> bool {
        self.group().is_none()
            && device_level(self.pattern()) == Some(client.as_str())
            && client.as_device().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::Limits;

    fn scope(topic: &str) -> Option<String> {
        device_scope(topic).map(String::from)
    }

    fn is_own(filter: &str, client: &str) -> bool {
        let filter = Filter::parse(filter, &Limits::default()).expect("valid filter");
        filter.is_own(&ClientId::parse(client).expect("valid client ID"))
    }

    #[test]
    fn topics_of_a_device_name_it_in_their_third_level() {
        for topic in [
            "$aws/things/d-1",
            "$aws/things/d-1/",
            "$aws/things/d-1/shadow/update/delta",
            "umbel/devices/d-1/telemetry",
            "umbel/devices/d-1",
        ] {
            assert_eq!(scope(topic).as_deref(), Some("d-1"), "{topic}");
        }
        for topic in [
            "$aws/things",
            "$aws/things/",
            "$aws/things//shadow",
            "$aws/things/a b/shadow",
            "$aws/events/presence/connected/d-1",
            "umbel/device/d-1/x",
            "x/$aws/things/d-1",
            "d-1",
        ] {
            assert_eq!(scope(topic), None, "{topic}");
        }
    }

    #[test]
    fn an_own_filter_cannot_match_another_devices_topics() {
        for filter in [
            "$aws/things/d/shadow/update/delta",
            "$aws/things/d/#",
            "$aws/things/d/shadow/+/accepted",
            "umbel/devices/d/+",
            "umbel/devices/d",
        ] {
            assert!(is_own(filter, "d"), "{filter}");
            assert!(!is_own(filter, "e"), "{filter}");
            assert!(!is_own(&format!("$share/g/{filter}"), "d"), "{filter}");
        }
        for filter in [
            "$aws/things/+/shadow",
            "$aws/things/#",
            "#",
            "+/devices/d/x",
            "d/x",
        ] {
            assert!(!is_own(filter, "d"), "{filter}");
        }
        assert!(
            !is_own("umbel/devices/a b/x", "a b"),
            "not a valid device ID"
        );
    }

    #[test]
    fn topics_matching_an_own_filter_are_scoped_to_its_device() {
        let filters = ["$aws/things/d/#", "umbel/devices/d/+", "umbel/devices/d/#"];
        let topics = [
            "$aws/things/d",
            "$aws/things/d/a/b",
            "umbel/devices/d",
            "umbel/devices/d/x",
        ];
        let mut compared = 0;
        for (filter, topic) in filters.iter().flat_map(|f| topics.map(|t| (*f, t))) {
            let filter = Filter::parse(filter, &Limits::default()).expect("valid filter");
            if filter.matches(topic) {
                compared += 1;
                assert_eq!(scope(topic).as_deref(), Some("d"), "{filter} {topic}");
            }
        }
        assert!(compared >= 5, "{compared}");
    }
}
