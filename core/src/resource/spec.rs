//! Reading a spec member by member: what is wrong is named by its place.

use std::{fmt::Display, ops::RangeInclusive, time::Duration};

use serde::{Deserialize, Serialize};

use super::kind::Kind;
use crate::{
    ids::Name,
    json::{self, Json, Members, escape_token},
    spelling::nearest,
    time::{Timestamp, parse_span},
    zone::Zone,
};

/// Longest text without a limit of its own.
const TEXT_BYTES_MAX: usize = 1024;

/// Something wrong at one place of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// Where: a JSON pointer (RFC 6901) into the resource, such as `/spec/zones/0/name`.
    pub pointer: String,
    /// What is wrong, for people.
    pub detail: String,
}

impl Fault {
    pub(crate) fn new(pointer: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            pointer: pointer.into(),
            detail: detail.into(),
        }
    }
}

/// Another resource that has to be there as long as this one is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Use {
    /// What it is.
    pub(crate) kind: Kind,
    /// Its name.
    pub(crate) name: Name,
    /// Where it is named.
    pub(crate) pointer: String,
}

/// An object in a resource, and where it stands.
pub(crate) struct Spec<'a> {
    members: &'a Members,
    pointer: String,
}

impl<'a> Spec<'a> {
    /// The whole spec.
    pub(crate) fn new(members: &'a Members) -> Self {
        Self {
            members,
            pointer: "/spec".to_owned(),
        }
    }

    /// Other members in the same place.
    pub(crate) fn with<'b>(&self, members: &'b Members) -> Spec<'b> {
        Spec {
            members,
            pointer: self.pointer.clone(),
        }
    }

    /// The members themselves.
    pub(crate) fn members(&self) -> &'a Members {
        self.members
    }

    /// The place of a member.
    pub(crate) fn pointer(&self, member: &str) -> String {
        let member = escape_token(member);
        format!("{}/{member}", self.pointer)
    }

    /// What is wrong with a member.
    pub(crate) fn fault(&self, member: &str, detail: impl Into<String>) -> Fault {
        Fault::new(self.pointer(member), detail)
    }

    /// Refuses members that nobody would read: they may be misspelt.
    pub(crate) fn only(&self, known: &[&str]) -> Result<(), Fault> {
        let mut names = self.members.iter().map(|(name, _)| name.as_ref());
        let Some(foreign) = names.find(|name| !known.contains(name)) else {
            return Ok(());
        };
        let meant = match nearest(foreign, known.iter().copied()) {
            Some(word) => format!("did you mean `{word}`?"),
            None => format!("expected one of {}", known.join(", ")),
        };
        let shown = json::shown(foreign);
        Err(self.fault(foreign, format!("unknown field `{shown}`; {meant}")))
    }

    /// A text, if it is there.
    pub(crate) fn text(&self, member: &str) -> Result<Option<&'a str>, Fault> {
        self.text_up_to(member, TEXT_BYTES_MAX)
    }

    /// A text with a limit of its own, if it is there.
    pub(crate) fn text_up_to(&self, member: &str, max: usize) -> Result<Option<&'a str>, Fault> {
        let Some(value) = self.members.get(member) else {
            return Ok(None);
        };
        let text = value
            .text()
            .ok_or_else(|| self.fault(member, "must be a string"))?;
        if text.trim().is_empty() || text.len() > max {
            let detail = format!("must have 1 to {max} bytes, and must not be blank");
            return Err(self.fault(member, detail));
        }
        let is_odd = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
        if text.chars().any(is_odd) {
            return Err(self.fault(member, "must not contain control characters"));
        }
        Ok(Some(text))
    }

    /// Yes or no; no if it is not there.
    pub(crate) fn flag(&self, member: &str) -> Result<bool, Fault> {
        match self.members.get(member) {
            None => Ok(false),
            Some(Json::Bool(flag)) => Ok(*flag),
            Some(_) => Err(self.fault(member, "must be true or false")),
        }
    }

    /// The member `time_zone`; UTC without it.
    pub(crate) fn time_zone(&self) -> Result<Zone, Fault> {
        let zone = self.text("time_zone")?.map_or(Ok(Zone::UTC), Zone::parse);
        zone.map_err(|why| self.fault("time_zone", why))
    }

    /// A point in time, if it is there.
    pub(crate) fn moment(&self, member: &str) -> Result<Option<Timestamp>, Fault> {
        let Some(text) = self.text(member)? else {
            return Ok(None);
        };
        let read = Timestamp::parse(text);
        let read = read.ok_or_else(|| self.fault(member, "must be like `2027-01-31T12:00:00Z`"))?;
        Ok(Some(read))
    }

    /// What `read` finds of a member that has to be there.
    pub(crate) fn needed<T>(
        &self,
        member: &str,
        read: impl FnOnce(&Self, &str) -> Result<Option<T>, Fault>,
    ) -> Result<T, Fault> {
        read(self, member)?.ok_or_else(|| self.fault(member, "is required"))
    }

    /// An object, if it is there.
    pub(crate) fn object(&self, member: &str) -> Result<Option<Self>, Fault> {
        match self.members.get(member) {
            None => Ok(None),
            Some(Json::Object(members)) => Ok(Some(Self {
                members,
                pointer: self.pointer(member),
            })),
            Some(_) => Err(self.fault(member, "must be an object")),
        }
    }

    /// A whole number in a range, if it is there.
    pub(crate) fn whole<T: TryFrom<u64> + PartialOrd + Display>(
        &self,
        member: &str,
        range: RangeInclusive<T>,
    ) -> Result<Option<T>, Fault> {
        let number = match self.members.get(member) {
            None => return Ok(None),
            Some(Json::Number(number)) => number.as_u64().and_then(|number| number.try_into().ok()),
            Some(_) => None,
        };
        let number = number.filter(|number| range.contains(number));
        let (min, max) = range.into_inner();
        let wrong = || {
            self.fault(
                member,
                format!("must be a whole number from {min} to {max}"),
            )
        };
        number.map(Some).ok_or_else(wrong)
    }

    /// A span of time that is not zero, if it is there.
    pub(crate) fn span(&self, member: &str) -> Result<Option<Duration>, Fault> {
        let read = self.members.get(member).map(|value| {
            let span = value
                .text()
                .and_then(parse_span)
                .filter(|span| !span.is_zero());
            span.ok_or_else(|| self.fault(member, "must be like `30s`, `10m`, `2h` or `7d`"))
        });
        read.transpose()
    }

    /// What one of some words stands for, if it is there.
    pub(crate) fn choice<T: Copy>(
        &self,
        member: &str,
        known: &[(&str, T)],
    ) -> Result<Option<T>, Fault> {
        let read = self.members.get(member).map(|value| {
            let found = known.iter().find(|(word, _)| value.text() == Some(*word));
            found.map(|(_, meant)| *meant).ok_or_else(|| {
                let words: Vec<_> = known.iter().map(|(word, _)| *word).collect();
                self.fault(member, format!("must be one of {}", words.join(", ")))
            })
        });
        read.transpose()
    }

    /// The name of another resource, if it is there.
    pub(crate) fn name(&self, member: &str) -> Result<Option<Name>, Fault> {
        let name = self.text(member)?.map(Name::parse).transpose();
        name.map_err(|error| self.fault(member, error.to_string()))
    }

    /// Names of other resources, none twice.
    pub(crate) fn names(&self, member: &str, max: usize) -> Result<Vec<Name>, Fault> {
        let mut names = Vec::new();
        for (at, item) in self.list(member, max)?.iter().enumerate() {
            let wrong = |detail| Fault::new(format!("{}/{at}", self.pointer(member)), detail);
            let name = Name::parse(item.text().unwrap_or_default());
            let name = name.map_err(|error| wrong(error.to_string()))?;
            if names.contains(&name) {
                return Err(wrong(format!("`{name}` is listed twice")));
            }
            names.push(name);
        }
        Ok(names)
    }

    /// A list, empty if it is not there.
    pub(crate) fn list(&self, member: &str, max: usize) -> Result<&'a [Json], Fault> {
        match self.members.get(member) {
            None => Ok(&[]),
            Some(Json::Array(items)) if items.len() <= max => Ok(items),
            Some(Json::Array(_)) => Err(self.fault(member, format!("has more than {max} items"))),
            Some(_) => Err(self.fault(member, "must be a list")),
        }
    }

    /// A list of objects, empty if it is not there.
    pub(crate) fn objects(&self, member: &str, max: usize) -> Result<Vec<Self>, Fault> {
        let items = (0_usize..).zip(self.list(member, max)?);
        items
            .map(|(at, item)| {
                let pointer = format!("{}/{at}", self.pointer(member));
                match item.members() {
                    Some(members) => Ok(Self { members, pointer }),
                    None => Err(Fault::new(pointer, "must be an object")),
                }
            })
            .collect()
    }

    /// The words of a list, each one of those that are known, and none twice.
    pub(crate) fn words(&self, member: &str, known: &[&str]) -> Result<(), Fault> {
        let items = self.list(member, known.len())?;
        if items.is_empty() {
            return Err(self.fault(
                member,
                format!("must list at least one of {}", known.join(", ")),
            ));
        }
        for (at, item) in items.iter().enumerate() {
            let wrong = |detail| Fault::new(format!("{}/{at}", self.pointer(member)), detail);
            let Some(word) = item.text().filter(|word| known.contains(word)) else {
                return Err(wrong(format!("must be one of {}", known.join(", "))));
            };
            if items
                .iter()
                .take(at)
                .any(|other| other.text() == Some(word))
            {
                return Err(wrong(format!("`{word}` is listed twice")));
            }
        }
        Ok(())
    }
}
