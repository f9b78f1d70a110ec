//! Typed access to a template document. Errors carry a JSON pointer.

use thiserror::Error;

use crate::{
    json::{self, Json, JsonObject, escape_token},
    spelling::nearest,
};

/// An error at one location in a document.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{detail} (at {})", if .pointer.is_empty() { "the top level" } else { .pointer })]
pub struct TemplateParseError {
    /// A JSON pointer (RFC 6901) into the document.
    pub pointer: String,
    pub detail: String,
}

/// A value and its JSON pointer.
#[derive(Clone, Debug)]
pub(super) struct JsonCursor<'a> {
    pub(super) json: &'a Json,
    pointer: String,
}

impl<'a> JsonCursor<'a> {
    pub(super) const fn root(json: &'a Json) -> Self {
        Self {
            json,
            pointer: String::new(),
        }
    }

    /// Creates an error at this location.
    pub(super) fn error(&self, detail: impl Into<String>) -> TemplateParseError {
        TemplateParseError {
            pointer: self.pointer.clone(),
            detail: detail.into(),
        }
    }

    pub(super) fn child(&self, key: &str, json: &'a Json) -> Self {
        let key = escape_token(key);
        let pointer = format!("{}/{key}", self.pointer);
        Self { json, pointer }
    }

    pub(super) fn object(&self) -> Result<&'a JsonObject, TemplateParseError> {
        let fields = self.json.as_object();
        fields.ok_or_else(|| self.error("must be an object"))
    }

    /// Iterates over the fields of an object.
    pub(super) fn fields(
        &self,
    ) -> Result<impl Iterator<Item = (&'a str, Self)>, TemplateParseError> {
        let fields = self.object()?.iter();
        let parent = self.clone();
        Ok(fields.map(move |(key, json)| (key.as_ref(), parent.child(key, json))))
    }

    pub(super) fn items(&self) -> Result<Vec<Self>, TemplateParseError> {
        let Json::Array(items) = self.json else {
            return Err(self.error("must be a list"));
        };
        let items = items.iter().enumerate();
        Ok(items
            .map(|(index, item)| self.child(&index.to_string(), item))
            .collect())
    }

    /// Returns an optional field. Null counts as missing.
    pub(super) fn get(&self, key: &str) -> Result<Option<Self>, TemplateParseError> {
        let value = self.object()?.get(key);
        let value = value.filter(|value| **value != Json::Null);
        Ok(value.map(|value| self.child(key, value)))
    }

    /// Returns a required field.
    pub(super) fn required(&self, key: &str) -> Result<Self, TemplateParseError> {
        let value = self.get(key)?;
        value.ok_or_else(|| self.error(format!("`{key}` is missing")))
    }

    /// Returns a literal string.
    pub(super) fn text(&self) -> Result<&'a str, TemplateParseError> {
        let text = self.json.as_str();
        text.ok_or_else(|| self.error("must be a string, without functions"))
    }

    /// Rejects unknown fields, which may be typos.
    pub(super) fn deny_unknown_fields(&self, allowed: &[&str]) -> Result<(), TemplateParseError> {
        for (name, field) in self.fields()? {
            if !allowed.contains(&name) {
                let hint = match nearest(name, allowed.iter().copied()) {
                    Some(suggestion) => format!("did you mean `{suggestion}`?"),
                    None => format!("expected one of {}", allowed.join(", ")),
                };
                let short_name = json::truncate_for_display(name);
                return Err(field.error(format!("unknown field `{short_name}`; {hint}")));
            }
        }
        Ok(())
    }
}
