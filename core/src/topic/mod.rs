//! Topic syntax, filter matching and the broker's topic indexes.
//!
//! Matching follows MQTT 5.0, 4.7: `a/#` matches `a`, and a filter that starts with a wildcard
//! never matches a topic that starts with `$`. AWS deviates from the first rule, but Umbel does
//! not.
//!
//! External input is validated by [`check_name`], [`TopicName::parse`] and [`Filter::parse`]. They
//! limit a topic to [`LEVELS_MAX`] levels, which bounds the recursion depth of every traversal in
//! this module.

pub mod aws;
mod children;
mod device_topics;
mod filter;
mod group;
mod levels;
mod name;
mod own;
mod retained;
mod small_map;
mod subscribers;
mod sys;
mod trie;

pub use aws::{ShadowKind, Verb};
pub use device_topics::{DeviceTopicError, DeviceTopics};
pub use filter::{Filter, matches};
pub use group::{Group, mix};
pub use name::{LEVELS_MAX, Limits, TopicError, TopicName, check_name};
pub use own::device_scope;
pub use retained::{RetainedIndex, ScanLimit};
pub use subscribers::Match;
pub use sys::{allows_retained, bridge_client_id, is_bridge_state, may_match_retained};
pub use trie::{SweepCursor, Trie};

/// Returns the device of `umbel/devices/ID/claim-code`, on which it announces its own claim code.
pub fn claim_code_device(topic: &str) -> Option<&str> {
    topic
        .strip_suffix("/claim-code")?
        .strip_prefix("umbel/devices/")
}
