//! Versions of a policy, numbered as AWS does it, and whether certificates may have the policy.
//!
//! They stand in the spec of the policy, so that they change together with it: in a member that no policy document can have and
//! that nobody is shown. What people change as a resource takes the place of the version that held, under the next number: so a
//! number always means the same text, and only who asks for versions gets more than one.

use std::{borrow::Cow, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use super::spec;
use crate::{
    ids::Name,
    json::{Json, Members, members, write_value},
    resource::{Fault, Kind, Rejected, Resource},
    time::Timestamp,
};

/// Most versions of a policy (AWS: the same).
pub const VERSIONS_MAX: usize = 5;
/// The member that holds them.
pub(crate) const MEMBER: &str = "versions";

/// What is to become of a policy as a whole. The order is part of the format between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Revise {
    /// It has one more version.
    Add {
        /// What that says.
        document: String,
        /// Whether that holds from now on.
        is_default: bool,
    },
    /// This version holds from now on.
    Choose(u64),
    /// It has this version no more.
    Remove(u64),
    /// It may be attached to certificates. Said before it is, so that every node asks which have it.
    Attach,
    /// Somebody looks whether a certificate has it, to delete it. Whoever attaches it meanwhile makes another resource of it.
    Close,
}

/// One text of a policy.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    /// The document.
    pub document: Members,
    /// When it was written.
    pub made_at: Timestamp,
}

/// See the module.
#[derive(Clone, Debug, PartialEq)]
pub struct Versions {
    /// All of them by number.
    pub all: BTreeMap<u64, Version>,
    /// The one that holds.
    pub default: u64,
    /// When the policy was made.
    pub created_at: Timestamp,
    /// Whether certificates may have it.
    pub is_attached: bool,
    is_closing: bool,
    /// The highest number that was ever given.
    last: u64,
}

impl Versions {
    /// Whether a certificate may get it without more ado: every node asks, and nobody is about to delete it.
    pub const fn is_ready(&self) -> bool {
        self.is_attached && !self.is_closing
    }

    /// Those of a policy.
    pub fn of(policy: &Resource) -> Self {
        let mut document = policy.members();
        let kept = document.remove(MEMBER);
        let kept = kept.as_ref().and_then(Json::members);
        let number = |name: &str| number(kept?, name);
        let time = |name| number(name).map_or(policy.changed_at, Timestamp::from_millis);
        let flag = |name: &str| kept.is_some_and(|kept| kept.get(name) == Some(&Json::Bool(true)));
        let default = number("default").unwrap_or(1);
        let others = kept.and_then(|kept| kept.get("others")?.members());
        let others = others.into_iter().flat_map(Members::iter);
        let mut all: BTreeMap<_, _> = others
            .filter_map(|(name, version)| {
                let version = version.members()?;
                let document = version.get("document")?.members()?.clone();
                let made_at = Timestamp::from_millis(self::number(version, "made_at")?);
                Some((name.parse().ok()?, Version { document, made_at }))
            })
            .collect();
        let made_at = time("made_at");
        all.insert(default, Version { document, made_at });
        Self {
            all,
            default,
            created_at: time("created_at"),
            is_attached: flag("attached"),
            is_closing: flag("closing"),
            last: number("last").unwrap_or(default),
        }
    }

    /// The spec that is stored.
    fn into_spec(mut self) -> Members {
        let Some(holds) = self.all.remove(&self.default) else {
            return Members::default();
        };
        let others = self.all.into_iter().map(|(number, version)| {
            let members = [
                ("document".into(), Json::Object(version.document)),
                ("made_at".into(), version.made_at.millis().into()),
            ];
            let version = Json::Object(Members::from_iter(members));
            (number.to_string().into(), version)
        });
        let kept = [
            ("attached".into(), Json::Bool(self.is_attached)),
            ("closing".into(), Json::Bool(self.is_closing)),
            ("created_at".into(), self.created_at.millis().into()),
            ("default".into(), self.default.into()),
            ("last".into(), self.last.into()),
            ("made_at".into(), holds.made_at.millis().into()),
            ("others".into(), Json::Object(others.collect())),
        ];
        let mut spec = holds.document;
        spec.insert(MEMBER, Json::Object(Members::from_iter(kept)));
        spec
    }

    fn add(&mut self, document: Members, now: Timestamp) -> u64 {
        self.last += 1;
        let version = Version {
            document,
            made_at: now,
        };
        self.all.insert(self.last, version);
        self.last
    }

    /// Refuses a number that no version has.
    fn check(&self, number: u64) -> Result<(), Rejected> {
        if self.all.contains_key(&number) {
            return Ok(());
        }
        let detail = format!("the policy has no version {number}");
        Err(Rejected::Invalid(Fault::new("/spec", detail)))
    }
}

fn number(members: &Members, name: &str) -> Option<u64> {
    match members.get(name)? {
        Json::Number(number) => number.as_u64(),
        Json::Null | Json::Bool(_) | Json::Text(_) | Json::Array(_) | Json::Object(_) => None,
    }
}

/// The document alone, of what is stored.
pub(crate) fn document(spec: &Members) -> Members {
    let mut document = spec.clone();
    document.remove(MEMBER);
    document
}

/// The same as text.
pub(crate) fn shown(spec: &str) -> Cow<'_, str> {
    // No other text can have this member, but one may speak of the word.
    if !spec.contains(MEMBER) {
        return spec.into();
    }
    let document = document(&members(spec).unwrap_or_default());
    let mut text = String::new();
    write_value(&mut text, &Json::Object(document));
    text.into()
}

/// What is stored of a policy that people changed as a resource.
pub(crate) fn replaced(current: Option<&Resource>, wanted: Members, now: Timestamp) -> Members {
    let Some(current) = current else {
        return wanted;
    };
    let mut versions = Versions::of(current);
    let holds = versions.all.get(&versions.default);
    if holds.is_some_and(|holds| holds.document == wanted) {
        return current.members();
    }
    versions.all.remove(&versions.default);
    versions.default = versions.add(wanted, now);
    versions.into_spec()
}

/// What is stored of a policy after this.
pub(crate) fn revised(
    name: &Name,
    current: &Resource,
    how: &Revise,
    now: Timestamp,
) -> Result<Members, Rejected> {
    let mut versions = Versions::of(current);
    match how {
        Revise::Add {
            document,
            is_default,
        } => {
            let document = members(document)
                .map_err(|error| Rejected::Invalid(Fault::new("/spec", error.to_string())))?;
            spec::check(name, &document).map_err(Rejected::Invalid)?;
            if versions.all.len() >= VERSIONS_MAX {
                let (what, max) = ("versions of a policy".into(), VERSIONS_MAX);
                return Err(Rejected::Full { what, max });
            }
            let number = versions.add(document, now);
            if *is_default {
                versions.default = number;
            }
        },
        Revise::Choose(number) => {
            versions.check(*number)?;
            versions.default = *number;
        },
        Revise::Remove(number) => {
            versions.check(*number)?;
            if *number == versions.default {
                let by = vec![(Kind::Policy, name.clone())];
                return Err(Rejected::InUse { by, all: 1 });
            }
            versions.all.remove(number);
        },
        Revise::Attach => {
            versions.is_attached = true;
            versions.is_closing = false;
        },
        Revise::Close => versions.is_closing = true,
    }
    // What changes nothing is stored as it was.
    if versions == Versions::of(current) {
        return Ok(current.members());
    }
    Ok(versions.into_spec())
}
