//! Tracks which parts of a result the payload chose. MQTT properties count as payload.

use std::cell::{Cell, RefCell};

use super::{budget::Budget, number::Number, value::Value};
use crate::streams::{FixedFields, LevelSet};

#[derive(Default)]
pub(super) struct Taint {
    /// The levels of the message's topic that a payload chose in an earlier rule.
    pub(super) payload_levels: LevelSet,
    /// The fields of the message that earlier rules fixed.
    pub(super) inherited_fields: FixedFields,
    /// The fields of the result that this rule has fixed.
    pub(super) fixed_fields: RefCell<FixedFields>,
    source: Cell<Source>,
}

/// The least trusted input of an expression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// Literals, the client ID, and topic levels that a policy has authorized.
    #[default]
    Fixed,
    /// A whole topic, of which a payload chose some levels.
    Topic,
    Payload,
}

impl Taint {
    pub(super) fn read(&self, source: Source) {
        self.source.update(|before| before.max(source));
    }

    pub(super) fn read_payload(&self) {
        self.source.set(Source::Payload);
    }

    pub(super) fn read_topic(&self) {
        if !self.payload_levels.is_empty() {
            self.read(Source::Topic);
        }
    }

    pub(super) fn read_topic_level(&self, level: usize) {
        if self.payload_levels.contains(level) {
            self.read_payload();
        }
    }

    /// Returns what `evaluate` reads, without adding it to the enclosing expression.
    pub(super) fn isolate<T>(&self, evaluate: impl FnOnce() -> T) -> (T, Source) {
        let outer_source = self.source.take();
        let value = evaluate();
        (value, self.source.replace(outer_source))
    }

    pub(super) fn is_inherited(&self, name: &str, value: &Value<'_>, budget: &Budget<'_>) -> bool {
        self.inherited_fields.bytes() > 0
            && budget.charge(8 * self.inherited_fields.bytes()).is_some()
            && text_of(value).is_some_and(|text| self.inherited_fields.contains(name, text))
    }

    pub(super) fn mark_fixed(&self, name: &str, value: &Value<'_>, budget: &Budget<'_>) {
        let mut fixed_fields = self.fixed_fields.borrow_mut();
        if let Some(text) = text_of(value)
            && budget
                .charge(8 * (fixed_fields.bytes() + name.len()))
                .is_some()
        {
            fixed_fields.insert(name, text);
        }
    }
}

fn text_of<'v>(value: &'v Value<'_>) -> Option<&'v str> {
    if let Value::Text(text) | Value::Number(Number(text)) = value {
        Some(text)
    } else {
        None
    }
}
