//! A query as it is evaluated.

use std::{collections::BTreeSet, sync::Arc};

use super::{Facts, field::Field, value::Test};

/// A part of a query. Cheap to clone.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Node {
    /// Every part must hold; always, if there are none.
    All(Arc<[Node]>),
    /// One part must hold.
    Any(Arc<[Node]>),
    /// The part must not hold.
    Not(Arc<Node>),
    /// A value of the field must pass.
    Term(Arc<(Field, Test)>),
}

impl Node {
    /// All of these. One alone is itself.
    pub(super) fn all(parts: Vec<Self>) -> Self {
        let inner = |part: &Self| match part {
            Self::All(inner) => Some(Arc::clone(inner)),
            Self::Any(_) | Self::Not(_) | Self::Term(_) => None,
        };
        one(parts, inner, Self::All)
    }

    /// Any of these. One alone is itself.
    pub(super) fn any(parts: Vec<Self>) -> Self {
        let inner = |part: &Self| match part {
            Self::Any(inner) => Some(Arc::clone(inner)),
            Self::All(_) | Self::Not(_) | Self::Term(_) => None,
        };
        one(parts, inner, Self::Any)
    }

    /// The opposite.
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
                && let (Field::Id, Test::Same(word)) = term.as_ref()
            {
                return Some(word.text());
            }
            None
        });
        ids.collect()
    }

    /// Whether any term passes a check.
    pub(super) fn has_term(&self, check: &dyn Fn(&Field, &Test) -> bool) -> bool {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().any(|part| part.has_term(check)),
            Self::Not(part) => part.has_term(check),
            Self::Term(term) => check(&term.0, &term.1),
        }
    }

    /// Whether it holds, if the record can say.
    pub(super) fn verdict(&self, facts: &dyn Facts) -> Option<bool> {
        match self {
            Self::All(parts) => first(parts, facts, false),
            Self::Any(parts) => first(parts, facts, true),
            Self::Not(part) => part.verdict(facts).map(|holds| !holds),
            Self::Term(term) => {
                let (field, test) = term.as_ref();
                facts.any(field, &mut |value| test.passes(value))
            },
        }
    }
}

/// Joins parts. Those that are joined in the same way already lend what they are made of.
fn one(
    mut parts: Vec<Node>,
    inner: impl Fn(&Node) -> Option<Arc<[Node]>>,
    join: fn(Arc<[Node]>) -> Node,
) -> Node {
    if parts.len() == 1
        && let Some(only) = parts.pop()
    {
        return only;
    }
    let mut flat = Vec::new();
    for part in parts {
        match inner(&part) {
            Some(inner) => flat.extend_from_slice(&inner),
            None => flat.push(part),
        }
    }
    join(flat.into())
}

/// `decisive` as soon as one part says so, its opposite if all parts do.
fn first(parts: &[Node], facts: &dyn Facts, decisive: bool) -> Option<bool> {
    let mut verdict = Some(!decisive);
    for part in parts {
        match part.verdict(facts) {
            Some(holds) if holds == decisive => return Some(decisive),
            Some(_) => {},
            None => verdict = None,
        }
    }
    verdict
}
