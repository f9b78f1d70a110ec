//! Translates an EMQX access control list into a policy that allows no more.

use serde_json::Value;

use crate::policy::{Action, LEVEL, NOT_RESERVED, Policy};

const RULES_MAX: usize = 200;
const FIELDS: [&str; 3] = ["permission", "action", "topic"];

pub(super) fn policy(list: &Value, user: &str) -> Result<Policy, String> {
    let rules = list.as_array().filter(|rules| rules.len() <= RULES_MAX);
    let mut patterns = vec![(true, Action::Connect, "*".to_owned())];
    for rule in rules
        .ok_or_else(|| format!("`acl` must be a list of at most {RULES_MAX} rules"))?
        .iter()
        .rev()
    {
        let (is_allowed, actions, topic) = read_rule(rule)?;
        for &action in actions {
            // In EMQX the first match wins, so a `deny` matters only before an `allow`.
            if !is_allowed && !patterns.iter().any(|(_, later, _)| *later == action) {
                continue;
            }
            let translated = match topic.strip_prefix("eq ") {
                Some(filter) if is_allowed && action == Action::Receive => translate(filter, user)?,
                Some(literal) => vec![escape(literal)],
                None => translate(topic, user)?,
            };
            patterns.extend(
                translated
                    .into_iter()
                    .map(|pattern| (is_allowed, action, pattern)),
            );
        }
    }
    Ok(Policy::from_patterns(patterns.into_iter()))
}

fn read_rule(rule: &Value) -> Result<(bool, &[Action], &str), String> {
    if let Some((field, _)) = rule
        .as_object()
        .into_iter()
        .flatten()
        .find(|(field, _)| !FIELDS.contains(&field.as_str()))
    {
        return Err(format!("`acl`: the field `{field}` is not supported"));
    }
    let [
        Some(permission @ ("allow" | "deny")),
        Some(action),
        Some(topic),
    ] = FIELDS.map(|field| rule[field].as_str())
    else {
        return Err(
            "`acl`: each rule needs a `permission` of allow or deny, an `action` and a `topic`"
                .to_owned(),
        );
    };
    let actions: &[Action] = match action {
        "publish" => &[Action::Publish, Action::RetainPublish],
        "subscribe" => &[Action::Subscribe, Action::Receive],
        "all" => &[
            Action::Publish,
            Action::RetainPublish,
            Action::Subscribe,
            Action::Receive,
        ],
        _ => return Err("`acl`: `action` must be publish, subscribe or all".to_owned()),
    };
    let is_allowed = permission == "allow";
    Ok((is_allowed, actions, topic))
}

/// Returns the policy patterns of a topic filter with placeholders.
fn translate(filter: &str, user: &str) -> Result<Vec<String>, String> {
    if filter
        .replace("${clientid}", "")
        .replace("${username}", "")
        .contains("${")
    {
        return Err(format!(
            "`acl`: `{filter}` has a placeholder other than ${{clientid}} and ${{username}}"
        ));
    }
    if filter.contains("${username}") && user.contains(['/', '+', '#']) {
        return Err(
            "`acl`: the user name contains /, + or #, so it cannot be part of a topic".to_owned(),
        );
    }
    let levels = filter.split('/').map(|level| match level {
        "+" => format!("${{{LEVEL}}}"),
        "#" => "*".to_owned(),
        _ => {
            let parts = level
                .split("${clientid}")
                .map(|part| escape(&part.replace("${username}", user)));
            parts.collect::<Vec<_>>().join("${iot:ClientId}")
        },
    });
    let mut pattern = levels.collect::<Vec<_>>().join("/");
    if filter.starts_with(['+', '#']) || filter.starts_with("${") {
        pattern = format!("${{{NOT_RESERVED}}}{pattern}");
    }
    let parent = pattern.strip_suffix("/*").map(str::to_owned);
    Ok(parent.into_iter().chain([pattern]).collect())
}

fn escape(text: &str) -> String {
    text.replace('$', "${$}")
        .replace('*', "${*}")
        .replace('?', "${?}")
}
