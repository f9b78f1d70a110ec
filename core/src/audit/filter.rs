//! Filtering of audit entries.

use serde::{Deserialize, Serialize};

use super::entry::Entry;
use crate::time::Timestamp;

/// All given conditions must match. The default matches every entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// The caller.
    #[serde(rename = "by")]
    pub caller: Option<String>,
    pub kind: Option<String>,
    pub name: Option<String>,
    /// Matches the device and its resources.
    pub device: Option<String>,
    /// Inclusive.
    pub since: Option<Timestamp>,
    /// Exclusive.
    pub until: Option<Timestamp>,
    /// An empty list matches all verbs.
    pub verbs: Vec<String>,
}

impl Filter {
    pub fn matches(&self, entry: &Entry) -> bool {
        let is_match = |expected: &Option<String>, actual: Option<&String>| {
            expected.is_none() || expected.as_ref() == actual
        };
        let at = entry.id.at;
        is_match(&self.caller, Some(&entry.caller))
            && is_match(&self.kind, Some(&entry.kind))
            && is_match(&self.name, entry.name.as_ref())
            && is_match(&self.device, entry.device.as_ref())
            && (self.verbs.is_empty() || self.verbs.contains(&entry.verb))
            && self.since.is_none_or(|since| at >= since)
            && self.until.is_none_or(|until| at < until)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::entry::tests::entry, *};

    #[test]
    fn every_condition_has_to_hold() {
        let entry = Entry {
            device: Some("lamp".to_owned()),
            ..entry(10, "anna")
        };
        let text = |text: &str| Some(text.to_owned());
        let time = |millis| Some(Timestamp::from_millis(millis));
        let all = Filter {
            caller: text("anna"),
            kind: text("site"),
            name: text("hq"),
            device: text("lamp"),
            since: time(10),
            until: time(11),
            verbs: vec!["create".to_owned(), "change".to_owned()],
        };
        assert!(all.matches(&entry) && Filter::default().matches(&entry));
        for other in [
            Filter {
                verbs: vec!["create".to_owned()],
                ..all.clone()
            },
            Filter {
                caller: text("ann"),
                ..all.clone()
            },
            Filter {
                kind: text("sites"),
                ..all.clone()
            },
            Filter {
                name: text("lab"),
                ..all.clone()
            },
            Filter {
                device: text("door"),
                ..all.clone()
            },
            Filter {
                since: time(11),
                ..all.clone()
            },
            Filter {
                until: time(10),
                ..all
            },
        ] {
            assert!(!other.matches(&entry), "{other:?}");
        }
    }
}
