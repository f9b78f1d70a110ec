//! The MQTT permissions of an end user. They follow from a role and from device records, not from a document.

use std::collections::BTreeMap;

use super::Action;
use crate::{
    device::CustomerId,
    device::REGISTRATION,
    ids::{DeviceId, ShadowName},
    json::{Json, members},
    message::Message,
    time::Timestamp,
    topic::{
        Filter, Limits, Verb,
        aws::{self, AwsTopic},
    },
};

/// The topics that show the state of a device, as the text before and after its ID.
const STATUS_TOPICS: [(&str, &str); 3] = [
    ("umbel/devices/", "/telemetry"),
    ("$aws/events/presence/connected/", ""),
    ("$aws/events/presence/disconnected/", ""),
];
const SHADOW_TOPICS: (&str, &str) = ("$aws/things/", "/shadow/#");

/// An end user's permissions for one device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceGrant {
    pub reads_status: bool,
    pub reads_shadows: bool,
    pub writes_shadows: bool,
    /// When the end user got the latest of the read permissions.
    pub since: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndUserPolicy {
    pub customer: CustomerId,
    pub config_shadow: Option<ShadowName>,
    pub devices: BTreeMap<DeviceId, DeviceGrant>,
    /// The period of the node's catalog lease in which `devices` was read. After a pause or a partition, the node may have missed a sale.
    pub lease_period: u64,
}

impl EndUserPolicy {
    pub(super) fn allows(&self, action: Action, name: &str) -> bool {
        let Some(AwsTopic::Shadow(topic)) = aws::parse(name) else {
            return action == Action::Connect
                || action == Action::Receive && self.status_grant(name).is_some();
        };
        let grant = self.devices.get(&topic.device);
        let Some(grant) = grant.filter(|_| self.shows_shadow(topic.shadow.name())) else {
            return false;
        };

        match topic.request() {
            None => action == Action::Receive && grant.reads_shadows,
            Some(Verb::Get) => action == Action::Publish && grant.reads_shadows,
            Some(Verb::Update) => action == Action::Publish && grant.writes_shadows,
            Some(Verb::Delete) => false,
        }
    }

    /// `None` is the classic shadow.
    pub fn shows_shadow(&self, name: Option<&str>) -> bool {
        name.is_none_or(|name| !Self::hides_shadow(name, self.config_shadow.as_ref()))
    }

    /// The configuration shadow can hold the vendor's secrets, and `registration` the address of a former owner.
    pub fn hides_shadow(name: &str, config_shadow: Option<&ShadowName>) -> bool {
        name == REGISTRATION || config_shadow.is_some_and(|config| config.as_str() == name)
    }

    fn status_grant(&self, topic: &str) -> Option<&DeviceGrant> {
        let grant = STATUS_TOPICS.iter().find_map(|(prefix, suffix)| {
            let id = topic.strip_prefix(prefix)?.strip_suffix(suffix)?;
            self.devices.get(&DeviceId::parse(id).ok()?)
        });
        grant.filter(|grant| grant.reads_status)
    }

    /// Whether a message is from before the end user got the device.
    pub fn hides(
        &self,
        message: &Message,
        is_retained: bool,
        measured_at: Option<Timestamp>,
    ) -> bool {
        // A retained message can also be older than the latest values, or belong to a deleted device.
        let Some(grant) = self.status_grant(&message.topic) else {
            return is_retained;
        };
        is_retained && message.received_at < grant.since
            || measured_at.is_some_and(|at| at < grant.since)
    }

    /// A filter with a wildcard for the device is allowed even before the first claim. A shared
    /// subscription is not, because it would take messages from the vendor's workers.
    pub(super) fn may_subscribe(&self, filter: &Filter) -> bool {
        // No filter contains NUL, so only a wildcard matches it.
        let matches_any_device =
            STATUS_TOPICS
                .into_iter()
                .chain([SHADOW_TOPICS])
                .any(|(prefix, suffix)| {
                    intersect(filter.pattern(), &[prefix, "\0", suffix].concat()).is_some()
                });
        filter.group().is_none() && (matches_any_device || !self.narrow(filter).is_empty())
    }

    /// Replaces a filter by one for each of the end user's devices. The broker then routes no other
    /// device's message to this client, so that a wildcard costs nothing for the rest of the fleet.
    pub fn narrow(&self, filter: &Filter) -> Vec<Filter> {
        let mut filters = Vec::new();
        for (device, grant) in &self.devices {
            let status = STATUS_TOPICS.into_iter().filter(|_| grant.reads_status);
            for (prefix, suffix) in status.chain(grant.reads_shadows.then_some(SHADOW_TOPICS)) {
                let common = intersect(
                    filter.pattern(),
                    &[prefix, device.as_str(), suffix].concat(),
                );
                filters
                    .extend(common.and_then(|text| Filter::parse(&text, &Limits::default()).ok()));
            }
        }
        filters
    }

    /// Removes the device's address and certificate from a presence event, as the HTTP API does.
    pub fn redact(message: &Message) -> Option<Message> {
        let mut event = message
            .topic
            .starts_with("$aws/events/presence/")
            .then(|| members(str::from_utf8(&message.payload).ok()?).ok())??;
        for field in ["ipAddress", "principalIdentifier"] {
            event.remove(field);
        }
        let payload = Json::Object(event).to_text().into();
        Some(Message {
            payload,
            ..message.clone()
        })
    }

    /// Whether a filter can match more now than under `earlier`.
    pub fn has_gained_since(&self, earlier: &Self) -> bool {
        let mut devices = self.devices.iter();
        devices.any(|(id, grant)| {
            earlier
                .devices
                .get(id)
                .is_none_or(|old| old.since != grant.since)
        })
    }
}

/// Returns the filter for the topics that match both. `allowed` has no wildcard apart from a final `#`.
fn intersect(filter: &str, allowed: &str) -> Option<String> {
    if allowed.starts_with('$') && !filter.starts_with('$') {
        return None; // MQTT-4.7.2-1
    }

    let mut requested = filter.split('/');
    let mut common = Vec::new();
    for level in allowed.split('/') {
        match (requested.next()?, level) {
            ("#", _) => return Some(allowed.to_owned()),
            (first, "#") => {
                common.push(first);
                common.extend(&mut requested);
            },
            (other, _) if other == "+" || other == level => common.push(level),
            _ => return None,
        }
    }
    matches!(requested.next(), None | Some("#")).then(|| common.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> EndUserPolicy {
        let grant = |writes_shadows| DeviceGrant {
            reads_status: true,
            reads_shadows: true,
            writes_shadows,
            since: Timestamp::default(),
        };
        let devices = [("own", grant(true)), ("seen", grant(false))];
        EndUserPolicy {
            customer: CustomerId::parse("anna").unwrap(),
            config_shadow: ShadowName::parse("config").ok(),
            lease_period: 0,
            devices: devices
                .map(|(id, grant)| (DeviceId::parse(id).unwrap(), grant))
                .into(),
        }
    }

    #[test]
    fn a_filter_is_narrowed_to_the_devices_of_the_end_user() {
        for (filter, expected) in [
            (
                "#",
                "umbel/devices/own/telemetry umbel/devices/seen/telemetry",
            ),
            ("umbel/devices/own/#", "umbel/devices/own/telemetry"),
            ("+/+/own/telemetry/#", "umbel/devices/own/telemetry"),
            (
                "$aws/things/+/shadow/update/+",
                "$aws/things/own/shadow/update/+ $aws/things/seen/shadow/update/+",
            ),
            ("$aws/things/own/#", "$aws/things/own/shadow/#"),
            (
                "$aws/events/presence/+/own",
                "$aws/events/presence/connected/own $aws/events/presence/disconnected/own",
            ),
            ("umbel/devices/other/#", ""),
            ("umbel/devices/+/claim-code", ""),
            ("$aws/things/+/jobs/#", ""),
            ("+/things/own/shadow/#", ""),
            ("$SYS/#", ""),
        ] {
            let filter = Filter::parse(filter, &Limits::default()).unwrap();
            let narrowed = policy().narrow(&filter);
            let narrowed: Vec<_> = narrowed.iter().map(Filter::as_str).collect();
            assert_eq!(narrowed.join(" "), expected);
            assert_eq!(policy().may_subscribe(&filter), !expected.is_empty());
        }
    }

    #[test]
    fn an_end_user_publishes_only_shadow_requests() {
        for (topic, is_allowed) in [
            ("$aws/things/own/shadow/update", true),
            ("$aws/things/own/shadow/name/schedule/update", true),
            ("$aws/things/seen/shadow/get", true),
            ("$aws/things/seen/shadow/update", false),
            ("$aws/things/other/shadow/get", false),
            ("$aws/things/own/shadow/delete", false),
            ("$aws/things/own/shadow/name/config/get", false),
            ("$aws/things/own/shadow/update/accepted", false),
            ("umbel/devices/own/telemetry", false),
        ] {
            assert_eq!(
                policy().allows(Action::Publish, topic),
                is_allowed,
                "{topic}"
            );
        }
    }
}
