//! Versions of a template, as AWS's tools make them: the document that holds, and others that wait or are over.
//!
//! They stand in the template's spec, so that copies, backups and files have them. `document` is that of the version that holds;
//! `versions` has an entry for each, with the documents of the others. A template without `versions` has one. Laws: exactly one
//! version holds, and no number is given twice.

use thiserror::Error;

use super::template::document_text;
use crate::{
    json::{Json, Members},
    resource::{Fault, Kind, Resource, Spec},
    time::Timestamp,
};

/// Most versions of one template (AWS: the same).
pub const VERSIONS_MAX: usize = 5;

/// A version of a template.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    /// Its number, from 1.
    pub number: u64,
    /// When it was made, if that was noted.
    pub made_at: Option<Timestamp>,
    document: Json,
}

impl Version {
    /// The text of its document.
    pub fn text(&self) -> String {
        document_text(&self.document)
    }
}

/// All versions of a template.
#[derive(Clone, Debug, PartialEq)]
pub struct Versions {
    all: Vec<Version>,
    holding: u64,
    next: u64,
}

/// Why versions stay as they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum VersionError {
    /// There are too many.
    #[error("a template can have at most {VERSIONS_MAX} versions: delete one first")]
    Full,
    /// There is none of this number.
    #[error("the template has no version {0}")]
    Unknown(u64),
    /// Devices get their identity by it.
    #[error("version {0} is the default: make another one the default before you delete it")]
    Holds(u64),
}

impl Versions {
    /// Those of a new template.
    pub fn first(document: &str, now: Timestamp) -> Self {
        Self {
            all: vec![Version {
                number: 1,
                made_at: Some(now),
                document: Json::Text(document.into()),
            }],
            holding: 1,
            next: 2,
        }
    }

    /// Those of a stored template.
    pub fn of(resource: &Resource) -> Option<Self> {
        Self::read(&Spec::new(&resource.members())).ok()
    }

    pub(crate) fn read(spec: &Spec<'_>) -> Result<Self, Fault> {
        let own = spec.members().get("document").cloned();
        let own = own.unwrap_or(Json::Null);
        let next = number(spec, "next_version")?;
        let entries = spec.objects("versions", VERSIONS_MAX)?;
        if entries.is_empty() {
            let next = next.unwrap_or(2).max(2);
            let only = Version {
                number: next - 1,
                made_at: None,
                document: own,
            };
            return Ok(Self {
                holding: only.number,
                all: vec![only],
                next,
            });
        }
        let (mut all, mut holding) = (Vec::<Version>::new(), None);
        for entry in &entries {
            entry.only(&["number", "made_at", "document"])?;
            let number = number(entry, "number")?
                .ok_or_else(|| entry.fault("number", "is required: the version number"))?;
            if all.iter().any(|one| one.number == number) {
                return Err(entry.fault("number", "is already used by another version"));
            }
            let document = entry.members().get("document").cloned();
            if document.is_none() && holding.replace(number).is_some() {
                let detail = "is required: only one version can use the template's own document";
                return Err(entry.fault("document", detail));
            }
            all.push(Version {
                number,
                made_at: entry.moment("made_at")?,
                document: document.unwrap_or_else(|| own.clone()),
            });
        }
        let holding = holding.ok_or_else(|| {
            let detail =
                "one version must have no `document`, so that it uses the template's own document";
            spec.fault("versions", detail)
        })?;
        all.sort_by_key(|one| one.number);
        let last = all.last().map_or(0, |last| last.number);
        let next = next.unwrap_or_else(|| last.saturating_add(1));
        if next <= last {
            let detail = "must be greater than all version numbers";
            return Err(spec.fault("next_version", detail));
        }
        Ok(Self { all, holding, next })
    }

    /// All of them in the order of their numbers.
    pub fn all(&self) -> &[Version] {
        &self.all
    }

    /// The number of the one by which devices get their identity.
    pub const fn holding(&self) -> u64 {
        self.holding
    }

    /// One of them.
    pub fn get(&self, number: u64) -> Result<&Version, VersionError> {
        let found = self.all.iter().find(|one| one.number == number);
        found.ok_or(VersionError::Unknown(number))
    }

    /// Adds one, which does not hold yet; its number.
    pub fn add(&mut self, document: &str, now: Timestamp) -> Result<u64, VersionError> {
        if self.all.len() >= VERSIONS_MAX {
            return Err(VersionError::Full);
        }
        let number = self.next;
        self.next = number.saturating_add(1);
        self.all.push(Version {
            number,
            made_at: Some(now),
            document: Json::Text(document.into()),
        });
        Ok(number)
    }

    /// Has devices get their identity by this one from now on.
    pub fn hold(&mut self, number: u64) -> Result<(), VersionError> {
        self.holding = self.get(number)?.number;
        Ok(())
    }

    /// Takes one away.
    pub fn remove(&mut self, number: u64) -> Result<(), VersionError> {
        self.get(number)?;
        if number == self.holding {
            return Err(VersionError::Holds(number));
        }
        self.all.retain(|one| one.number != number);
        Ok(())
    }

    /// Has a spec say so.
    pub fn write(&self, spec: &mut Members) {
        let entry = |one: &Version| {
            let mut entry = Members::default();
            entry.insert("number", one.number.into());
            if let Some(at) = one.made_at {
                entry.insert("made_at", Json::Text(at.rfc3339().into()));
            }
            if one.number != self.holding {
                entry.insert("document", one.document.clone());
            }
            Json::Object(entry)
        };
        spec.insert(
            "versions",
            Json::Array(self.all.iter().map(entry).collect()),
        );
        spec.insert("next_version", self.next.into());
        if let Ok(holding) = self.get(self.holding) {
            spec.insert("document", holding.document.clone());
        }
    }
}

fn number(spec: &Spec<'_>, member: &str) -> Result<Option<u64>, Fault> {
    let Some(value) = spec.members().get(member) else {
        return Ok(None);
    };
    let number = if let Json::Number(number) = value {
        number.as_u64().filter(|number| *number > 0)
    } else {
        None
    };
    let number =
        number.ok_or_else(|| spec.fault(member, "must be a whole number of at least 1"))?;
    Ok(Some(number))
}

/// Whoever replaces a template and says nothing of its versions keeps them: files that people write have one document.
pub(crate) fn keep(kind: Kind, before: Option<&Members>, said: &Members, wanted: &mut Members) {
    let members = ["versions", "next_version"];
    for member in members.iter().filter(|_| kind == Kind::Template) {
        let kept = before.and_then(|before| before.get(member));
        if let (None, Some(kept)) = (said.get(member), kept) {
            wanted.insert(member, kept.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::members;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn read(spec: &str) -> Result<Versions, Fault> {
        Versions::read(&Spec::new(&members(spec).unwrap()))
    }

    fn numbers(versions: &Versions) -> Vec<u64> {
        versions.all().iter().map(|one| one.number).collect()
    }

    #[test]
    fn a_number_is_never_given_twice_and_the_default_stays() {
        let mut versions = Versions::first("1", NOW);
        for number in 2..=5 {
            assert_eq!(versions.add("x", NOW), Ok(number));
        }
        assert_eq!(versions.add("x", NOW), Err(VersionError::Full));
        versions.remove(5).unwrap();
        assert_eq!(versions.add("6", NOW), Ok(6));
        assert_eq!(versions.remove(1), Err(VersionError::Holds(1)));
        versions.hold(6).unwrap();
        versions.remove(1).unwrap();
        assert_eq!(versions.remove(1), Err(VersionError::Unknown(1)));
        assert_eq!(versions.hold(9), Err(VersionError::Unknown(9)));
        assert_eq!(numbers(&versions), [2, 3, 4, 6]);
    }

    #[test]
    fn what_a_spec_says_is_read_again() {
        let mut versions = Versions::first("{}", NOW);
        versions.add("[]", NOW).unwrap();
        versions.hold(2).unwrap();
        let mut spec = members(r#"{"enabled":true}"#).unwrap();
        versions.write(&mut spec);
        assert_eq!(spec.get("document").and_then(Json::text), Some("[]"));
        assert_eq!(Versions::read(&Spec::new(&spec)), Ok(versions));
    }

    #[test]
    fn a_template_without_versions_has_one() {
        let versions = read(r#"{"document":{"a":1}}"#).unwrap();
        assert_eq!((numbers(&versions), versions.holding()), (vec![1], 1));
        assert_eq!(versions.get(1).unwrap().text(), r#"{"a":1}"#);
        // Its versions were taken out of the file that made it.
        assert_eq!(read(r#"{"next_version":7}"#).unwrap().holding(), 6);
    }

    #[test]
    fn versions_that_cannot_be_are_named_by_their_place() {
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
    fn a_file_that_says_nothing_of_versions_keeps_them() {
        let before = members(r#"{"document":"a","next_version":3,"versions":[]}"#).unwrap();
        let said = members(r#"{"document":"b"}"#).unwrap();
        let mut wanted = said.clone();
        keep(Kind::Template, Some(&before), &said, &mut wanted);
        let kept = r#"{"document":"b","next_version":3,"versions":[]}"#;
        assert_eq!(wanted, members(kept).unwrap());
        let said = members(r#"{"document":"b","next_version":null,"versions":null}"#).unwrap();
        let mut wanted = members(r#"{"document":"b"}"#).unwrap();
        keep(Kind::Template, Some(&before), &said, &mut wanted);
        assert_eq!(wanted.len(), 1);
    }
}
