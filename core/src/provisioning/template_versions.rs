//! AWS-style template versions.
//!
//! Versions are stored in the template's spec, so that replicas, backups and files include them.
//! `document` holds the default version. `versions` has an entry for each version, with the
//! documents of the others. A template without `versions` has one version.
//!
//! Invariants: exactly one version is the default, and numbers are never reused.

use thiserror::Error;

use super::template::document_text;
use crate::{
    json::{Json, JsonObject},
    resource::{InvalidField, Kind, Resource, Spec},
    time::Timestamp,
};

/// Same limit as in AWS.
pub const VERSIONS_MAX: usize = 5;

/// A version of a template.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    /// Starts at 1.
    pub number: u64,
    /// The creation time, if recorded.
    pub created_at: Option<Timestamp>,
    document: Json,
}

impl Version {
    /// Returns the document as text.
    pub fn text(&self) -> String {
        document_text(&self.document)
    }
}

/// All versions of a template.
#[derive(Clone, Debug, PartialEq)]
pub struct Versions {
    entries: Vec<Version>,
    default_number: u64,
    next_number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum VersionError {
    #[error("a template can have at most {VERSIONS_MAX} versions: delete one first")]
    Full,
    #[error("the template has no version {0}")]
    Unknown(u64),
    #[error("version {0} is the default: make another one the default before you delete it")]
    IsDefault(u64),
}

impl Versions {
    /// Creates the initial version of a new template.
    pub fn first(document: &str, now: Timestamp) -> Self {
        Self {
            entries: vec![Version {
                number: 1,
                created_at: Some(now),
                document: Json::Text(document.into()),
            }],
            default_number: 1,
            next_number: 2,
        }
    }

    pub fn from_resource(resource: &Resource) -> Option<Self> {
        Self::read(&Spec::new(&resource.fields())).ok()
    }

    pub(crate) fn read(spec: &Spec<'_>) -> Result<Self, InvalidField> {
        let own_document = spec.fields().get("document").cloned();
        let own_document = own_document.unwrap_or(Json::Null);
        let next_number = number(spec, "next_version")?;
        let entries = spec.objects("versions", VERSIONS_MAX)?;

        if entries.is_empty() {
            let next_number = next_number.unwrap_or(2).max(2);
            let version = Version {
                number: next_number - 1,
                created_at: None,
                document: own_document,
            };
            return Ok(Self {
                default_number: version.number,
                entries: vec![version],
                next_number,
            });
        }

        let mut versions = Vec::<Version>::new();
        let mut default_number = None;
        for entry in &entries {
            entry.deny_unknown_fields(&["number", "made_at", "document"])?;
            let number = number(entry, "number")?
                .ok_or_else(|| entry.error("number", "is required: the version number"))?;
            if versions.iter().any(|version| version.number == number) {
                return Err(entry.error("number", "is already used by another version"));
            }

            let document = entry.fields().get("document").cloned();
            if document.is_none() && default_number.replace(number).is_some() {
                let detail = "is required: only one version can use the template's own document";
                return Err(entry.error("document", detail));
            }
            versions.push(Version {
                number,
                created_at: entry.timestamp("made_at")?,
                document: document.unwrap_or_else(|| own_document.clone()),
            });
        }

        let default_number = default_number.ok_or_else(|| {
            let detail =
                "one version must have no `document`, so that it uses the template's own document";
            spec.error("versions", detail)
        })?;

        versions.sort_by_key(|version| version.number);
        let last = versions.last().map_or(0, |last| last.number);
        let next_number = next_number.unwrap_or_else(|| last.saturating_add(1));
        if next_number <= last {
            let detail = "must be greater than all version numbers";
            return Err(spec.error("next_version", detail));
        }
        Ok(Self {
            entries: versions,
            default_number,
            next_number,
        })
    }

    /// Returns the versions in ascending order.
    pub fn all(&self) -> &[Version] {
        &self.entries
    }

    /// Returns the number of the version used for provisioning.
    pub const fn default_number(&self) -> u64 {
        self.default_number
    }

    pub fn get(&self, number: u64) -> Result<&Version, VersionError> {
        let version = self.entries.iter().find(|version| version.number == number);
        version.ok_or(VersionError::Unknown(number))
    }

    /// Adds an inactive version and returns its number.
    pub fn add(&mut self, document: &str, now: Timestamp) -> Result<u64, VersionError> {
        if self.entries.len() >= VERSIONS_MAX {
            return Err(VersionError::Full);
        }
        let number = self.next_number;
        self.next_number = number.saturating_add(1);
        self.entries.push(Version {
            number,
            created_at: Some(now),
            document: Json::Text(document.into()),
        });
        Ok(number)
    }

    pub fn set_default(&mut self, number: u64) -> Result<(), VersionError> {
        self.default_number = self.get(number)?.number;
        Ok(())
    }

    pub fn remove(&mut self, number: u64) -> Result<(), VersionError> {
        self.get(number)?;
        if number == self.default_number {
            return Err(VersionError::IsDefault(number));
        }
        self.entries.retain(|version| version.number != number);
        Ok(())
    }

    /// Writes the versions into a spec.
    pub fn write(&self, spec: &mut JsonObject) {
        let entry = |version: &Version| {
            let mut entry = JsonObject::default();
            entry.insert("number", version.number.into());
            if let Some(at) = version.created_at {
                entry.insert("made_at", Json::Text(at.rfc3339().into()));
            }
            if version.number != self.default_number {
                entry.insert("document", version.document.clone());
            }
            Json::Object(entry)
        };

        spec.insert(
            "versions",
            Json::Array(self.entries.iter().map(entry).collect()),
        );
        spec.insert("next_version", self.next_number.into());
        if let Ok(default_version) = self.get(self.default_number) {
            spec.insert("document", default_version.document.clone());
        }
    }
}

fn number(spec: &Spec<'_>, field: &str) -> Result<Option<u64>, InvalidField> {
    let Some(value) = spec.fields().get(field) else {
        return Ok(None);
    };
    let number = if let Json::Number(number) = value {
        number.as_u64().filter(|number| *number > 0)
    } else {
        None
    };
    let number = number.ok_or_else(|| spec.error(field, "must be a whole number of at least 1"))?;
    Ok(Some(number))
}

/// Keeps the versions if a replacement spec omits them, because user-written files have only one
/// document.
pub(crate) fn preserve(
    kind: Kind,
    old_spec: Option<&JsonObject>,
    submitted: &JsonObject,
    new_spec: &mut JsonObject,
) {
    let fields = ["versions", "next_version"];
    for field in fields.iter().filter(|_| kind == Kind::Template) {
        let existing = old_spec.and_then(|old_spec| old_spec.get(field));
        if let (None, Some(existing)) = (submitted.get(field), existing) {
            new_spec.insert(field, existing.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::members;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn read(spec: &str) -> Result<Versions, InvalidField> {
        Versions::read(&Spec::new(&members(spec).unwrap()))
    }

    fn numbers(versions: &Versions) -> Vec<u64> {
        versions
            .all()
            .iter()
            .map(|version| version.number)
            .collect()
    }

    #[test]
    fn numbers_are_never_reused_and_the_default_cannot_be_deleted() {
        let mut versions = Versions::first("1", NOW);
        for number in 2..=5 {
            assert_eq!(versions.add("x", NOW), Ok(number));
        }
        assert_eq!(versions.add("x", NOW), Err(VersionError::Full));
        versions.remove(5).unwrap();
        assert_eq!(versions.add("6", NOW), Ok(6));
        assert_eq!(versions.remove(1), Err(VersionError::IsDefault(1)));
        versions.set_default(6).unwrap();
        versions.remove(1).unwrap();
        assert_eq!(versions.remove(1), Err(VersionError::Unknown(1)));
        assert_eq!(versions.set_default(9), Err(VersionError::Unknown(9)));
        assert_eq!(numbers(&versions), [2, 3, 4, 6]);
    }

    #[test]
    fn versions_round_trip_through_a_spec() {
        let mut versions = Versions::first("{}", NOW);
        versions.add("[]", NOW).unwrap();
        versions.set_default(2).unwrap();
        let mut spec = members(r#"{"enabled":true}"#).unwrap();
        versions.write(&mut spec);
        assert_eq!(spec.get("document").and_then(Json::as_str), Some("[]"));
        assert_eq!(Versions::read(&Spec::new(&spec)), Ok(versions));
    }

    #[test]
    fn a_template_without_versions_has_one() {
        let versions = read(r#"{"document":{"a":1}}"#).unwrap();
        assert_eq!(
            (numbers(&versions), versions.default_number()),
            (vec![1], 1)
        );
        assert_eq!(versions.get(1).unwrap().text(), r#"{"a":1}"#);
        // The versions were removed from the source file.
        assert_eq!(read(r#"{"next_version":7}"#).unwrap().default_number(), 6);
    }

    #[test]
    fn invalid_versions_are_rejected_with_their_pointer() {
        for (versions, pointer) in [
            (r#"[{"number":0}]"#, "/spec/versions/0/number"),
            ("[{}]", "/spec/versions/0/number"),
            (r#"[{"number":1},{"number":1}]"#, "/spec/versions/1/number"),
            (
                r#"[{"number":1},{"number":2}]"#,
                "/spec/versions/1/document",
            ),
            (r#"[{"number":1,"document":{}}]"#, "/spec/versions"),
            (r#"[{"number":9}]"#, "/spec/next_version"),
            (
                r#"[{"number":1,"made_at":"x"}]"#,
                "/spec/versions/0/made_at",
            ),
        ] {
            let spec = format!(r#"{{"versions":{versions},"next_version":9}}"#);
            assert_eq!(read(&spec).unwrap_err().pointer, pointer, "{versions}");
        }
    }

    #[test]
    fn a_spec_that_omits_versions_keeps_them() {
        let before = members(r#"{"document":"a","next_version":3,"versions":[]}"#).unwrap();
        let submitted = members(r#"{"document":"b"}"#).unwrap();
        let mut merged = submitted.clone();
        preserve(Kind::Template, Some(&before), &submitted, &mut merged);
        let expected = r#"{"document":"b","next_version":3,"versions":[]}"#;
        assert_eq!(merged, members(expected).unwrap());
        let submitted = members(r#"{"document":"b","next_version":null,"versions":null}"#).unwrap();
        let mut merged = members(r#"{"document":"b"}"#).unwrap();
        preserve(Kind::Template, Some(&before), &submitted, &mut merged);
        assert_eq!(merged.len(), 1);
    }
}
