//! The shadow delta: desired − reported.
//!
//! Invariant: the delta is empty if and only if desired is a subset of reported. Values in the
//! delta keep their timestamps from desired.

use std::sync::Arc;

use super::tree::{Member, Node, Object};

/// Returns the part of desired that is missing or different in reported, or `None` if there is
/// none. Recurses only where both sides are objects. Other values are compared and returned whole.
pub fn delta(desired: &Object, reported: Option<&Object>) -> Option<Object> {
    let Some(reported) = reported else {
        return (!desired.is_empty()).then(|| desired.clone());
    };
    let fields: Vec<Member> = desired
        .iter()
        .filter_map(|(key, value)| Some((Arc::clone(key), difference(value, reported.get(key))?)))
        .collect();
    (!fields.is_empty()).then(|| Object::from_sorted(fields))
}

fn difference(desired: &Node, reported: Option<&Node>) -> Option<Node> {
    match (desired, reported) {
        (Node::Object(desired), Some(Node::Object(reported))) => {
            delta(desired, Some(reported)).map(Node::Object)
        },
        (desired, Some(reported)) if desired.same_value(reported) => None,
        (desired, _) => Some(desired.clone()),
    }
}
