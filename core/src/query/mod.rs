//! The device query language, compatible with AWS fleet indexing:
//! `state:offline AND site:hq AND attributes.model:x2*`.
//!
//! ```text
//! query = part { [AND | OR] part }        part = [NOT | -] ( "(" query ")" | term )
//! term  = value | field ":" value         value = word | "(" query of words ")" | range | comparison
//! range = ("[" | "{") word TO word ("]" | "}")           comparison = (< | > | <= | >=) word
//! ```
//!
//! Adjacent parts imply `AND`, which binds tighter than `OR`. [`Query::parse`] parses a query, and
//! [`Query::matches`] evaluates it on one record through [`FieldValues`].

mod check;
mod device_facts;
mod end_user;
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
pub(crate) mod version_order;

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    device::ShadowFields,
    json::{Json, JsonObject},
    time::Timestamp,
};
use token::Token;

pub use device_facts::QueryableDevice;
pub use end_user::EndUserScope;
pub use field::{Field, Relation};
pub use value::Value;

pub(crate) use tree::Node;
pub(crate) use value::{Predicate, lower};

/// Access to the field values of one record.
pub trait FieldValues {
    /// Returns whether any value of a field passes the test, or `None` if the field is unknown.
    /// Unknown differs from empty: a record without group data is not known to be in no group.
    fn any(&self, field: &Field, predicate: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool>;
}

/// An invalid query.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("column {column}: {cause}")]
pub struct QueryError {
    /// In characters, starting at 1.
    pub column: usize,
    pub cause: String,
}

/// Bounds the cost of a query. Each term is evaluated on every record that the others have not
/// excluded.
#[derive(Clone, Copy, Debug)]
struct Limits {
    max_bytes: usize,
    max_terms: usize,
    /// Maximum nesting of parentheses.
    max_depth: usize,
    /// Allows fields that only a later release knows. No record has them yet.
    allows_unknown_fields: bool,
}

/// The limits for a query that a user writes.
const USER_LIMITS: Limits = Limits {
    max_bytes: Query::BYTES_MAX,
    max_terms: 12,
    max_depth: 8,
    allows_unknown_fields: false,
};

/// The limits for a query built with [`Query::or`] and [`Query::and`] and sent to another node.
const COMPOSED_LIMITS: Limits = Limits {
    max_bytes: 512 << 10,
    max_terms: 10_000,
    max_depth: 32,
    allows_unknown_fields: true,
};

/// A parsed device query. Cheap to clone.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Query {
    text: Arc<str>,
    tree: Node,
    /// The error for the first unsupported field.
    #[serde(rename = "not_kept")]
    unsupported_error: Option<Arc<QueryError>>,
    /// The operator that built this query. Further operands are appended without nesting.
    #[serde(rename = "joined")]
    operator: Option<BoolOperator>,
}

/// The operator that combines two queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BoolOperator {
    And,
    Or,
}

impl Query {
    pub const BYTES_MAX: usize = 1024;

    /// Reads a query that a user typed. It cannot contain a relative time.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        Self::parse_user_input(text, None)
    }

    /// Parses a query that is evaluated once, and may therefore contain times relative to `now`.
    pub fn parse_at(text: &str, now: Timestamp) -> Result<Self, QueryError> {
        Self::parse_user_input(text, Some(now))
    }

    /// Reads a query of the catalog. One that only an earlier release accepted keeps the meaning that it had there.
    pub fn parse_stored(text: &str) -> Result<Self, QueryError> {
        Self::parse(text)
            .or_else(|error| Self::parse_with_limits(text, &USER_LIMITS).map_err(|_error| error))
    }

    fn parse_user_input(text: &str, now: Option<Timestamp>) -> Result<Self, QueryError> {
        if text.len() > USER_LIMITS.max_bytes {
            return Self::parse_with_limits(text, &USER_LIMITS);
        }

        let rewritten = rewrite::rewrite(text, now)?;
        let limits = Limits {
            max_bytes: COMPOSED_LIMITS.max_bytes,
            max_terms: USER_LIMITS.max_terms + rewritten.added_terms,
            max_depth: USER_LIMITS.max_depth + usize::from(rewritten.text != text),
            ..USER_LIMITS
        };
        Self::parse_with_limits(&rewritten.text, &limits).map_err(|error| QueryError {
            column: rewritten
                .columns
                .get(error.column - 1)
                .copied()
                .unwrap_or(1),
            ..error
        })
    }

    fn parse_with_limits(text: &str, limits: &Limits) -> Result<Self, QueryError> {
        let (tree, unsupported_error) = parser::parse(text, limits)?;
        Ok(Self {
            text: token::escape_trailing_backslash(text).into(),
            tree,
            unsupported_error: unsupported_error.map(Arc::new),
            operator: None,
        })
    }

    /// The query in the basic syntax: as it was written, with its lists and dates expanded.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Rejects a query with an unsupported field, which would match nothing.
    pub fn check_supported(&self) -> Result<(), &QueryError> {
        self.unsupported_error.as_deref().map_or(Ok(()), Err)
    }

    /// Rejects a query on a shadow field that is not indexed.
    pub fn check_indexed(&self, fields: &ShadowFields) -> Result<(), QueryError> {
        for pair in token::tokens(&self.text)?.windows(2) {
            if let [(column, Token::Word(name)), (_, Token::Symbol(":"))] = *pair {
                fields
                    .check(&token::unescape(name))
                    .map_err(|cause| QueryError { column, cause })?;
            }
        }
        Ok(())
    }

    /// Whether a term reads a `shadow.` field. A term without a field name reads every indexed field.
    pub fn reads_shadow_fields(&self, indexed: &ShadowFields) -> bool {
        self.tree.has_term(&|field, _| {
            field.is_shadow_field() || *field == Field::Any && !indexed.is_empty()
        })
    }

    /// Rejects a query on a metric, a state or `last_seen`. These values live in one node's memory and
    /// change without notification, so they cannot define groups or permissions.
    pub fn check_no_volatile_fields(&self) -> Result<(), QueryError> {
        for pair in token::tokens(&self.text)?.windows(2) {
            if let [(column, Token::Word(name)), (_, Token::Symbol(_))] = *pair
                && matches!(
                    Field::parse(&token::unescape(name)),
                    Ok(Field::Metric(_) | Field::ReportedState(_) | Field::LastSeen)
                )
            {
                let cause =
                    "`last_seen`, metrics and states can be queried only in lists and counts"
                        .to_owned();
                return Err(QueryError { column, cause });
            }
        }
        Ok(())
    }

    /// Whether a device can start or stop matching without an edit of its registration.
    pub(crate) fn depends_on_device_state(&self) -> bool {
        self.tree.has_term(&|field, _| !field.is_registered())
    }

    /// Whether a device can match without another edit of its registration.
    pub(crate) fn may_match_later(&self, device: QueryableDevice<'_>) -> bool {
        !self.excludes(&device_facts::RegisteredFields(device))
    }

    /// Whether a merge patch of a device's registration can change the result.
    pub(crate) fn depends_on_patch(&self, patch: &JsonObject) -> bool {
        self.tree.has_term(&|field, _| {
            let key = match field {
                Field::Type => "type",
                Field::Site => "site",
                Field::Region => "region",
                Field::Group => "groups",
                Field::Tag(_) => "tags",
                Field::Attribute(_) => "attributes",
                Field::Maintenance => "maintenance",
                Field::Position => "location",
                // Self-registration stores the zone as an attribute.
                Field::Fact(name) if &**name == "zone" && patch.get("location").is_none() => {
                    let zone = Field::Attribute(name.clone());
                    return patch
                        .get("attributes")
                        .is_some_and(|value| can_set(value, &zone));
                },
                Field::Fact(name) if ["zone", "floor"].contains(&&**name) => "location",
                Field::Id
                | Field::State
                | Field::Reason
                | Field::Flapping
                | Field::Connected
                | Field::ConnectionChanged
                | Field::LastSeen
                | Field::Fact(_)
                | Field::Customer(_)
                | Field::DisconnectReason => return false,
                Field::Any
                | Field::Listed
                | Field::ConfigVersion
                | Field::Revision
                | Field::Metric(_)
                | Field::ReportedState(_)
                | Field::Unsupported(_) => return true,
            };
            patch.get(key).is_some_and(|value| can_set(value, field))
        })
    }

    /// Whether a term selects this value of a field. A pattern counts only for groups, where it expands to their queries.
    pub(crate) fn selects_value(&self, field: &Field, value: &str) -> bool {
        self.tree.has_term(&|term_field, predicate| {
            term_field == field
                && (*field == Field::Group || matches!(predicate, Predicate::Equals(_)))
                && predicate.matches(Value::Text(value))
        })
    }

    /// Whether a term has exactly this group's name, or excludes the group.
    pub(crate) fn names_or_excludes_group(&self, group: &str) -> bool {
        let selects_group = |field: &Field, predicate: &Predicate| {
            *field == Field::Group && predicate.matches(Value::Text(group))
        };
        self.tree.has_negated_term(false, &selects_group)
            || self.tree.has_term(&|field, predicate| {
                matches!(predicate, Predicate::Equals(_)) && selects_group(field, predicate)
            })
    }

    /// Returns whether the query names `site` under a negation.
    pub(crate) fn negates_site(&self, site: &str) -> bool {
        self.tree.has_negated_term(false, &|field, predicate| {
            *field == Field::Site
                && matches!(predicate, Predicate::Equals(_))
                && predicate.matches(Value::Text(site))
        })
    }

    pub(crate) const fn tree(&self) -> &Node {
        &self.tree
    }

    /// Returns whether a record definitely matches. Uses three-valued logic: an unknown term stays
    /// unknown under `NOT`.
    pub fn matches(&self, values: &dyn FieldValues) -> bool {
        self.tree.evaluate(values) == Some(true)
    }

    /// Returns whether a record definitely does not match. Useful to prefilter on partial data.
    pub fn excludes(&self, values: &dyn FieldValues) -> bool {
        self.tree.evaluate(values) == Some(false)
    }

    /// Combines two queries with `OR`.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        self.combine(other, BoolOperator::Or)
    }

    /// Combines two queries with `AND`.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        self.combine(other, BoolOperator::And)
    }

    fn combine(&self, other: &Self, operator: BoolOperator) -> Self {
        if self == other {
            return self.clone();
        }

        let operands = vec![self.tree.clone(), other.tree.clone()];
        let (keyword, tree) = match operator {
            BoolOperator::And => ("AND", Node::all(operands)),
            BoolOperator::Or => ("OR", Node::any(operands)),
        };
        let operand_text = |query: &Self| {
            if query.operator == Some(operator) {
                query.to_string()
            } else {
                format!("({query})")
            }
        };

        Self {
            text: format!("{} {keyword} {}", operand_text(self), operand_text(other)).into(),
            tree,
            unsupported_error: self
                .unsupported_error
                .clone()
                .or_else(|| other.unsupported_error.clone()),
            operator: Some(operator),
        }
    }
}

/// Whether this value of a merge patch can change a field. A patch of a map leaves its other entries alone.
fn can_set(value: &Json, field: &Field) -> bool {
    let (Field::Tag(name) | Field::Attribute(name), Some(entries)) = (field, value.as_object())
    else {
        return true;
    };
    name.is_empty() || entries.get(name).is_some()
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

    /// Uses the larger limits for queries built with [`Query::or`] and [`Query::and`].
    fn try_from(text: String) -> Result<Self, QueryError> {
        Self::parse_with_limits(&text, &COMPOSED_LIMITS)
    }
}
