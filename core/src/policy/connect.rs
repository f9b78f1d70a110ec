//! Predicts whether a policy lets a certificate connect, without knowing its client ID.

use std::sync::Arc;

use super::{
    action::{Action, Kind},
    compiled::Policy,
    document::Statement,
    pattern::{NoValues, Pattern, Token, residuals_after, tokens},
    variables::{CLIENT_ID, Context, THING_NAME, Variable},
};
use crate::ids::{ClientId, DeviceId};

/// Replaces wildcards and unknown values in the client IDs that are tried.
const PLACEHOLDER: char = '_';

impl Policy {
    /// Tries the thing's name, and one client ID for each pattern. Values that are known only at a connect count in the
    /// client's favor.
    pub fn can_connect(&self, thing: Option<&DeviceId>) -> bool {
        let connect_statements = || {
            self.statements()
                .iter()
                .filter(|statement| statement.actions.contains(&Action::Connect))
        };
        let example_ids = connect_statements()
            .flat_map(|statement| statement.resources.iter().chain(&statement.excluded))
            .flat_map(|resource| client_patterns(resource))
            .filter_map(|pattern| example_client_id(&pattern, thing));

        let unset_variables: Vec<_> = self
            .variable_names()
            .iter()
            .filter(|name| {
                thing.is_none() && Variable::parse(name).is_some_and(Variable::is_in_record)
            })
            .map(|name| (Arc::clone(name), Vec::new()))
            .collect();

        example_ids
            .chain(thing.cloned().map(ClientId::from))
            .any(|client| {
                let context = Context {
                    thing: thing.cloned(),
                    resolved: unset_variables.clone(),
                    ..Context::new(client)
                };
                let has_effect = |allow: bool| {
                    connect_statements()
                        .any(|statement| statement.allow == allow && applies(statement, &context))
                };
                has_effect(true) && !has_effect(false)
            })
    }
}

fn client_patterns(resource: &str) -> Vec<Vec<Token>> {
    let tokens = tokens(resource).unwrap_or_default();
    residuals_after(&tokens, Kind::Client.prefix())
        .into_iter()
        .map(<[Token]>::to_vec)
        .collect()
}

fn example_client_id(pattern: &[Token], thing: Option<&DeviceId>) -> Option<ClientId> {
    let mut id = String::new();
    for token in pattern {
        match token {
            Token::Character(character) => id.push(*character),
            Token::Variable(name) if **name == *THING_NAME => id.push_str(thing?.as_str()),
            Token::Any | Token::One | Token::Variable(_) => id.push(PLACEHOLDER),
        }
    }
    ClientId::parse(&id).ok()
}

fn applies(statement: &Statement, context: &Context) -> bool {
    let is_condition_met = statement.condition.as_ref().is_none_or(|condition| {
        // The examples do not come from conditions, so another ID could give another result.
        if condition.variables().any(|name| **name == *CLIENT_ID) {
            return statement.allow;
        }
        condition.holds(context, true).unwrap_or(statement.allow)
    });

    let any_matches = |resources: &[Box<str>], is_allow: bool| {
        resources
            .iter()
            .flat_map(|resource| client_patterns(resource))
            .any(|pattern| matches(&pattern, context, is_allow))
    };
    is_condition_met
        && any_matches(&statement.resources, statement.allow)
        && !any_matches(&statement.excluded, !statement.allow)
}

/// `is_allow` is set if a match gives the client more access.
fn matches(pattern: &[Token], context: &Context, is_allow: bool) -> bool {
    let mut substituted = Vec::new();
    for token in pattern {
        let Some(name) = token.variable() else {
            substituted.push(token.clone());
            continue;
        };
        match (context.values(name).as_deref(), is_allow) {
            (Some([value, ..]), _) => substituted.extend(value.chars().map(Token::Character)),
            (None, true) | (Some([]), false) => substituted.push(Token::Any),
            (None, false) | (Some([]), true) => return false,
        }
    }

    Pattern::new(&substituted, |_| u16::MAX).matches(context.client.as_str(), &NoValues)
}
