//! The storage and wire format of attributes.
//!
//! Release 0.1 has no fields for groups and later additions, so these are stored as hidden tags
//! with names that users cannot enter. Nodes of that release preserve them when they rewrite a
//! record, and a record without them keeps its original encoding.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer, ser::SerializeMap};

use super::Attributes;
use crate::{device::UnattachedUse, ids::Name, time::Timestamp};

/// The prefix of a hidden tag. User tags cannot contain control characters.
const HIDDEN_PREFIX: char = '\u{1}';

#[derive(Serialize)]
struct StoredRef<'a> {
    device_type: Option<&'a str>,
    site: Option<&'a str>,
    region: Option<&'a str>,
    tags: Tags<'a>,
    #[serde(rename = "free")]
    free_form: &'a BTreeMap<String, String>,
}

/// Serializes hidden tags first, which matches their sort order.
struct Tags<'a> {
    hidden: BTreeMap<String, String>,
    tags: &'a BTreeMap<String, String>,
}

impl Attributes {
    fn hidden_tags(&self) -> BTreeMap<String, String> {
        let mut hidden = BTreeMap::new();
        let mut add_tag = |kind: &str, name: &str, value: &str| {
            hidden.insert(format!("{HIDDEN_PREFIX}{kind}/{name}"), value.to_owned());
        };
        for group in &self.groups {
            add_tag("group", group.as_str(), "");
        }

        let location = &self.location;
        let gps = location.gps.map(|gps| gps.to_string());
        for (name, value) in [
            ("zone", &location.zone),
            ("floor", &location.floor),
            ("description", &location.description),
            ("gps", &gps),
        ] {
            if let Some(value) = value {
                add_tag("at", name, value);
            }
        }

        if self.maintenance {
            add_tag("is", "maintenance", "");
        }
        if let Some(usage) = &self.unattached_use {
            add_tag("used", "unattached", usage.as_str());
        }
        if self.is_in_service_elsewhere {
            add_tag("used", "elsewhere", "");
        }
        if let Some(at) = self.seen_outside_site {
            add_tag("used", "outside", &at.millis().to_string());
        }
        if let Some(Ok(state)) = self.relay_state.as_ref().map(serde_json::to_string) {
            add_tag("via", "relay", &state);
        }
        if self.unversioned_revisions > 0 {
            add_tag(
                "count",
                "unversioned",
                &self.unversioned_revisions.to_string(),
            );
        }

        for (version, hash) in &self.derived.issued_hashes {
            add_tag("issued", &version.to_string(), &format!("{hash:x}"));
        }
        for (name, values) in &self.derived.fields {
            // No value holds a control character.
            add_tag("field", name, &values.join("\n"));
        }
        hidden
    }

    /// Decodes a hidden tag. Returns `None` if this release does not recognize it.
    fn decode_hidden_tag(&mut self, name: &str, value: &str) -> Option<()> {
        match name.strip_prefix(HIDDEN_PREFIX)?.split_once('/')? {
            ("group", name) => {
                self.groups.insert(Name::parse(name).ok()?);
            },
            ("at", "zone") => self.location.zone = Some(value.to_owned()),
            ("at", "floor") => self.location.floor = Some(value.to_owned()),
            ("at", "description") => self.location.description = Some(value.to_owned()),
            ("at", "gps") => self.location.gps = Some(value.parse().ok()?),
            ("is", "maintenance") => self.maintenance = true,
            ("used", "unattached") => {
                self.unattached_use = Some(UnattachedUse::from_certificate_id(value));
            },
            ("used", "elsewhere") => self.is_in_service_elsewhere = true,
            ("used", "outside") => {
                self.seen_outside_site = Some(Timestamp::from_millis(value.parse().ok()?));
            },
            ("via", "relay") => self.relay_state = Some(serde_json::from_str(value).ok()?),
            ("count", "unversioned") => self.unversioned_revisions = value.parse().ok()?,
            ("issued", version) => {
                let hash = u32::from_str_radix(value, 16).ok()?;
                self.derived
                    .issued_hashes
                    .insert(version.parse().ok()?, hash);
            },
            ("field", name) => {
                let values = value.split('\n').map(str::to_owned);
                self.derived
                    .fields
                    .insert(name.to_owned(), values.collect());
            },
            _ => return None,
        }
        Some(())
    }
}

impl Serialize for Tags<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.hidden.len() + self.tags.len()))?;
        for (name, value) in self.hidden.iter().chain(self.tags) {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

impl Serialize for Attributes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = StoredRef {
            device_type: self.device_type.as_deref(),
            site: self.site.as_deref(),
            region: self.region.as_deref(),
            tags: Tags {
                hidden: self.hidden_tags(),
                tags: &self.tags,
            },
            free_form: &self.free_form,
        };
        stored.serialize(serializer)
    }
}

#[derive(Deserialize)]
pub(super) struct Stored {
    device_type: Option<String>,
    site: Option<String>,
    region: Option<String>,
    tags: BTreeMap<String, String>,
    #[serde(rename = "free")]
    free_form: BTreeMap<String, String>,
}

impl From<Stored> for Attributes {
    fn from(stored: Stored) -> Self {
        let Stored {
            device_type,
            site,
            region,
            mut tags,
            free_form,
        } = stored;

        let mut attributes = Self {
            device_type,
            site,
            region,
            free_form,
            ..Self::default()
        };
        tags.retain(|name, value| attributes.decode_hidden_tag(name, value).is_none());
        Self { tags, ..attributes }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// The attributes of release 0.1.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        device_type: Option<String>,
        site: Option<String>,
        region: Option<String>,
        tags: BTreeMap<String, String>,
        free: BTreeMap<String, String>,
    }

    fn attributes() -> impl Strategy<Value = Attributes> {
        let fact = || prop::option::of("[a-z ]{0,5}");
        let entries = || prop::collection::btree_map("[a-z_./#]{1,8}", "[a-z]{0,5}", 0..4);
        let groups = prop::collection::btree_set("[a-z0-9][a-z0-9:.-]{0,7}", 0..4);
        let parts = (
            fact(),
            fact(),
            fact(),
            groups,
            entries(),
            entries(),
            0..3_u64,
        );
        parts.prop_map(
            |(device_type, site, region, groups, tags, free, unversioned)| Attributes {
                device_type,
                site,
                region,
                groups: groups
                    .iter()
                    .map(|name| Name::parse(name).unwrap())
                    .collect(),
                tags,
                free_form: free,
                unversioned_revisions: unversioned,
                ..Attributes::default()
            },
        )
    }

    /// Serializes with the field order preserved, as on disk.
    fn text(value: &impl Serialize) -> String {
        serde_json::to_string(value).unwrap()
    }

    #[test]
    fn hidden_tags_keep_their_names() {
        let patch = r#"{"maintenance":true,"location":{"zone":"z","floor":-1,"description":"d","gps":{"lat":1.5,"lng":-2}}}"#;
        let mut attributes = Attributes::default().patched(&patch.into()).unwrap();
        attributes.is_in_service_elsewhere = true;
        attributes.seen_outside_site = Some(Timestamp::from_millis(7));
        attributes
            .derived
            .issued_hashes
            .insert("v1.0".parse().unwrap(), 255);
        attributes
            .derived
            .fields
            .insert("capability".into(), vec!["a".into(), "b".into()]);

        let tags = concat!(
            r#"{"^at/description":"d","^at/floor":"-1","^at/gps":"1.5,-2","^at/zone":"z","#,
            r#""^field/capability":"a\nb","^is/maintenance":"","^issued/v1.0":"ff","^used/elsewhere":"","#,
            r#""^used/outside":"7"}"#,
        );
        assert_eq!(
            text(&attributes.hidden_tags()),
            tags.replace('^', r"\u0001")
        );
        assert_eq!(
            serde_json::from_str::<Attributes>(&text(&attributes)).unwrap(),
            attributes
        );
    }

    proptest! {
        #[test]
        fn attributes_round_trip(original in attributes()) {
            let read: Attributes = serde_json::from_str(&text(&original)).unwrap();
            prop_assert_eq!(read, original);
        }

        #[test]
        fn without_groups_it_is_written_as_release_0_1_writes_it(original in attributes()) {
            let original = Attributes { groups: BTreeSet::new(), unversioned_revisions: 0, ..original };
            let old = Old {
                device_type: original.device_type.clone(),
                site: original.site.clone(),
                region: original.region.clone(),
                tags: original.tags.clone(),
                free: original.free_form.clone(),
            };
            prop_assert_eq!(text(&old), text(&original));
        }

        #[test]
        fn release_0_1_keeps_groups_when_it_writes_a_record_again(original in attributes(), site: String) {
            let mut old: Old = serde_json::from_str(&text(&original)).unwrap();
            old.site = Some(site.clone());
            old.tags.insert("new".to_owned(), "1".to_owned());
            let read: Attributes = serde_json::from_str(&text(&old)).unwrap();
            prop_assert_eq!(read.groups, original.groups);
            prop_assert_eq!(read.site, Some(site));
            prop_assert!(read.tags.keys().all(|name| !name.contains(char::is_control)));
        }
    }
}
