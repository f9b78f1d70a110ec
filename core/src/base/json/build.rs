//! The JSON value type and its deserializer.

use std::{cell::Cell, fmt, sync::Arc};

use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::number::Number;

/// A JSON value optimized for speed: strings and keys are shared, and objects are sorted vectors.
#[derive(Clone, Debug, PartialEq)]
pub enum Json {
    Null,
    Bool(bool),
    Number(Number),
    Text(Arc<str>),
    Array(Vec<Json>),
    Object(JsonObject),
}

impl Json {
    /// Serializes the value as compact JSON.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        super::write_value(&mut text, self);
        text
    }

    pub fn as_str(&self) -> Option<&str> {
        if let Self::Text(text) = self {
            Some(text)
        } else {
            None
        }
    }

    pub fn as_object(&self) -> Option<&JsonObject> {
        if let Self::Object(fields) = self {
            Some(fields)
        } else {
            None
        }
    }

    /// Returns the items of an array, or any other value as a single item.
    pub fn one_or_more(&self) -> &[Self] {
        if let Self::Array(items) = self {
            items
        } else {
            std::slice::from_ref(self)
        }
    }
}

/// The fields of a JSON object, sorted by unique key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JsonObject(Vec<(Arc<str>, Json)>);

impl JsonObject {
    /// Sorts the fields. For a duplicate key, keeps the last value if `last_wins`, and otherwise
    /// returns the key as the error.
    fn new(mut fields: Vec<(Arc<str>, Json)>, last_wins: bool) -> Result<Self, Arc<str>> {
        if !fields.is_sorted_by(|(left, _), (right, _)| left < right) {
            fields.sort_by(|(left, _), (right, _)| left.cmp(right));

            let mut duplicate_key = None;
            fields.dedup_by(|current, previous| {
                let is_same = current.0 == previous.0;
                if is_same {
                    std::mem::swap(current, previous);
                    duplicate_key.get_or_insert_with(|| Arc::clone(&previous.0));
                }
                is_same
            });
            if let Some(key) = duplicate_key.filter(|_| !last_wins) {
                return Err(key);
            }
        }
        Ok(Self(fields))
    }

    /// Returns the merge patch (RFC 7396) that replaces `old` with `new`. A null in `new` counts as
    /// a missing field.
    pub fn replacement_patch(old: &Self, new: &Self) -> Self {
        let removed = old.iter().filter(|(key, _)| new.get(key).is_none());
        let removed = removed.map(|(key, _)| (Arc::clone(key), Json::Null));

        let updated = new.iter().filter_map(|(key, value)| {
            let value = match (old.get(key), value) {
                (None, Json::Null) => return None,
                (Some(Json::Object(old)), Json::Object(new)) => {
                    Json::Object(Self::replacement_patch(old, new))
                },
                (_, value) => value.clone(),
            };
            Some((Arc::clone(key), value))
        });
        removed.chain(updated).collect()
    }

    /// Inserts or replaces a field.
    pub fn insert(&mut self, key: &str, value: Json) {
        match self
            .0
            .binary_search_by(|(other, _)| other.as_ref().cmp(key))
        {
            Ok(index) => {
                if let Some((_, old)) = self.0.get_mut(index) {
                    *old = value;
                }
            },
            Err(index) => self.0.insert(index, (Arc::from(key), value)),
        }
    }

    pub fn get(&self, key: &str) -> Option<&Json> {
        let index = self
            .0
            .binary_search_by(|(other, _)| other.as_ref().cmp(key))
            .ok()?;
        self.0.get(index).map(|(_, value)| value)
    }

    pub fn remove(&mut self, key: &str) -> Option<Json> {
        let index = self
            .0
            .binary_search_by(|(other, _)| other.as_ref().cmp(key))
            .ok()?;
        Some(self.0.remove(index).1)
    }

    /// Iterates in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Json)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<(Arc<str>, Json)> for JsonObject {
    /// The last value of a duplicate key wins.
    fn from_iter<I: IntoIterator<Item = (Arc<str>, Json)>>(fields: I) -> Self {
        Self::new(fields.into_iter().collect(), true).unwrap_or_default()
    }
}

impl From<u64> for Json {
    fn from(number: u64) -> Self {
        Self::Number(Number::Plain(number.into()))
    }
}

impl From<Json> for Value {
    fn from(json: Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(flag) => Self::Bool(flag),
            Json::Number(Number::Plain(number)) => Self::Number(number),
            // `Value` cannot hold all digits. Use the nearest `f64`, or a string if the number is
            // out of range.
            Json::Number(Number::Exact(text)) => text
                .parse()
                .ok()
                .and_then(serde_json::Number::from_f64)
                .map_or_else(|| Self::String(text.as_ref().to_owned()), Self::Number),
            Json::Text(text) => Self::String(text.as_ref().to_owned()),
            Json::Array(items) => items.into_iter().map(Self::from).collect(),
            Json::Object(fields) => fields
                .0
                .into_iter()
                .map(|(key, value)| (key.as_ref().to_owned(), Self::from(value)))
                .collect(),
        }
    }
}

/// State shared between the pre-scan and the builder.
pub(super) struct ParseState {
    /// Precisely parsed numbers, sorted by their index among all numbers in the text.
    pub(super) precise_numbers: Vec<(usize, Number)>,
    /// The last value of a duplicate key wins.
    last_wins: bool,
    /// The duplicate key that caused an error.
    pub(super) duplicate_key: Cell<Option<Arc<str>>>,
    /// Numbers built so far, and how many of them were in `precise_numbers`.
    number_counts: Cell<(usize, usize)>,
}

impl ParseState {
    pub(super) fn new(last_wins: bool) -> Self {
        Self {
            precise_numbers: Vec::new(),
            last_wins,
            duplicate_key: Cell::new(None),
            number_counts: Cell::new((0, 0)),
        }
    }

    /// Returns the next number: the pre-scanned one if available, else `parsed`.
    fn next_number(&self, parsed: impl Into<serde_json::Number>) -> Json {
        let (built_count, precise_count) = self.number_counts.get();
        match self.precise_numbers.get(precise_count) {
            Some((index, number)) if *index == built_count => {
                self.number_counts.set((built_count + 1, precise_count + 1));
                Json::Number(number.clone())
            },
            Some(_) | None => {
                self.number_counts.set((built_count + 1, precise_count));
                Json::Number(Number::Plain(parsed.into()))
            },
        }
    }
}

/// Builds a [`Json`].
#[derive(Clone, Copy)]
pub(super) struct JsonSeed<'a>(pub(super) &'a ParseState);

impl<'de> DeserializeSeed<'de> for JsonSeed<'_> {
    type Value = Json;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Json, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for JsonSeed<'_> {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(self.0.next_number(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(self.0.next_number(value))
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Json, E> {
        serde_json::Number::from_f64(value)
            .map(|number| self.0.next_number(number))
            .ok_or_else(|| E::custom("number out of range"))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Text(Arc::from(value)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Json, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = sequence.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Json::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Json, A::Error> {
        let mut fields = Vec::new();
        while let Some(key) = map.next_key_seed(KeySeed)? {
            fields.push((key, map.next_value_seed(self)?));
        }
        let fields = JsonObject::new(fields, self.0.last_wins).map_err(|key| {
            self.0.duplicate_key.set(Some(key));
            A::Error::custom("duplicate key")
        })?;
        Ok(Json::Object(fields))
    }
}

/// Builds a key without a `String` in between.
struct KeySeed;

impl<'de> DeserializeSeed<'de> for KeySeed {
    type Value = Arc<str>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Arc<str>, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for KeySeed {
    type Value = Arc<str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E>(self, value: &str) -> Result<Arc<str>, E> {
        Ok(Arc::from(value))
    }
}
