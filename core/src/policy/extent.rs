//! Static analysis of a policy: which permissions reach beyond the client's own device.

use super::{
    action::{Action, Kind},
    compiled::Policy,
    document::Statement,
    pattern::{is_narrowing, residuals_after, tokens},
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
    /// A shared certificate that has connected as a device. Its client ID is the ID of any device.
    AnyDevice,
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
        self.cross_device_grants_where(holder, &|_, _, _| true)
    }

    /// Lists what a client that chooses its ID gains, beyond what `previous` evidently allows.
    pub(crate) fn grants_beyond(&self, previous: &Self) -> Vec<CrossDeviceGrant> {
        self.grants_beyond_as(previous, Holder::Any)
    }

    /// Like [`Self::grants_beyond`], for a client whose ID is the name of its device.
    pub(crate) fn device_grants_beyond(&self, previous: &Self) -> Vec<CrossDeviceGrant> {
        self.grants_beyond_as(previous, Holder::AnyDevice)
    }

    /// Lists what the `Deny` statements of `previous` forbid, unless this policy repeats them.
    pub(crate) fn lifted_denials(&self, previous: &Self) -> Vec<CrossDeviceGrant> {
        let denials = previous.statements().iter().filter(|old| !old.allow);
        cross_device_actions(denials, Holder::AnyDevice, &|old, action, resource| {
            !self.statements().iter().any(|new| {
                !new.allow
                    && new.actions.contains(&action)
                    && new.resources.iter().any(|pattern| **pattern == *resource)
                    && new.excluded == old.excluded
                    && new.condition.as_ref().is_none_or(|new| {
                        old.condition.as_ref().is_some_and(|old| old.implies(new))
                    })
            })
        })
    }

    fn grants_beyond_as(&self, previous: &Self, holder: Holder<'_>) -> Vec<CrossDeviceGrant> {
        let thing_variable = if holder == Holder::AnyDevice {
            CLIENT_ID
        } else {
            THING_NAME
        };
        let parse = |action, resource: &str| {
            let resource = &*resource.replace(THING_NAME, thing_variable);
            // Every client ID equals itself.
            let is_any = action == Action::Connect
                && ["client/*", "client/${iot:ClientId}"].contains(&resource);
            tokens(if is_any { "*" } else { resource }).unwrap_or_default()
        };
        let allowed: Vec<(_, _, Vec<_>)> = previous
            .statements()
            .iter()
            .filter(|old| old.allow)
            .flat_map(|old| old.actions.iter().map(move |action| (old, *action)))
            .map(|(old, action)| {
                let patterns = old.resources.iter().map(|pattern| parse(action, pattern));
                (old, action, patterns.collect())
            })
            .collect();

        self.cross_device_grants_where(holder, &|new, action, resource| {
            let resource = parse(action, resource);
            !allowed.iter().any(|(old, old_action, patterns)| {
                *old_action == action
                    && patterns
                        .iter()
                        .any(|pattern| is_narrowing(pattern, &resource))
                    && old
                        .excluded
                        .iter()
                        .all(|pattern| new.excluded.contains(pattern))
                    && old.condition.as_ref().is_none_or(|old| {
                        new.condition.as_ref().is_some_and(|new| new.implies(old))
                    })
            })
        })
    }

    /// Lists the grants that grow with the client IDs under which the holder may connect.
    pub(crate) fn grants_by_client_id(&self) -> Vec<CrossDeviceGrant> {
        self.cross_device_grants_where(Holder::Any, &|statement, _, resource| {
            let mut variables = statement
                .condition
                .iter()
                .flat_map(|condition| condition.variables());
            reads_client_id(resource) || variables.any(|name| reads_client_id(name))
        })
    }

    fn cross_device_grants_where(
        &self,
        holder: Holder<'_>,
        is_counted: &dyn Fn(&Statement, Action, &str) -> bool,
    ) -> Vec<CrossDeviceGrant> {
        let allows = self.statements().iter().filter(|statement| statement.allow);
        cross_device_actions(allows, holder, is_counted)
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

fn cross_device_actions<'a>(
    statements: impl Iterator<Item = &'a Statement>,
    holder: Holder<'_>,
    is_counted: &dyn Fn(&Statement, Action, &str) -> bool,
) -> Vec<CrossDeviceGrant> {
    let mut grants = Vec::new();
    for statement in statements {
        for resource in &statement.resources {
            let tokens = tokens(resource).unwrap_or_default();
            let can_start_with = |prefix: &str| !residuals_after(&tokens, prefix).is_empty();
            for &action in &statement.actions {
                let kind = action.kind();
                if can_match(resource, kind)
                    && !is_own_resource(resource, kind, holder)
                    && is_counted(statement, action, resource)
                {
                    let name = resource.strip_prefix(kind.prefix()).unwrap_or_default();
                    // No device ID starts with `$`.
                    let starts_with_device = holder == Holder::AnyDevice
                        && [CLIENT_ID, THING_NAME]
                            .iter()
                            .any(|variable| name.starts_with(&format!("${{{variable}}}")));
                    grants.push(CrossDeviceGrant {
                        action,
                        includes_aws: !starts_with_device
                            && (name.starts_with("${")
                                || name.starts_with("$share")
                                || can_start_with(&format!("{}$aws/", kind.prefix()))),
                        includes_delete: resource.ends_with(['*', '?', '}'])
                            || resource.ends_with("/delete"),
                    });
                }
            }
        }
    }
    grants
}

/// The client ID also selects the device that the `Thing` variables describe.
fn reads_client_id(text: &str) -> bool {
    text.contains(CLIENT_ID) || text.contains("iot:Connection.Thing.")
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

    #[test]
    fn replacing_one_star_narrows_a_pattern() {
        for (wide, narrow, expected) in [
            ("a/*/c", "a/b/c", true),
            ("a/*/c/*", "a/b*/c/*", true),
            ("a*", "a", true),
            ("a/*/c", "a/c", false),
            ("a/*/c", "a/*", false),
            ("a/${*}", "a/b", false),
            ("a/*Id}", "a/${iot:ClientId}", false),
        ] {
            let is_narrower = is_narrowing(&tokens(wide).unwrap(), &tokens(narrow).unwrap());
            assert_eq!(is_narrower, expected, "{wide} {narrow}");
        }
    }

    #[test]
    fn a_connect_as_the_own_client_id_already_allows_every_id() {
        let connect = |resource: &str| {
            let statement =
                format!(r#"{{"Effect":"Allow","Action":"iot:Connect","Resource":"{resource}"}}"#);
            Policy::parse(&format!(
                r#"{{"Version":"2012-10-17","Statement":{statement}}}"#
            ))
            .unwrap()
        };
        let (any, kiosks) = (connect("client/${iot:ClientId}"), connect("client/kiosk-*"));
        assert_eq!(kiosks.grants_beyond(&any), []);
        assert_eq!(any.grants_beyond(&kiosks).len(), 1);
    }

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
