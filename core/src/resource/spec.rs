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
    pub fn new(pointer: impl Into<String>, detail: impl Into<String>) -> Self {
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
    fields: &'a JsonObject,
    pointer: String,
}

impl<'a> Spec<'a> {
    /// Starts at the root of a spec.
    pub(crate) fn new(fields: &'a JsonObject) -> Self {
        Self {
            fields,
            pointer: "/spec".to_owned(),
        }
    }

    /// Reads other fields at the same pointer.
    pub(crate) fn with_fields<'b>(&self, fields: &'b JsonObject) -> Spec<'b> {
        Spec {
            fields,
            pointer: self.pointer.clone(),
        }
    }

    pub(crate) fn fields(&self) -> &'a JsonObject {
        self.fields
    }

    /// Returns the JSON pointer of a field.
    pub(crate) fn pointer(&self, field: &str) -> String {
        let field = escape_token(field);
        format!("{}/{field}", self.pointer)
    }

    /// Creates an error for a field.
    pub(crate) fn error(&self, field: &str, detail: impl Into<String>) -> InvalidField {
        InvalidField::new(self.pointer(field), detail)
    }

    /// Rejects unknown fields, which may be typos.
    pub(crate) fn deny_unknown_fields(&self, allowed: &[&str]) -> Result<(), InvalidField> {
        let mut names = self.fields.iter().map(|(name, _)| name.as_ref());
        let Some(unknown) = names.find(|name| !allowed.contains(name)) else {
            return Ok(());
        };
        let hint = match nearest(unknown, allowed.iter().copied()) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None => format!("expected one of {}", allowed.join(", ")),
        };
        let short_name = json::truncate_for_display(unknown);
        Err(self.error(unknown, format!("unknown field `{short_name}`; {hint}")))
    }

    /// Reads an optional string.
    pub(crate) fn text(&self, field: &str) -> Result<Option<&'a str>, InvalidField> {
        self.text_up_to(field, TEXT_BYTES_MAX)
    }

    /// Reads an optional string of at most `max_bytes` bytes.
    pub(crate) fn text_up_to(
        &self,
        field: &str,
        max_bytes: usize,
    ) -> Result<Option<&'a str>, InvalidField> {
        let Some(value) = self.fields.get(field) else {
            return Ok(None);
        };

        let text = value
            .as_str()
            .ok_or_else(|| self.error(field, "must be a string"))?;
        if text.trim().is_empty() || text.len() > max_bytes {
            let detail = format!("must have 1 to {max_bytes} bytes, and must not be blank");
            return Err(self.error(field, detail));
        }

        let is_forbidden = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
        if text.chars().any(is_forbidden) {
            return Err(self.error(field, "must not contain control characters"));
        }
        Ok(Some(text))
    }

    /// Reads a boolean. Default: `false`.
    pub(crate) fn flag(&self, field: &str) -> Result<bool, InvalidField> {
        Ok(self.optional_flag(field)?.unwrap_or(false))
    }

    pub(crate) fn optional_flag(&self, field: &str) -> Result<Option<bool>, InvalidField> {
        match self.fields.get(field) {
            None => Ok(None),
            Some(Json::Bool(flag)) => Ok(Some(*flag)),
            Some(_) => Err(self.error(field, "must be true or false")),
        }
    }

    /// Reads the `time_zone` field. Default: UTC.
    pub(crate) fn time_zone(&self) -> Result<Zone, InvalidField> {
        let zone = self.text("time_zone")?.map_or(Ok(Zone::UTC), Zone::parse);
        zone.map_err(|reason| self.error("time_zone", reason))
    }

    /// Reads an optional RFC 3339 timestamp.
    pub(crate) fn timestamp(&self, field: &str) -> Result<Option<Timestamp>, InvalidField> {
        let Some(text) = self.text(field)? else {
            return Ok(None);
        };
        let parsed = Timestamp::parse(text);
        let parsed =
            parsed.ok_or_else(|| self.error(field, "must be like `2027-01-31T12:00:00Z`"))?;
        Ok(Some(parsed))
    }

    /// Reads a required field with `read`.
    pub(crate) fn required<T>(
        &self,
        field: &str,
        read: impl FnOnce(&Self, &str) -> Result<Option<T>, InvalidField>,
    ) -> Result<T, InvalidField> {
        read(self, field)?.ok_or_else(|| self.error(field, "is required"))
    }

    /// Reads an optional object.
    pub(crate) fn object(&self, field: &str) -> Result<Option<Self>, InvalidField> {
        match self.fields.get(field) {
            None => Ok(None),
            Some(Json::Object(fields)) => Ok(Some(Self {
                fields,
                pointer: self.pointer(field),
            })),
            Some(_) => Err(self.error(field, "must be an object")),
        }
    }

    /// Reads an optional integer within `range`.
    pub(crate) fn integer<T: TryFrom<u64> + PartialOrd + Display>(
        &self,
        field: &str,
        range: RangeInclusive<T>,
    ) -> Result<Option<T>, InvalidField> {
        let number = match self.fields.get(field) {
            None => return Ok(None),
            Some(Json::Number(number)) => number.as_u64().and_then(|number| number.try_into().ok()),
            Some(_) => None,
        };
        let number = number.filter(|number| range.contains(number));

        let (min, max) = range.into_inner();
        let invalid = || self.error(field, format!("must be a whole number from {min} to {max}"));
        number.map(Some).ok_or_else(invalid)
    }

    /// Reads an optional nonzero duration.
    pub(crate) fn duration(&self, field: &str) -> Result<Option<Duration>, InvalidField> {
        let parsed = self.fields.get(field).map(|value| {
            let duration = value
                .as_str()
                .and_then(parse_span)
                .filter(|duration| !duration.is_zero());
            duration.ok_or_else(|| self.error(field, "must be like `30s`, `10m`, `2h` or `7d`"))
        });
        parsed.transpose()
    }

    /// Reads an optional keyword and returns its value in `choices`.
    pub(crate) fn choice<T: Copy>(
        &self,
        field: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, InvalidField> {
        let parsed = self.fields.get(field).map(|value| {
            let entry = choices
                .iter()
                .find(|(keyword, _)| value.as_str() == Some(*keyword));
            entry.map(|(_, choice)| *choice).ok_or_else(|| {
                let keywords: Vec<_> = choices.iter().map(|(keyword, _)| *keyword).collect();
                self.error(field, format!("must be one of {}", keywords.join(", ")))
            })
        });
        parsed.transpose()
    }

    /// Reads an optional resource name.
    pub(crate) fn name(&self, field: &str) -> Result<Option<Name>, InvalidField> {
        let name = self.text(field)?.map(Name::parse).transpose();
        name.map_err(|error| self.error(field, error.to_string()))
    }

    /// Reads a list of distinct resource names.
    pub(crate) fn names(&self, field: &str, limit: usize) -> Result<Vec<Name>, InvalidField> {
        let mut names = Vec::new();
        for (index, item) in self.list(field, limit)?.iter().enumerate() {
            let invalid =
                |detail| InvalidField::new(format!("{}/{index}", self.pointer(field)), detail);
            let name = Name::parse(item.as_str().unwrap_or_default());
            let name = name.map_err(|error| invalid(error.to_string()))?;
            if names.contains(&name) {
                return Err(invalid(format!("`{name}` is listed twice")));
            }
            names.push(name);
        }
        Ok(names)
    }

    /// Reads a list. Default: empty.
    pub(crate) fn list(&self, field: &str, limit: usize) -> Result<&'a [Json], InvalidField> {
        match self.fields.get(field) {
            None => Ok(&[]),
            Some(Json::Array(items)) if items.len() <= limit => Ok(items),
            Some(Json::Array(_)) => Err(self.error(field, format!("has more than {limit} items"))),
            Some(_) => Err(self.error(field, "must be a list")),
        }
    }

    /// Reads a list of objects. Default: empty.
    pub(crate) fn objects(&self, field: &str, limit: usize) -> Result<Vec<Self>, InvalidField> {
        let items = (0_usize..).zip(self.list(field, limit)?);
        items
            .map(|(index, item)| {
                let pointer = format!("{}/{index}", self.pointer(field));
                match item.as_object() {
                    Some(fields) => Ok(Self { fields, pointer }),
                    None => Err(InvalidField::new(pointer, "must be an object")),
                }
            })
            .collect()
    }

    /// Validates a nonempty list of distinct keywords from `allowed`.
    pub(crate) fn check_keywords(&self, field: &str, allowed: &[&str]) -> Result<(), InvalidField> {
        let items = self.list(field, allowed.len())?;
        if items.is_empty() {
            return Err(self.error(
                field,
                format!("must list at least one of {}", allowed.join(", ")),
            ));
        }

        for (index, item) in items.iter().enumerate() {
            let invalid =
                |detail| InvalidField::new(format!("{}/{index}", self.pointer(field)), detail);
            let Some(keyword) = item.as_str().filter(|keyword| allowed.contains(keyword)) else {
                return Err(invalid(format!("must be one of {}", allowed.join(", "))));
            };
            if items
                .iter()
                .take(index)
                .any(|other| other.as_str() == Some(keyword))
            {
                return Err(invalid(format!("`{keyword}` is listed twice")));
            }
        }
        Ok(())
    }
}
