//! Merges a patch into a shadow section.
//!
//! Invariants, each with a property test of the same name: *merge is idempotent* (except for
//! timestamps), *null removes*, *arrays are replaced whole*, *metadata mirrors state*, *untouched
//! values keep their time*.
//!
//! AWS leaves two cases undocumented. Here, an object whose last field is removed remains as `{}`,
//! and a new object that contains only nulls is not added (a literal `{}` is).

use std::sync::Arc;

use super::{
    error::ShadowError,
    tree::{Member, Node, Object, Scalar},
};
use crate::json::{Json, JsonObject};

/// A validated section patch: an object within the depth limit, with no null inside an array.
#[derive(Clone, Copy, Debug)]
pub struct Patch<'a>(&'a JsonObject);

impl<'a> Patch<'a> {
    /// Validates a patch. Allows at most `depth_max` levels of objects and arrays below the section
    /// root.
    pub fn check(fields: &'a JsonObject, depth_max: usize) -> Result<Self, ShadowError> {
        for (_, value) in fields.iter() {
            check(value, depth_max, depth_max, false)?;
        }
        Ok(Self(fields))
    }

    /// The patch as it was sent.
    pub fn members(self) -> &'a JsonObject {
        self.0
    }
}

fn check(
    value: &Json,
    depth_left: usize,
    depth_max: usize,
    in_array: bool,
) -> Result<(), ShadowError> {
    match value {
        Json::Null if in_array => Err(ShadowError::null_in_array()),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) => Ok(()),
        Json::Array(_) | Json::Object(_) if depth_left == 0 => {
            Err(ShadowError::too_deep(depth_max))
        },
        Json::Array(items) => items
            .iter()
            .try_for_each(|item| check(item, depth_left - 1, depth_max, true)),
        Json::Object(fields) => fields
            .iter()
            .try_for_each(|(_, value)| check(value, depth_left - 1, depth_max, in_array)),
    }
}

/// Returns the patched section. Values in the patch get the timestamp `timestamp`, in seconds.
pub fn merge(section: Option<&Object>, patch: Patch<'_>, timestamp: u64) -> Object {
    merge_fields(section, patch.0, timestamp)
}

/// Merges two sorted field lists.
fn merge_fields(object: Option<&Object>, patch: &JsonObject, timestamp: u64) -> Object {
    let mut existing = object.map(Object::iter).into_iter().flatten().peekable();
    let mut fields: Vec<Member> = Vec::with_capacity(patch.len());

    for (key, value) in patch.iter() {
        while let Some((name, node)) = existing.next_if(|(name, _)| *name < key) {
            fields.push((Arc::clone(name), node.clone()));
        }
        let old = existing.next_if(|(name, _)| *name == key);
        if let Some(node) = merge_value(old.map(|(_, node)| node), value, timestamp) {
            let name = old.map_or(key, |(name, _)| name);
            fields.push((Arc::clone(name), node));
        }
    }

    fields.extend(existing.map(|(name, node)| (Arc::clone(name), node.clone())));
    Object::from_sorted(fields)
}

/// Returns the patched value of a key, or `None` if the key ends up absent.
fn merge_value(old: Option<&Node>, value: &Json, timestamp: u64) -> Option<Node> {
    match (old, value) {
        (Some(Node::Object(object)), Json::Object(patch)) => {
            Some(Node::Object(merge_fields(Some(object), patch, timestamp)))
        },
        (_, value) => build_node(value, timestamp),
    }
}

fn build_node(value: &Json, timestamp: u64) -> Option<Node> {
    Some(match value {
        Json::Null => return None,
        Json::Bool(flag) => Node::Leaf(Scalar::Bool(*flag), timestamp),
        Json::Number(number) => Node::Leaf(Scalar::Number(number.clone()), timestamp),
        Json::Text(text) => Node::Leaf(Scalar::Text(Arc::clone(text)), timestamp),
        Json::Array(items) => Node::Array(
            items
                .iter()
                .filter_map(|item| build_node(item, timestamp))
                .collect(),
        ),
        Json::Object(patch) => {
            let object = merge_fields(None, patch, timestamp);
            if object.is_empty() && !patch.is_empty() {
                return None;
            }
            Node::Object(object)
        },
    })
}
