//! The top-level fields of a payload that rules read. The parser validates the other fields, but does not store them.

use std::ops::BitOr;

use super::syntax::{Expression, Projection, Select};

/// A Bloom filter of field names: it may contain more names than were added, but never fewer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WantedFields(u64);

impl WantedFields {
    pub(super) const NONE: Self = Self(0);
    pub(super) const ALL: Self = Self(u64::MAX);

    /// Names often differ only in a number at their end.
    fn named(name: &[u8]) -> Self {
        let last_byte = name.last().copied().unwrap_or_default();
        Self(1 << (name.len().wrapping_mul(11).wrapping_add(last_byte.into()) % 64))
    }

    pub(super) fn contains(self, name: &[u8]) -> bool {
        self.0 & Self::named(name).0 != 0
    }

    pub(super) fn from_select(select: &Select) -> Self {
        Self::from_expressions(&select.condition)
            | match &select.projection {
                // `SELECT *` passes the bytes on without parsing them.
                Projection::Value(Expression::Row) => Self::NONE,
                Projection::Value(expression) => Self::of(expression),
                Projection::Items(items) => {
                    Self::from_expressions(items.iter().map(|(_, item)| item))
                },
            }
    }

    pub(super) fn from_expressions<'a>(
        expressions: impl IntoIterator<Item = &'a Expression>,
    ) -> Self {
        let sets = expressions.into_iter().map(Self::of);
        sets.fold(Self::NONE, Self::bitor)
    }

    fn of(expression: &Expression) -> Self {
        match expression {
            Expression::Undefined
            | Expression::Null
            | Expression::Bool(_)
            | Expression::Number(_)
            | Expression::Text(_)
            | Expression::Payload => Self::NONE,
            Expression::Row => Self::ALL,
            Expression::Field(object, name) if matches!(**object, Expression::Row) => {
                Self::named(name.as_bytes())
            },
            // A nested query reads the items of its source, not the payload.
            Expression::Field(source, _) | Expression::Query(_, source) => Self::of(source),
            Expression::LookupKey(key) => Self::from_expressions([&**key]),
            Expression::Array(items)
            | Expression::Shadow(items)
            | Expression::Call(_, items, _) => Self::from_expressions(items),
            Expression::Object(fields) => {
                Self::from_expressions(fields.iter().map(|(_, value)| value))
            },
            Expression::Chain(first, rest) => {
                Self::of(first) | Self::from_expressions(rest.iter().map(|(_, operand)| operand))
            },
            Expression::Case(subject, branches, else_branch) => {
                let branches = branches.iter().flat_map(|(value, result)| [value, result]);
                Self::of(subject) | Self::from_expressions(branches) | Self::of(else_branch)
            },
        }
    }
}

impl BitOr for WantedFields {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
