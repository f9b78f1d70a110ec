//! The patterns of one action.

use std::sync::Arc;

use super::{AllowValues, DEVICE_CLIENT_ID, DenyValues, RuleSet, Slot, Value};
use crate::policy::{
    action::{Action, Kind},
    document::Statement,
    extent::DEVICE_ROOTS,
    pattern::{Pattern, Patterns, Values, residuals_after, tokens},
    variables::CLIENT_ID,
};

#[derive(Debug, Default)]
pub(super) struct Rules {
    pub(super) deny: Patterns,
    pub(super) allow: Patterns,
    pub(super) inverted: Vec<Inverted>,
}

/// A statement with `NotResource`.
#[derive(Debug)]
pub(super) struct Inverted {
    pub(super) allow: bool,
    /// Matches every name while the statement's condition holds.
    pub(super) included: Patterns,
    /// These have the opposite effect, so their variables follow the rules of that effect.
    pub(super) excluded: Patterns,
}

impl Rules {
    /// `shared_filter` is the whole text of a shared subscription to `name`.
    #[inline]
    pub(super) fn allows(
        &self,
        values: &[Value],
        kind: Kind,
        name: &str,
        shared_filter: Option<&str>,
    ) -> bool {
        let matches_for_allow = |patterns: &Patterns| {
            matches(patterns, name, shared_filter, &AllowValues { values, kind })
        };
        let matches_for_deny =
            |patterns: &Patterns| matches(patterns, name, shared_filter, &DenyValues { values });

        let is_denied = matches_for_deny(&self.deny)
            || self.inverted.iter().any(|rule| {
                !rule.allow
                    && matches_for_deny(&rule.included)
                    && !matches_for_allow(&rule.excluded)
            });
        !is_denied
            && (matches_for_allow(&self.allow)
                || self.inverted.iter().any(|rule| {
                    rule.allow
                        && matches_for_allow(&rule.included)
                        && !matches_for_deny(&rule.excluded)
                }))
    }
}

#[inline]
fn matches(
    patterns: &Patterns,
    name: &str,
    shared_filter: Option<&str>,
    values: &impl Values,
) -> bool {
    patterns.match_any(name, values)
        || shared_filter.is_some_and(|text| patterns.match_shared(text, values))
}

impl RuleSet {
    pub(super) fn rules_for(&mut self, action: Action, statements: &[Statement]) -> Rules {
        let mut rules = Rules::default();
        for statement in statements
            .iter()
            .filter(|statement| statement.actions.contains(&action))
        {
            let guard = statement.condition.clone().map(|condition| {
                self.slot_index(Slot::Condition(condition, action == Action::Connect))
            });
            let included = self.patterns(&statement.resources, action.kind(), statement.allow);
            let included = included
                .into_iter()
                .map(|pattern| pattern.with_guard(guard));
            let excluded = self.patterns(&statement.excluded, action.kind(), !statement.allow);

            if !excluded.is_empty() {
                rules.inverted.push(Inverted {
                    allow: statement.allow,
                    included: included.collect(),
                    excluded: excluded.into_iter().collect(),
                });
                continue;
            }
            for pattern in included {
                if statement.allow {
                    rules.allow.push(pattern);
                } else {
                    rules.deny.push_unshared(pattern);
                }
            }
        }
        rules
    }

    /// `is_allow` is set if a match gives the client more access.
    fn patterns(&mut self, resources: &[Box<str>], kind: Kind, is_allow: bool) -> Vec<Pattern> {
        let mut patterns = Vec::new();
        for resource in resources {
            let mut resource = resource.to_string();
            if is_allow && resource.contains(CLIENT_ID) {
                for root in DEVICE_ROOTS {
                    resource = resource.replace(
                        &format!("{root}${{{CLIENT_ID}}}"),
                        &format!("{root}${{{DEVICE_CLIENT_ID}}}"),
                    );
                }
            }

            // Cannot fail, because parsing validated the document.
            let tokens = tokens(&resource).unwrap_or_default();
            for rest in residuals_after(&tokens, kind.prefix()) {
                patterns.push(Pattern::new(rest, |name| {
                    self.slot_index(Slot::Variable(Arc::clone(name)))
                }));
            }
        }
        patterns
    }
}
