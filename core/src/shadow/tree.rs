//! A tree that stores a section's values together with their timestamps.
//!
//! Metadata mirrors state by construction: the types cannot represent a value without a timestamp,
//! a timestamp without a value, or a null. Subtrees are shared, so an update copies only the paths
//! it changes.

use std::sync::Arc;

use super::StoredShadowError;
use crate::json::{self, Json, JsonObject, Number};

/// The fields of an object, sorted by key.
#[derive(Clone, Debug, PartialEq)]
pub struct Object(Arc<[Member]>);

pub(super) type Member = (Arc<str>, Node);

/// A timestamped value.
#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    /// A scalar and its timestamp in seconds.
    Leaf(Scalar, u64),
    /// An array; always replaced whole.
    Array(Arc<[Node]>),
    /// An object whose fields have individual timestamps.
    Object(Object),
}

/// A JSON scalar. Null is not stored because it removes a field.
#[derive(Clone, Debug, PartialEq)]
pub enum Scalar {
    Bool(bool),
    Number(Number),
    Text(Arc<str>),
}

impl Object {
    /// `fields` must be sorted by key and have no duplicates.
    pub(super) fn from_sorted(fields: Vec<Member>) -> Self {
        debug_assert!(fields.is_sorted_by(|(left, _), (right, _)| left < right));
        Self(fields.into())
    }

    pub fn get(&self, key: &str) -> Option<&Node> {
        let index = self
            .0
            .binary_search_by(|(other, _)| other.as_ref().cmp(key))
            .ok()?;
        self.0.get(index).map(|(_, node)| node)
    }

    /// Iterates over the fields in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Node)> {
        self.0.iter().map(|(key, node)| (key, node))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends the state as JSON.
    pub fn write_state(&self, out: &mut String) {
        json::write_fields(out, self.iter(), |out, node| node.write_state(out));
    }

    /// Appends the metadata as JSON: the same tree with `{"timestamp":s}` for every scalar.
    pub fn write_metadata(&self, out: &mut String) {
        json::write_fields(out, self.iter(), |out, node| node.write_metadata(out));
    }

    /// Appends all timestamps in the order their values appear in the state JSON.
    pub(super) fn collect_timestamps(&self, out: &mut Vec<u64>) {
        self.iter()
            .for_each(|(_, node)| node.collect_timestamps(out));
    }

    /// Rebuilds the tree from a stored state and its timestamps.
    pub(super) fn restore(
        fields: &JsonObject,
        timestamps: &mut impl Iterator<Item = u64>,
    ) -> Result<Self, StoredShadowError> {
        let fields: Result<_, StoredShadowError> = fields
            .iter()
            .map(|(key, value)| Ok((Arc::clone(key), Node::restore(value, timestamps)?)))
            .collect();
        Ok(Self(fields?))
    }
}

impl Node {
    pub(crate) fn write_state(&self, out: &mut String) {
        match self {
            Self::Leaf(Scalar::Bool(flag), _) => out.push_str(if *flag { "true" } else { "false" }),
            Self::Leaf(Scalar::Number(number), _) => json::write_number(out, number),
            Self::Leaf(Scalar::Text(text), _) => json::write_string(out, text),
            Self::Array(items) => {
                json::write_list(out, items.iter(), |out, item| item.write_state(out));
            },
            Self::Object(object) => object.write_state(out),
        }
    }

    fn write_metadata(&self, out: &mut String) {
        match self {
            Self::Leaf(_, timestamp) => write_timestamp(out, *timestamp),
            Self::Array(items) => {
                json::write_list(out, items.iter(), |out, item| item.write_metadata(out));
            },
            Self::Object(object) => object.write_metadata(out),
        }
    }

    pub(crate) fn collect_timestamps(&self, out: &mut Vec<u64>) {
        match self {
            Self::Leaf(_, timestamp) => out.push(*timestamp),
            Self::Array(items) => items.iter().for_each(|item| item.collect_timestamps(out)),
            Self::Object(object) => object.collect_timestamps(out),
        }
    }

    fn restore(
        value: &Json,
        timestamps: &mut impl Iterator<Item = u64>,
    ) -> Result<Self, StoredShadowError> {
        Ok(match value {
            Json::Null => return Err(StoredShadowError::Null),
            Json::Bool(flag) => Self::Leaf(Scalar::Bool(*flag), next_timestamp(timestamps)?),
            Json::Number(number) => {
                Self::Leaf(Scalar::Number(number.clone()), next_timestamp(timestamps)?)
            },
            Json::Text(text) => {
                Self::Leaf(Scalar::Text(Arc::clone(text)), next_timestamp(timestamps)?)
            },
            Json::Array(items) => {
                let items: Result<Vec<_>, _> = items
                    .iter()
                    .map(|item| Self::restore(item, timestamps))
                    .collect();
                Self::Array(items?.into())
            },
            Json::Object(fields) => Self::Object(Object::restore(fields, timestamps)?),
        })
    }

    /// Compares values, ignoring timestamps. Numbers are compared numerically, so 1 equals 1.0.
    pub fn same_value(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Leaf(left, _), Self::Leaf(right, _)) => left.same_value(right),
            (Self::Array(left), Self::Array(right)) => {
                left.len() == right.len()
                    && left
                        .iter()
                        .zip(right.iter())
                        .all(|(left, right)| left.same_value(right))
            },
            (Self::Object(left), Self::Object(right)) => {
                left.0.len() == right.0.len()
                    && left
                        .iter()
                        .zip(right.iter())
                        .all(|((left_key, left), (key, right))| {
                            left_key == key && left.same_value(right)
                        })
            },
            (Self::Leaf(..) | Self::Array(_) | Self::Object(_), _) => false,
        }
    }
}

impl Scalar {
    fn same_value(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Number(left), Self::Number(right)) => left.same_value(right),
            (left, right) => left == right,
        }
    }
}

/// Appends the metadata of one value.
pub(super) fn write_timestamp(out: &mut String, timestamp: u64) {
    out.push_str("{\"timestamp\":");
    json::write_u64(out, timestamp);
    out.push('}');
}

fn next_timestamp(timestamps: &mut impl Iterator<Item = u64>) -> Result<u64, StoredShadowError> {
    timestamps.next().ok_or(StoredShadowError::Stamps)
}
