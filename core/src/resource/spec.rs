//! Typed access to the fields of a spec. Errors carry a JSON pointer.

use std::{fmt::Display, ops::RangeInclusive, time::Duration};

use serde::{Deserialize, Serialize};

use super::kind::Kind;
use crate::{
    ids::Name,
    json::{self, Json, JsonObject, escape_token},
    spelling::nearest,
    time::{Timestamp, parse_span},
    zone::Zone,
};

/// Default maximum length of a string.
const TEXT_BYTES_MAX: usize = 1024;

/// A validation error at one location in a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvalidField {
    /// A JSON pointer (RFC 6901) into the resource, such as `/spec/zones/0/name`.
    pub pointer: String,
    /// The message for users.
    pub detail: String,
}

impl InvalidField {
    pub(crate) fn new(pointer: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            pointer: pointer.into(),
            detail: detail.into(),
        }
    }
}

/// A reference to a resource that must exist as long as the referring one does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResourceRef {
    pub(crate) kind: Kind,
    pub(crate) name: Name,
    /// The location of the reference.
    pub(crate) pointer: String,
}

/// An object within a spec, and its JSON pointer.
pub(crate) struct Spec<'a> {
    members: &'a JsonObject,
    pointer: String,
}

impl<'a> Spec<'a> {
    /// Starts at the root of a spec.
    pub(crate) fn new(members: &'a JsonObject) -> Self {
        Self {
            members,
            pointer: "/spec".to_owned(),
        }
    }

    /// Reads other fields at the same pointer.
    pub(crate) fn with<'b>(&self, members: &'b JsonObject) -> Spec<'b> {
        Spec {
            members,
            pointer: self.pointer.clone(),
        }
    }

    pub(crate) fn fields(&self) -> &'a JsonObject {
        self.members
    }

    /// Returns the JSON pointer of a field.
    pub(crate) fn pointer(&self, member: &str) -> String {
        let member = escape_token(member);
        format!("{}/{member}", self.pointer)
    }

    /// Creates an error for a field.
    pub(crate) fn error(&self, member: &str, detail: impl Into<String>) -> InvalidField {
        InvalidField::new(self.pointer(member), detail)
    }

    /// Rejects unknown fields, which may be typos.
    pub(crate) fn deny_unknown_fields(&self, known: &[&str]) -> Result<(), InvalidField> {
        let mut names = self.members.iter().map(|(name, _)| name.as_ref());
        let Some(foreign) = names.find(|name| !known.contains(name)) else {
            return Ok(());
        };
        let meant = match nearest(foreign, known.iter().copied()) {
            Some(word) => format!("did you mean `{word}`?"),
            None => format!("expected one of {}", known.join(", ")),
        };
        let shown = json::truncate_for_display(foreign);
        Err(self.error(foreign, format!("unknown field `{shown}`; {meant}")))
    }

    /// Reads an optional string.
    pub(crate) fn text(&self, member: &str) -> Result<Option<&'a str>, InvalidField> {
        self.text_up_to(member, TEXT_BYTES_MAX)
    }

    /// Reads an optional string of at most `max` bytes.
    pub(crate) fn text_up_to(
        &self,
        member: &str,
        max: usize,
    ) -> Result<Option<&'a str>, InvalidField> {
        let Some(value) = self.members.get(member) else {
            return Ok(None);
        };
        let text = value
            .as_str()
            .ok_or_else(|| self.error(member, "must be a string"))?;
        if text.trim().is_empty() || text.len() > max {
            let detail = format!("must have 1 to {max} bytes, and must not be blank");
            return Err(self.error(member, detail));
        }
        let is_odd = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
        if text.chars().any(is_odd) {
            return Err(self.error(member, "must not contain control characters"));
        }
        Ok(Some(text))
    }

    /// Reads a boolean. Default: `false`.
    pub(crate) fn flag(&self, member: &str) -> Result<bool, InvalidField> {
        match self.members.get(member) {
            None => Ok(false),
            Some(Json::Bool(flag)) => Ok(*flag),
            Some(_) => Err(self.error(member, "must be true or false")),
        }
    }

    /// Reads the `time_zone` field. Default: UTC.
    pub(crate) fn time_zone(&self) -> Result<Zone, InvalidField> {
        let zone = self.text("time_zone")?.map_or(Ok(Zone::UTC), Zone::parse);
        zone.map_err(|why| self.error("time_zone", why))
    }

    /// Reads an optional RFC 3339 timestamp.
    pub(crate) fn timestamp(&self, member: &str) -> Result<Option<Timestamp>, InvalidField> {
        let Some(text) = self.text(member)? else {
            return Ok(None);
        };
        let read = Timestamp::parse(text);
        let read = read.ok_or_else(|| self.error(member, "must be like `2027-01-31T12:00:00Z`"))?;
        Ok(Some(read))
    }

    /// Reads a required field with `read`.
    pub(crate) fn required<T>(
        &self,
        member: &str,
        read: impl FnOnce(&Self, &str) -> Result<Option<T>, InvalidField>,
    ) -> Result<T, InvalidField> {
        read(self, member)?.ok_or_else(|| self.error(member, "is required"))
    }

    /// Reads an optional object.
    pub(crate) fn object(&self, member: &str) -> Result<Option<Self>, InvalidField> {
        match self.members.get(member) {
            None => Ok(None),
            Some(Json::Object(members)) => Ok(Some(Self {
                members,
                pointer: self.pointer(member),
            })),
            Some(_) => Err(self.error(member, "must be an object")),
        }
    }

    /// Reads an optional integer within `range`.
    pub(crate) fn integer<T: TryFrom<u64> + PartialOrd + Display>(
        &self,
        member: &str,
        range: RangeInclusive<T>,
    ) -> Result<Option<T>, InvalidField> {
        let number = match self.members.get(member) {
            None => return Ok(None),
            Some(Json::Number(number)) => number.as_u64().and_then(|number| number.try_into().ok()),
            Some(_) => None,
        };
        let number = number.filter(|number| range.contains(number));
        let (min, max) = range.into_inner();
        let wrong = || {
            self.error(
                member,
                format!("must be a whole number from {min} to {max}"),
            )
        };
        number.map(Some).ok_or_else(wrong)
    }

    /// Reads an optional nonzero duration.
    pub(crate) fn duration(&self, member: &str) -> Result<Option<Duration>, InvalidField> {
        let read = self.members.get(member).map(|value| {
            let span = value
                .as_str()
                .and_then(parse_span)
                .filter(|span| !span.is_zero());
            span.ok_or_else(|| self.error(member, "must be like `30s`, `10m`, `2h` or `7d`"))
        });
        read.transpose()
    }

    /// Reads an optional keyword and returns its value in `known`.
    pub(crate) fn choice<T: Copy>(
        &self,
        member: &str,
        known: &[(&str, T)],
    ) -> Result<Option<T>, InvalidField> {
        let read = self.members.get(member).map(|value| {
            let found = known.iter().find(|(word, _)| value.as_str() == Some(*word));
            found.map(|(_, meant)| *meant).ok_or_else(|| {
                let words: Vec<_> = known.iter().map(|(word, _)| *word).collect();
                self.error(member, format!("must be one of {}", words.join(", ")))
            })
        });
        read.transpose()
    }

    /// Reads an optional resource name.
    pub(crate) fn name(&self, member: &str) -> Result<Option<Name>, InvalidField> {
        let name = self.text(member)?.map(Name::parse).transpose();
        name.map_err(|error| self.error(member, error.to_string()))
    }

    /// Reads a list of distinct resource names.
    pub(crate) fn names(&self, member: &str, max: usize) -> Result<Vec<Name>, InvalidField> {
        let mut names = Vec::new();
        for (at, item) in self.list(member, max)?.iter().enumerate() {
            let wrong =
                |detail| InvalidField::new(format!("{}/{at}", self.pointer(member)), detail);
            let name = Name::parse(item.as_str().unwrap_or_default());
            let name = name.map_err(|error| wrong(error.to_string()))?;
            if names.contains(&name) {
                return Err(wrong(format!("`{name}` is listed twice")));
            }
            names.push(name);
        }
        Ok(names)
    }

    /// Reads a list. Default: empty.
    pub(crate) fn list(&self, member: &str, max: usize) -> Result<&'a [Json], InvalidField> {
        match self.members.get(member) {
            None => Ok(&[]),
            Some(Json::Array(items)) if items.len() <= max => Ok(items),
            Some(Json::Array(_)) => Err(self.error(member, format!("has more than {max} items"))),
            Some(_) => Err(self.error(member, "must be a list")),
        }
    }

    /// Reads a list of objects. Default: empty.
    pub(crate) fn objects(&self, member: &str, max: usize) -> Result<Vec<Self>, InvalidField> {
        let items = (0_usize..).zip(self.list(member, max)?);
        items
            .map(|(at, item)| {
                let pointer = format!("{}/{at}", self.pointer(member));
                match item.as_object() {
                    Some(members) => Ok(Self { members, pointer }),
                    None => Err(InvalidField::new(pointer, "must be an object")),
                }
            })
            .collect()
    }

    /// Validates a nonempty list of distinct keywords from `known`.
    pub(crate) fn check_keywords(&self, member: &str, known: &[&str]) -> Result<(), InvalidField> {
        let items = self.list(member, known.len())?;
        if items.is_empty() {
            return Err(self.error(
                member,
                format!("must list at least one of {}", known.join(", ")),
            ));
        }
        for (at, item) in items.iter().enumerate() {
            let wrong =
                |detail| InvalidField::new(format!("{}/{at}", self.pointer(member)), detail);
            let Some(word) = item.as_str().filter(|word| known.contains(word)) else {
                return Err(wrong(format!("must be one of {}", known.join(", "))));
            };
            if items
                .iter()
                .take(at)
                .any(|other| other.as_str() == Some(word))
            {
                return Err(wrong(format!("`{word}` is listed twice")));
            }
        }
        Ok(())
    }
}
