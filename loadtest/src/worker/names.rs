//! Formats IDs and topics on demand. Storing them would dominate the memory per client.

use std::fmt::Write as _;

use crate::assignment::Assignment;

/// Placeholder for the device ID in a shape's topics.
pub(super) const DEVICE: &str = "{device}";

pub(super) struct Names {
    id_prefix: String,
    worker_index: u32,
    worker_count: u32,
    device_count: u32,
}

impl Names {
    pub(super) fn new(assignment: &Assignment) -> Self {
        Self {
            id_prefix: assignment.prefix.clone(),
            worker_index: assignment.worker,
            worker_count: assignment.workers,
            device_count: assignment.devices(),
        }
    }

    /// The client that checks what arrives.
    pub(super) const fn checker(&self) -> u32 {
        self.device_count
    }

    /// Number of a device in the whole fleet.
    pub(super) const fn fleet_index(&self, device: u32) -> u32 {
        self.worker_index + device * self.worker_count
    }

    /// Appends a client's id.
    pub(super) fn write_client_id(&self, client: u32, out: &mut String) {
        let result = if client == self.device_count {
            write!(out, "{}checker-{}", self.id_prefix, self.worker_index)
        } else {
            write!(out, "{}{:07}", self.id_prefix, self.fleet_index(client))
        };
        result.expect("writing to a String cannot fail");
    }

    /// Writes a device's topic.
    pub(super) fn fill_template(&self, template: &str, device: u32, out: &mut String) {
        out.clear();
        for (index, part) in template.split(DEVICE).enumerate() {
            if index > 0 {
                self.write_client_id(device, out);
            }
            out.push_str(part);
        }
    }

    /// Returns the filter that matches this topic for all devices.
    pub(super) fn wildcard_filter(template: &str) -> String {
        let levels = template.split('/');
        let levels = levels.map(|level| if level.contains(DEVICE) { "+" } else { level });
        levels.collect::<Vec<_>>().join("/")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_and_their_filter_fit() {
        let names = Names {
            id_prefix: "load-".to_owned(),
            worker_index: 1,
            worker_count: 3,
            device_count: 10,
        };
        let mut topic = String::new();
        names.fill_template("a/{device}/b", 2, &mut topic);
        assert_eq!(topic, "a/load-0000007/b");
        names.fill_template("a", 2, &mut topic);
        assert_eq!(topic, "a");
        assert_eq!(Names::wildcard_filter("a/x{device}/b"), "a/+/b");
    }
}
