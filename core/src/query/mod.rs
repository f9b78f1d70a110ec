//! The language in which devices are asked for, that of AWS fleet indexing: `state:offline AND site:hq AND
//! attributes.model:x2*`.
//!
//! ```text
//! query = part { [AND | OR] part }        part = [NOT | -] ( "(" query ")" | term )
//! term  = value | field ":" value         value = word | "(" query of words ")" | range | comparison
//! range = ("[" | "{") word TO word ("]" | "}")           comparison = (< | > | <= | >=) word
//! ```
//!
//! Two parts without a word between them must both hold; `AND` binds closer than `OR`. [`Query::parse`] reads a text,
//! [`Query::matches`] compares it with one record, of which it knows only what [`Facts`] tell.

mod check;
mod device_facts;
mod field;
mod groups;
mod parser;
mod rewrite;
mod search;
mod sites;
pub(crate) mod spec;
#[cfg(test)]
mod tests;
mod token;
mod tree;
mod value;
mod version_order;

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{device::ShadowFields, time::Timestamp};
use token::Token;

pub use device_facts::Known;
pub use field::Field;
pub use value::Value;

pub(crate) use tree::Node;
pub(crate) use value::{Test, lower};

/// What is known of one record.
pub trait Facts {
    /// Whether one of the values of a field passes the test. `None` if this record cannot say: a device is not known to be
    /// in no group as long as nobody keeps its groups.
    fn any(&self, field: &Field, passes: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool>;
}

/// Why a text is no query.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("column {column}: {cause}")]
pub struct QueryError {
    /// Where, in characters from 1.
    pub column: usize,
    /// What is wrong there.
    pub cause: String,
}

/// What a query may cost: each term is compared with every record that the others leave.
#[derive(Clone, Copy, Debug)]
struct Limits {
    bytes: usize,
    terms: usize,
    /// Parentheses in each other.
    depth: usize,
    /// Whether a field may be one that only a later release knows. No record has it yet.
    later_fields: bool,
}

/// Of a query that somebody wrote.
const WRITTEN: Limits = Limits {
    bytes: Query::BYTES_MAX,
    terms: 12,
    depth: 8,
    later_fields: false,
};

/// Of what [`Query::or`] and [`Query::and`] made of many, and another node reads.
const COMPOSED: Limits = Limits {
    bytes: 512 << 10,
    terms: 10_000,
    depth: 32,
    later_fields: true,
};

/// A question that can be put to any record. Cheap to clone.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Query {
    text: Arc<str>,
    tree: Node,
    /// The first field that no record has yet.
    not_kept: Option<Arc<QueryError>>,
    /// The word that joined it from others. More are joined beside them, not around them.
    joined: Option<Joint>,
}

/// What stands between two queries that are one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Joint {
    And,
    Or,
}

impl Query {
    /// Longest text.
    pub const BYTES_MAX: usize = 1024;

    /// Reads a query that a user typed. It cannot contain a relative time.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        Self::typed(text, None)
    }

    /// Reads a query that is answered once, and can therefore contain times relative to `now`.
    pub fn parse_at(text: &str, now: Timestamp) -> Result<Self, QueryError> {
        Self::typed(text, Some(now))
    }

    /// Reads a query of the catalog. One that only an earlier release accepted keeps the meaning that it had there.
    pub fn stored(text: &str) -> Result<Self, QueryError> {
        Self::parse(text).or_else(|error| Self::read(text, &WRITTEN).map_err(|_same| error))
    }

    fn typed(text: &str, now: Option<Timestamp>) -> Result<Self, QueryError> {
        if text.len() > WRITTEN.bytes {
            return Self::read(text, &WRITTEN);
        }
        let rewritten = rewrite::rewrite(text, now)?;
        let limits = Limits {
            bytes: COMPOSED.bytes,
            terms: WRITTEN.terms + rewritten.added_terms,
            depth: WRITTEN.depth + usize::from(rewritten.text != text),
            ..WRITTEN
        };
        Self::read(&rewritten.text, &limits).map_err(|error| QueryError {
            column: rewritten
                .columns
                .get(error.column - 1)
                .copied()
                .unwrap_or(1),
            ..error
        })
    }

    fn read(text: &str, limits: &Limits) -> Result<Self, QueryError> {
        let (tree, not_kept) = parser::parse(text, limits)?;
        Ok(Self {
            text: text.into(),
            tree,
            not_kept: not_kept.map(Arc::new),
            joined: None,
        })
    }

    /// The query in the basic syntax: as it was written, with its lists and dates expanded.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Refuses a query for something that no record has yet. Such a query matches nothing.
    pub fn answerable(&self) -> Result<(), &QueryError> {
        self.not_kept.as_deref().map_or(Ok(()), Err)
    }

    /// Refuses a query for a field of shadows that is not among these: no record would have it.
    pub fn indexed(&self, fields: &ShadowFields) -> Result<(), QueryError> {
        for pair in token::tokens(&self.text)?.windows(2) {
            if let [(column, Token::Word(name)), (_, Token::Sign(":"))] = *pair {
                fields
                    .check(&token::plain(name))
                    .map_err(|cause| QueryError { column, cause })?;
            }
        }
        Ok(())
    }

    /// Refuses a query for a metric or for `last_seen`. These values are in one node's memory, and change with nobody being told: they answer a
    /// question, but cannot say who is in a group or what somebody may do.
    pub fn without_metrics(&self) -> Result<(), QueryError> {
        for pair in token::tokens(&self.text)?.windows(2) {
            if let [(column, Token::Word(name)), (_, Token::Sign(_))] = *pair
                && matches!(
                    Field::parse(&token::plain(name)),
                    Ok(Field::Metric(_) | Field::LastSeen)
                )
            {
                let cause =
                    "`last_seen` and metrics can be queried only in lists and counts".to_owned();
                return Err(QueryError { column, cause });
            }
        }
        Ok(())
    }

    /// Whether a term selects this value of a field. A pattern counts only for groups, where it expands to their queries.
    pub(crate) fn names(&self, field: &Field, value: &str) -> bool {
        self.tree.has_term(&|own, test| {
            own == field
                && (*field == Field::Group || matches!(test, Test::Same(_)))
                && test.passes(Value::Text(value))
        })
    }

    /// The query as it is evaluated.
    pub(crate) const fn tree(&self) -> &Node {
        &self.tree
    }

    /// Whether a record is wanted. What it cannot say is never taken for a yes, nor, after `NOT`, for a no.
    pub fn matches(&self, facts: &dyn Facts) -> bool {
        self.tree.verdict(facts) == Some(true)
    }

    /// Whether a record is not wanted, whatever it does not say. For a first look at a part of it.
    pub fn excludes(&self, facts: &dyn Facts) -> bool {
        self.tree.verdict(facts) == Some(false)
    }

    /// What this query wants or the other.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        self.with(other, Joint::Or)
    }

    /// What both queries want.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        self.with(other, Joint::And)
    }

    fn with(&self, other: &Self, joint: Joint) -> Self {
        if self == other {
            return self.clone();
        }
        let parts = vec![self.tree.clone(), other.tree.clone()];
        let (word, tree) = match joint {
            Joint::And => ("AND", Node::all(parts)),
            Joint::Or => ("OR", Node::any(parts)),
        };
        let side = |query: &Self| {
            if query.joined == Some(joint) {
                query.to_string()
            } else {
                format!("({query})")
            }
        };
        Self {
            text: format!("{} {word} {}", side(self), side(other)).into(),
            tree,
            not_kept: self.not_kept.clone().or_else(|| other.not_kept.clone()),
            joined: Some(joint),
        }
    }
}

impl PartialEq for Query {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Query {}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

impl From<Query> for String {
    fn from(query: Query) -> Self {
        query.text.as_ref().to_owned()
    }
}

impl TryFrom<String> for Query {
    type Error = QueryError;

    /// Takes what [`Query::or`] and [`Query::and`] make, too, which may be longer than what people write.
    fn try_from(text: String) -> Result<Self, QueryError> {
        Self::read(&text, &COMPOSED)
    }
}
