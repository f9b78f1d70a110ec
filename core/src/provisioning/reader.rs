//! Reading a document member by member: what is wrong is named by its place.

use thiserror::Error;

use crate::{
    json::{self, Json, Members, escape_token},
    spelling::nearest,
};

/// Something wrong at one place of a document.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{detail} (at {})", if .pointer.is_empty() { "the top level" } else { .pointer })]
pub struct Mistake {
    /// Where: a JSON pointer (RFC 6901) into the document.
    pub pointer: String,
    /// What is wrong, for people.
    pub detail: String,
}

/// A value, and where it stands.
#[derive(Clone, Debug)]
pub(super) struct At<'a> {
    pub(super) json: &'a Json,
    pointer: String,
}

impl<'a> At<'a> {
    /// The whole document.
    pub(super) const fn top(json: &'a Json) -> Self {
        Self {
            json,
            pointer: String::new(),
        }
    }

    /// What is wrong here.
    pub(super) fn mistake(&self, detail: impl Into<String>) -> Mistake {
        Mistake {
            pointer: self.pointer.clone(),
            detail: detail.into(),
        }
    }

    /// Something below this.
    pub(super) fn below(&self, key: &str, json: &'a Json) -> Self {
        let key = escape_token(key);
        let pointer = format!("{}/{key}", self.pointer);
        Self { json, pointer }
    }

    /// The members of an object.
    pub(super) fn members(&self) -> Result<&'a Members, Mistake> {
        let members = self.json.members();
        members.ok_or_else(|| self.mistake("must be an object"))
    }

    /// Each member of an object, with its name.
    pub(super) fn each(&self) -> Result<impl Iterator<Item = (&'a str, Self)>, Mistake> {
        let members = self.members()?.iter();
        let this = self.clone();
        Ok(members.map(move |(key, json)| (key.as_ref(), this.below(key, json))))
    }

    /// Each item of a list.
    pub(super) fn items(&self) -> Result<Vec<Self>, Mistake> {
        let Json::Array(items) = self.json else {
            return Err(self.mistake("must be a list"));
        };
        let items = items.iter().enumerate();
        Ok(items
            .map(|(at, item)| self.below(&at.to_string(), item))
            .collect())
    }

    /// A member, if it is there and not null.
    pub(super) fn get(&self, key: &str) -> Result<Option<Self>, Mistake> {
        let value = self.members()?.get(key);
        let value = value.filter(|value| **value != Json::Null);
        Ok(value.map(|value| self.below(key, value)))
    }

    /// A member that has to be there.
    pub(super) fn need(&self, key: &str) -> Result<Self, Mistake> {
        let there = self.get(key)?;
        there.ok_or_else(|| self.mistake(format!("`{key}` is missing")))
    }

    /// A text without functions.
    pub(super) fn text(&self) -> Result<&'a str, Mistake> {
        let text = self.json.text();
        text.ok_or_else(|| self.mistake("must be a string, without functions"))
    }

    /// Refuses members that nobody would read: they may be misspelt.
    pub(super) fn only(&self, known: &[&str]) -> Result<(), Mistake> {
        for (name, member) in self.each()? {
            if !known.contains(&name) {
                let meant = match nearest(name, known.iter().copied()) {
                    Some(word) => format!("did you mean `{word}`?"),
                    None => format!("expected one of {}", known.join(", ")),
                };
                let shown = json::shown(name);
                return Err(member.mistake(format!("unknown field `{shown}`; {meant}")));
            }
        }
        Ok(())
    }
}
