//! States: the booleans and short texts in telemetry, such as fault codes.
//!
//! A gateway does not know a device's type, so it extracts each name that any type declares. The
//! shard owner keeps those that the [`StatePolicy`] allows for the device.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{METRIC_BYTES_MAX, is_metric_name};

/// Maximum states of one report, and of one device.
pub const STATES_MAX: usize = 32;
/// Maximum length of a text.
pub const STATE_BYTES_MAX: usize = 64;

/// Part of the storage and wire formats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateValue {
    Boolean(bool),
    Text(Box<str>),
    Null,
}

impl StateValue {
    /// Queries and alert rules compare this text.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Boolean(true) => "true",
            Self::Boolean(false) => "false",
            Self::Text(text) => text,
            Self::Null => "null",
        }
    }

    pub fn to_json(&self) -> serde_json::Value {
        match self {
            Self::Boolean(value) => (*value).into(),
            Self::Text(text) => text.as_ref().into(),
            Self::Null => serde_json::Value::Null,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum StateError {
    #[error("a report can have at most {STATES_MAX} states")]
    TooMany,
    #[error("its name must have 1 to {METRIC_BYTES_MAX} bytes and no control characters")]
    Name,
    #[error("its text must have at most {STATE_BYTES_MAX} bytes and no control characters")]
    Text,
}

/// The states of one report. Part of the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct States {
    pub values: Vec<(String, StateValue)>,
    /// The report only shows which fields a device sends. Nothing of it is stored.
    pub is_sample: bool,
}

impl States {
    /// Adds a state, replacing any earlier one with the same name.
    pub fn push(&mut self, name: &str, value: StateValue) -> Result<(), StateError> {
        let text = value.as_str();
        if text.len() > STATE_BYTES_MAX || text.contains(char::is_control) {
            return Err(StateError::Text);
        }
        if !is_metric_name(name) {
            return Err(StateError::Name);
        }

        self.values.retain(|(existing, _)| existing != name);
        if self.values.len() >= STATES_MAX {
            return Err(StateError::TooMany);
        }
        self.values.push((name.to_owned(), value));
        Ok(())
    }

    /// Applies `metric_prefix`, and drops a name that becomes too long.
    pub(super) fn add_prefix(&mut self, prefix: &str) {
        self.values.retain_mut(|(name, _)| {
            *name = format!("{prefix}.{name}");
            is_metric_name(name)
        });
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateKind {
    Boolean,
    Any,
}

/// The states that each device type declares, by name.
pub(crate) type StatesByType = BTreeMap<String, BTreeMap<String, StateKind>>;

/// The states that are stored from one stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatePolicy {
    pub(super) of_stream: BTreeSet<String>,
    pub(super) by_type: Arc<StatesByType>,
}

impl StatePolicy {
    pub fn is_empty(&self) -> bool {
        self.of_stream.is_empty() && self.by_type.is_empty()
    }

    pub fn stores(&self, name: &str, device_type: Option<&str>) -> bool {
        self.kind(name, device_type).is_some()
    }

    /// Removes the states that are not stored, and converts 0 and 1 where the type declares a boolean.
    pub fn apply(&self, states: &mut States, device_type: Option<&str>) {
        states.values.retain_mut(|(name, value)| {
            let kind = self.kind(name, device_type);
            if kind == Some(StateKind::Boolean) && matches!(value.as_str(), "0" | "1") {
                *value = StateValue::Boolean(value.as_str() == "1");
            }
            kind.is_some()
        });
    }

    fn kind(&self, name: &str, device_type: Option<&str>) -> Option<StateKind> {
        let of_type = device_type.and_then(|device_type| self.by_type.get(device_type)?.get(name));
        let of_stream = || self.of_stream.contains(name).then_some(StateKind::Any);
        of_type.copied().or_else(of_stream)
    }

    /// Includes each ending of a name, because `metric_prefix` applies after decoding.
    pub(super) fn selection(&self) -> StateSelection {
        let of_types = self.by_type.values().flat_map(BTreeMap::keys);
        let names = self.of_stream.iter().chain(of_types);
        let endings = names.flat_map(|name| {
            std::iter::successors(Some(name.as_str()), |name| Some(name.split_once('.')?.1))
        });
        StateSelection::Named(endings.map(str::to_owned).collect())
    }
}

/// The states that a decoder extracts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StateSelection {
    Named(BTreeSet<String>),
    All,
}

impl StateSelection {
    pub(super) const NONE: Self = Self::Named(BTreeSet::new());

    /// `json` is the field's value. A number or null does not show that an undeclared field is a state.
    pub(super) fn contains(&self, name: &str, json: &str) -> bool {
        match self {
            Self::Named(names) => names.contains(name),
            Self::All => json.starts_with(['"', 't', 'f']),
        }
    }
}

/// A boolean or a text that devices send, and that is not stored. Part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnstoredField {
    pub device_type: Option<String>,
    pub name: String,
    pub is_boolean: bool,
}
