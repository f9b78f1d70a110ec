//! Configured topics that belong to one client, such as `devices/{client}/#`.

use thiserror::Error;

use super::{Filter, Limits};
use crate::ids::ClientId;

/// The patterns of `mqtt.device_topics`.
#[derive(Clone, Debug, Default)]
pub struct DeviceTopics {
    /// The levels before `{client}` in each pattern.
    prefixes: Vec<Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "`{0}` is not a device topic pattern: it must end with the levels `{{client}}/#`, and must not start with `$`, `+` or `umbel/`"
)]
pub struct DeviceTopicError(String);

impl DeviceTopics {
    pub fn parse(patterns: &[impl AsRef<str>]) -> Result<Self, DeviceTopicError> {
        let mut prefixes = Vec::new();
        for pattern in patterns.iter().map(AsRef::as_ref) {
            let prefix = pattern.strip_suffix("{client}/#").filter(|prefix| {
                (prefix.is_empty() || prefix.ends_with('/'))
                    && !prefix.contains(['{', '}'])
                    && !prefix.starts_with('+')
                    && Self::may_cover(pattern)
                    && Filter::parse(pattern, &Limits::default()).is_ok()
            });
            let prefix = prefix.ok_or_else(|| DeviceTopicError(pattern.to_owned()))?;
            prefixes.push(prefix.split_terminator('/').map(str::to_owned).collect());
        }
        Ok(Self { prefixes })
    }

    /// Whether any configuration can apply to a topic. None overlaps the built-in device topics.
    pub fn may_cover(topic: &str) -> bool {
        !topic.starts_with('$') && !topic.starts_with("umbel/")
    }

    /// Returns the level with the client's ID, if the filter matches only that client's topics.
    pub fn client_level(&self, filter: &Filter, client: &ClientId) -> Option<u8> {
        let prefix = self.prefixes.iter().find(|prefix| {
            let mut levels = filter.as_str().split('/');
            prefix.iter().all(|expected| {
                levels
                    .next()
                    .is_some_and(|level| expected == "+" || expected == level)
            }) && levels.next() == Some(client.as_str())
        })?;
        let is_eligible = Self::may_cover(filter.as_str()) && client.as_device().is_some();
        u8::try_from(prefix.len()).ok().filter(|_| is_eligible)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_filters_within_the_clients_own_topics_have_a_client_level() {
        let topics =
            DeviceTopics::parse(&["devices/{client}/#", "sites/+/{client}/#", "{client}/#"])
                .unwrap();
        for (filter, client, expected) in [
            ("devices/d", "d", Some(1)),
            ("devices/d/+/x", "d", Some(1)),
            ("sites/berlin/d/#", "d", Some(2)),
            ("d/commands", "d", Some(0)),
            ("devices/e/#", "d", None),
            ("devices/+/x", "d", None),
            ("+/d/x", "d", None),
            ("$share/g/devices/d", "d", None),
            ("umbel/#", "umbel", None),
        ] {
            let filter = Filter::parse(filter, &Limits::default()).unwrap();
            let client = ClientId::parse(client).unwrap();
            assert_eq!(topics.client_level(&filter, &client), expected, "{filter}");
        }
    }

    #[test]
    fn malformed_and_reserved_patterns_are_rejected() {
        for pattern in [
            "",
            "a/#",
            "a/{client}",
            "a{client}/#",
            "{client}/{client}/#",
            "#/{client}/#",
            "+/{client}/#",
            "$aws/{client}/#",
            "umbel/{client}/#",
        ] {
            assert!(DeviceTopics::parse(&[pattern]).is_err(), "{pattern}");
        }
    }
}
