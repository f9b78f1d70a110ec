//! Tracks which parts of a result the payload chose. MQTT properties count as payload.

use std::cell::{Cell, RefCell};

use super::{budget::Budget, number::Number, value::Value};
use crate::streams::{FixedFields, LevelSet};

#[derive(Default)]
pub(super) struct Taint {
    /// The levels of the message's topic that a payload chose in an earlier rule.
    pub(super) topic: LevelSet,
    /// The fields of the message that earlier rules fixed.
    pub(super) inherited: FixedFields,
    /// The fields of the result that this rule has fixed.
    pub(super) fixed: RefCell<FixedFields>,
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
        if !self.topic.is_empty() {
            self.read(Source::Topic);
        }
    }

    pub(super) fn read_topic_level(&self, level: usize) {
        if self.topic.contains(level) {
            self.read_payload();
        }
    }

    /// Returns what `evaluate` reads, without adding it to the enclosing expression.
    pub(super) fn isolate<T>(&self, evaluate: impl FnOnce() -> T) -> (T, Source) {
        let outer = self.source.take();
        let value = evaluate();
        (value, self.source.replace(outer))
    }

    pub(super) fn is_inherited(&self, name: &str, value: &Value<'_>, budget: &Budget<'_>) -> bool {
        self.inherited.bytes() > 0
            && budget.charge(8 * self.inherited.bytes()).is_some()
            && text_of(value).is_some_and(|text| self.inherited.contains(name, text))
    }

    pub(super) fn mark_fixed(&self, name: &str, value: &Value<'_>, budget: &Budget<'_>) {
        let mut fixed = self.fixed.borrow_mut();
        if let Some(text) = text_of(value)
            && budget.charge(8 * (fixed.bytes() + name.len())).is_some()
        {
            fixed.insert(name, text);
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
