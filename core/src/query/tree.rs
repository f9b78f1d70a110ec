//! The query syntax tree and its evaluation.

use std::{collections::BTreeSet, sync::Arc};

use super::{FieldValues, field::Field, value::Predicate};

/// A part of a query. Cheap to clone.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Node {
    /// A conjunction. True if empty.
    All(Arc<[Node]>),
    /// A disjunction.
    Any(Arc<[Node]>),
    Not(Arc<Node>),
    /// True if any value of the field passes the test.
    Term(Arc<(Field, Predicate)>),
}

impl Node {
    /// Builds a flattened conjunction.
    pub(super) fn all(operands: Vec<Self>) -> Self {
        let children = |operand: &Self| match operand {
            Self::All(inner) => Some(Arc::clone(inner)),
            Self::Any(_) | Self::Not(_) | Self::Term(_) => None,
        };
        join_flat(operands, children, Self::All)
    }

    /// Builds a flattened disjunction.
    pub(super) fn any(operands: Vec<Self>) -> Self {
        let children = |operand: &Self| match operand {
            Self::Any(inner) => Some(Arc::clone(inner)),
            Self::All(_) | Self::Not(_) | Self::Term(_) => None,
        };
        join_flat(operands, children, Self::Any)
    }

    pub(super) fn negated(self) -> Self {
        match self {
            Self::Not(part) => part.as_ref().clone(),
            Self::All(_) | Self::Any(_) | Self::Term(_) => Self::Not(Arc::new(self)),
        }
    }

    /// The IDs in lower case, if this part is only a list of IDs without wildcards.
    pub(crate) fn id_list(&self) -> Option<BTreeSet<&str>> {
        let Self::Any(parts) = self else { return None };
        let ids = parts.iter().map(|part| {
            if let Self::Term(term) = part
                && let (Field::Id, Predicate::Equals(literal)) = term.as_ref()
            {
                return Some(literal.text());
            }
            None
        });
        ids.collect()
    }

    /// Whether each alternative of `other` is also an alternative of this part.
    pub(crate) fn has_alternatives_of(&self, other: &Self) -> bool {
        let own = self.alternatives();
        other.alternatives().iter().all(|part| own.contains(part))
    }

    /// Whether each device that matches this tree evidently matches `other`.
    pub(crate) fn implies(&self, other: &Self) -> bool {
        if other.has_alternatives_of(self) {
            return true;
        }
        match (self, other) {
            (Self::Any(parts), _) => parts.iter().all(|part| part.implies(other)),
            (_, Self::All(parts)) => parts.iter().all(|part| self.implies(part)),
            (_, Self::Any(parts)) => parts.iter().any(|part| self.implies(part)),
            (Self::All(parts), _) => parts.iter().any(|part| part.implies(other)),
            (Self::Not(_) | Self::Term(_), _) => false,
        }
    }

    /// Whether no device can match both trees, because they require different values of a field.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Not(part), tree) | (tree, Self::Not(part)) if **part == *tree => true,
            (Self::Any(parts), tree) | (tree, Self::Any(parts)) => {
                parts.iter().all(|part| part.contradicts(tree))
            },
            (Self::All(parts), tree) | (tree, Self::All(parts)) => {
                parts.iter().any(|part| part.contradicts(tree))
            },
            // The query of a group can change later.
            (Self::Not(part), tree) | (tree, Self::Not(part)) => {
                !part.reads_groups() && tree.implies(part)
            },
            (Self::Term(left), Self::Term(right)) => {
                let has_one_value = matches!(
                    left.0,
                    Field::Id | Field::Site | Field::Region | Field::Type
                ) || matches!(&left.0, Field::Tag(name) | Field::Attribute(name) if !name.is_empty());
                has_one_value && left.0 == right.0 && left.1.contradicts(&right.1)
            },
        }
    }

    pub(crate) fn reads_groups(&self) -> bool {
        self.has_term(&|field, _| *field == Field::Group)
    }

    /// Whether no change of a device can alter the result.
    pub(crate) fn reads_only_id(&self) -> bool {
        !self.has_term(&|field, _| *field != Field::Id)
    }

    fn alternatives(&self) -> &[Self] {
        match self {
            Self::Any(parts) => parts,
            Self::All(_) | Self::Not(_) | Self::Term(_) => std::slice::from_ref(self),
        }
    }

    /// Whether any term passes a check.
    pub(super) fn has_term(&self, is_match: &dyn Fn(&Field, &Predicate) -> bool) -> bool {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().any(|part| part.has_term(is_match)),
            Self::Not(part) => part.has_term(is_match),
            Self::Term(term) => is_match(&term.0, &term.1),
        }
    }

    /// Whether a term under an odd number of negations passes a check.
    pub(super) fn has_negated_term(
        &self,
        is_negated: bool,
        is_match: &dyn Fn(&Field, &Predicate) -> bool,
    ) -> bool {
        match self {
            Self::All(parts) | Self::Any(parts) => parts
                .iter()
                .any(|part| part.has_negated_term(is_negated, is_match)),
            Self::Not(part) => part.has_negated_term(!is_negated, is_match),
            Self::Term(term) => is_negated && is_match(&term.0, &term.1),
        }
    }

    /// Evaluates with three-valued logic. `None` means unknown.
    pub(super) fn evaluate(&self, values: &dyn FieldValues) -> Option<bool> {
        match self {
            Self::All(parts) => short_circuit(parts, values, false),
            Self::Any(parts) => short_circuit(parts, values, true),
            Self::Not(part) => part.evaluate(values).map(|is_match| !is_match),
            Self::Term(term) => {
                let (field, predicate) = term.as_ref();
                values.any(field, &mut |value| predicate.matches(value))
            },
        }
    }
}

/// Joins operands, flattening those that use the same operator.
fn join_flat(
    mut parts: Vec<Node>,
    children: impl Fn(&Node) -> Option<Arc<[Node]>>,
    join: fn(Arc<[Node]>) -> Node,
) -> Node {
    if parts.len() == 1
        && let Some(single_node) = parts.pop()
    {
        return single_node;
    }

    let mut flat = Vec::new();
    for part in parts {
        match children(&part) {
            Some(children) => flat.extend_from_slice(&children),
            None => flat.push(part),
        }
    }
    join(flat.into())
}

/// Returns `stop_at` if any operand has that value, its negation if all have the negation, and
/// otherwise `None`.
fn short_circuit(parts: &[Node], values: &dyn FieldValues, stop_at: bool) -> Option<bool> {
    let mut result = Some(!stop_at);
    for part in parts {
        match part.evaluate(values) {
            Some(is_match) if is_match == stop_at => return Some(stop_at),
            Some(_) => {},
            None => result = None,
        }
    }
    result
}
