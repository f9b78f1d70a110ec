//! Formats IDs and topics on demand. Storing them would dominate the memory per client.

use std::fmt::Write as _;

use crate::assignment::Assignment;

/// Placeholder for the device ID in a shape's topics.
pub(super) const DEVICE: &str = "{device}";

pub(super) struct Names {
    prefix: String,
    worker: u32,
    workers: u32,
    devices: u32,
}

impl Names {
    pub(super) fn new(assignment: &Assignment) -> Self {
        Self {
            prefix: assignment.prefix.clone(),
            worker: assignment.worker,
            workers: assignment.workers,
            devices: assignment.devices(),
        }
    }

    /// The client that checks what arrives.
    pub(super) const fn checker(&self) -> u32 {
        self.devices
    }

    /// Number of a device in the whole fleet.
    pub(super) const fn fleet_index(&self, device: u32) -> u32 {
        self.worker + device * self.workers
    }

    /// Appends a client's id.
    pub(super) fn write(&self, client: u32, out: &mut String) {
        let written = if client == self.devices {
            write!(out, "{}checker-{}", self.prefix, self.worker)
        } else {
            write!(out, "{}{:07}", self.prefix, self.fleet_index(client))
        };
        written.expect("writing to a String cannot fail");
    }

    /// Writes a device's topic.
    pub(super) fn fill_template(&self, topic: &str, device: u32, out: &mut String) {
        out.clear();
        for (index, part) in topic.split(DEVICE).enumerate() {
            if index > 0 {
                self.write(device, out);
            }
            out.push_str(part);
        }
    }

    /// Returns the filter that matches this topic for all devices.
    pub(super) fn filter(topic: &str) -> String {
        let levels = topic.split('/');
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
            prefix: "load-".to_owned(),
            worker: 1,
            workers: 3,
            devices: 10,
        };
        let mut topic = String::new();
        names.fill_template("a/{device}/b", 2, &mut topic);
        assert_eq!(topic, "a/load-0000007/b");
        names.fill_template("a", 2, &mut topic);
        assert_eq!(topic, "a");
        assert_eq!(Names::filter("a/x{device}/b"), "a/+/b");
    }
}
