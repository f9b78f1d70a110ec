//! The `iot:Receive` permissions of one client, in a form that another node can check.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Action, AllowValues, Compiled, DenyValues, Kind, RuleSet, Rules, rules::Inverted};
use crate::policy::pattern::{Pattern, Patterns};

/// Patterns without variables. Part of the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReceiveRules {
    deny: Vec<Pattern>,
    allow: Vec<Pattern>,
    inverted: Vec<InvertedPatterns>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct InvertedPatterns {
    allow: bool,
    included: Vec<Pattern>,
    excluded: Vec<Pattern>,
}

impl Compiled {
    pub fn receive_rules(&self) -> ReceiveRules {
        let empty = Rules::default();
        let rules = self
            .rules
            .actions
            .get(Action::Receive.index())
            .unwrap_or(&empty);
        let values = &*self.values;

        let substitute = |patterns: &Patterns, is_allow: bool| {
            if is_allow {
                patterns.substitute(&AllowValues {
                    values,
                    kind: Kind::Topic,
                })
            } else {
                patterns.substitute(&DenyValues { values })
            }
        };

        let inverted = rules.inverted.iter().map(|rule| InvertedPatterns {
            allow: rule.allow,
            included: substitute(&rule.included, rule.allow),
            excluded: substitute(&rule.excluded, !rule.allow),
        });
        ReceiveRules {
            deny: substitute(&rules.deny, false),
            allow: substitute(&rules.allow, true),
            inverted: inverted.collect(),
        }
    }
}

impl From<ReceiveRules> for Compiled {
    fn from(receive: ReceiveRules) -> Self {
        let mut actions = Action::ALL.map(|_| Rules::default());
        if let Some(rules) = actions.get_mut(Action::Receive.index()) {
            for pattern in receive.deny {
                rules.deny.push(pattern);
            }
            for pattern in receive.allow {
                rules.allow.push(pattern);
            }
            rules
                .inverted
                .extend(receive.inverted.into_iter().map(|rule| Inverted {
                    allow: rule.allow,
                    included: rule.included.into_iter().collect(),
                    excluded: rule.excluded.into_iter().collect(),
                }));
        }

        Self {
            rules: Arc::new(RuleSet {
                actions: actions.into(),
                ..RuleSet::default()
            }),
            values: Box::default(),
        }
    }
}
