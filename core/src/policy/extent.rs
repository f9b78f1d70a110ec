//! Static analysis of a policy: which permissions reach beyond the client's own device.

use super::{
    action::{Action, Kind},
    compiled::Policy,
    document::Statement,
    pattern::{residuals_after, tokens},
    resource::can_match,
    variables::{CLIENT_ID, COMMON_NAME, THING_NAME},
};
use crate::{ids::Name, resource::Catalog};

/// Topic prefixes that are followed by a device ID.
pub(crate) const DEVICE_ROOTS: [&str; 4] = [
    "umbel/devices/",
    "$aws/things/",
    "$aws/commands/things/",
    "$aws/commands/clients/",
];

/// The client that a policy is granted to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder<'a> {
    /// A device with a certificate of its own, with its ID if that is known.
    Device(Option<&'a str>),
    /// A client that chooses its own ID: an app, or a device with a shared certificate.
    Any,
}

/// An allowed action on resources that can belong to other devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CrossDeviceGrant {
    pub(crate) action: Action,
    /// The resources include `$aws/` topics, which lead to shadows and jobs.
    pub(crate) includes_aws: bool,
    /// The resources can include topics that end with `/delete`.
    pub(crate) includes_delete: bool,
}

impl Policy {
    /// Lists what the `Allow` statements grant beyond the holder's own device. Ignores `Deny`, so it never reports too little.
    pub(crate) fn cross_device_grants(&self, holder: Holder<'_>) -> Vec<CrossDeviceGrant> {
        self.cross_device_grants_beyond(None, holder)
    }

    /// Like [`Self::cross_device_grants`], without what `previous` evidently allows.
    pub(crate) fn cross_device_grants_beyond(
        &self,
        previous: Option<&Self>,
        holder: Holder<'_>,
    ) -> Vec<CrossDeviceGrant> {
        let was_allowed = |new: &Statement, action: Action, resource: &str| {
            previous.into_iter().flat_map(Self::statements).any(|old| {
                old.allow
                    && (old.condition.is_none() || old.condition == new.condition)
                    && old
                        .excluded
                        .iter()
                        .all(|pattern| new.excluded.contains(pattern))
                    && old.actions.contains(&action)
                    && old.resources.iter().any(|pattern| {
                        **pattern == *resource
                            || pattern.strip_suffix('*').is_some_and(|prefix| {
                                // A final `$` could start a variable in the longer pattern.
                                !prefix.ends_with('$') && resource.starts_with(prefix)
                            })
                    })
            })
        };

        let mut grants = Vec::new();
        for statement in self.statements().iter().filter(|statement| statement.allow) {
            for resource in &statement.resources {
                let tokens = tokens(resource).unwrap_or_default();
                let can_start_with = |prefix: &str| !residuals_after(&tokens, prefix).is_empty();
                for &action in &statement.actions {
                    let kind = action.kind();
                    if can_match(resource, kind)
                        && !is_own_resource(resource, kind, holder)
                        && !was_allowed(statement, action, resource)
                    {
                        let name = resource.strip_prefix(kind.prefix()).unwrap_or_default();
                        grants.push(CrossDeviceGrant {
                            action,
                            includes_aws: name.starts_with("${")
                                || name.starts_with("$share")
                                || can_start_with(&format!("{}$aws/", kind.prefix())),
                            includes_delete: resource.ends_with(['*', '?', '}'])
                                || resource.ends_with("/delete"),
                        });
                    }
                }
            }
        }
        grants
    }

    /// Lists the topic patterns in which the policy lets a device receive under its own name. `{device}` stands for that name.
    pub fn downlink_topics(&self) -> Vec<String> {
        let variable = format!("${{{THING_NAME}}}");
        let receive_statements = self
            .statements()
            .iter()
            .filter(|statement| statement.allow && statement.actions.contains(&Action::Receive));
        receive_statements
            .flat_map(|statement| &statement.resources)
            .filter_map(|resource| resource.strip_prefix(Kind::Topic.prefix()))
            .filter(|topic| topic.contains(&variable))
            .map(|topic| topic.replace(&variable, "{device}"))
            .collect()
    }

    /// Whether the policy has `Deny` statements and no others.
    pub fn is_deny_only(&self) -> bool {
        self.has_deny() && self.statements().iter().all(|statement| !statement.allow)
    }

    /// Whether the policy has a `Deny` statement. Removing such a policy widens the others.
    pub(crate) fn has_deny(&self) -> bool {
        self.statements().iter().any(|statement| !statement.allow)
    }
}

impl Catalog {
    /// Whether a policy has `Deny` statements and no others. Removing it is meant to widen access.
    pub fn is_deny_only(&self, policy: &Name) -> bool {
        let kind = crate::resource::Kind::Policy;
        let parsed = self
            .get(kind, policy)
            .and_then(|stored| Policy::parse(&kind.redact(&stored.spec)).ok());
        parsed.as_ref().is_some_and(Policy::is_deny_only)
    }
}

/// Whether every name that matches the pattern belongs to the holder's device.
fn is_own_resource(resource: &str, kind: Kind, holder: Holder<'_>) -> bool {
    let (Holder::Device(id), Some(name)) = (holder, resource.strip_prefix(kind.prefix())) else {
        return false;
    };

    let mut prefix = String::new();
    for level in name.split('/') {
        let variable = level
            .strip_prefix("${")
            .and_then(|rest| rest.strip_suffix('}'));
        let is_variable =
            variable.is_some_and(|name| [CLIENT_ID, THING_NAME, COMMON_NAME].contains(&name));

        let is_id_level = match kind {
            Kind::Topic | Kind::TopicFilter => DEVICE_ROOTS.contains(&prefix.as_str()),
            Kind::Client | Kind::Thing | Kind::None => true,
        };
        if is_id_level {
            return is_variable || Some(level) == id;
        }

        if is_variable {
            // A device named `umbel` would get every device's topics from `${…}/*`.
            return if prefix.is_empty() {
                !name.contains(['*', '?'])
            } else {
                prefix.starts_with("$aws/rules/") && prefix != "$aws/rules/"
                    || !prefix.starts_with('$') && !prefix.starts_with("umbel/")
            };
        }
        if level.contains(['*', '?', '+', '#', '{']) {
            return false;
        }
        prefix.extend([level, "/"]);
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overreaches(action: &str, resource: &str, holder: Holder<'_>) -> bool {
        let resource = resource.replace("THING", "${iot:Connection.Thing.ThingName}");
        let document = format!(
            r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Allow","Action":"{action}","Resource":"{resource}"}}}}"#
        );
        !Policy::parse(&document)
            .unwrap()
            .cross_device_grants(holder)
            .is_empty()
    }

    #[test]
    fn the_built_in_device_policy_reaches_only_its_own_device() {
        assert_eq!(
            Policy::device_default().cross_device_grants(Holder::Device(None)),
            []
        );
        assert_ne!(
            Policy::device_default().cross_device_grants(Holder::Any),
            []
        );
    }

    #[test]
    fn a_pattern_is_a_devices_own_only_if_its_id_is_a_whole_level_after_literal_text() {
        let lamp = Holder::Device(Some("lamp"));
        for own_pattern in [
            "topic/umbel/devices/THING/*",
            "topic/umbel/devices/lamp/*",
            "arn:aws:iot:eu-west-1:1:topic/$aws/things/${iot:ClientId}/shadow/*",
            "topic/factory/THING/*",
            "topic/THING/telemetry",
            "topic/$aws/rules/ingest/THING/*",
        ] {
            assert!(
                !overreaches("iot:Publish", own_pattern, lamp),
                "{own_pattern}"
            );
        }
        for shared_pattern in [
            "*",
            "topic/*",
            "topic/announcements",
            "topic/umbel/devices/door/*",
            "topic/umbel/devices/door/THING",
            "topic/umbel/devices/THING*",
            "topic/umbel/devices/lamp*",
            "topic/umbel/devices/*/THING/*",
            "topic/umbel/THING/*",
            "topic/$aws/THING/*",
            "topic/${$}aws/THING/*",
            "topic/$aws/rules/THING/*",
            "topic/THING/*",
            "topic/factory/lamp/*",
            "*/umbel/devices/THING/x",
        ] {
            assert!(
                overreaches("iot:Publish", shared_pattern, lamp),
                "{shared_pattern}"
            );
        }
        assert!(!overreaches("iot:*", "thing/THING/*", lamp));
        assert!(overreaches("iot:GetThingShadow", "thing/THING*", lamp));
        assert!(overreaches("iot:GetThingShadow", "thing/door", lamp));
    }
}
