//! Detects topics that the profile's own policy denies. Only topics that can never match are
//! rejected.

use super::words;
use crate::{
    profiles::pattern::TopicPattern,
    resource::{InvalidField, Spec},
};

pub(crate) fn check_commands(
    profile: &Spec<'_>,
    subscribe: &[TopicPattern],
) -> Result<(), InvalidField> {
    let Some(all) = profile.object("commands")? else {
        return Ok(());
    };
    for (name, _) in all.fields().iter() {
        let command = all.required(name, Spec::object)?;
        if is_denied(command.required("topic", Spec::text)?, subscribe) {
            let detail = "is outside `policy.subscribe`: no device would receive it";
            return Err(command.error("topic", detail));
        }
    }
    Ok(())
}

/// A topic without `{device}` may belong to a bridge, which has its own permissions.
pub(crate) fn check_messages(
    profile: &Spec<'_>,
    publish: &[TopicPattern],
) -> Result<(), InvalidField> {
    for rule in profile.objects("messages", super::messages::RULES_MAX)? {
        let topics = words(&rule, "topics")?;
        if topics
            .iter()
            .all(|topic| topic.contains("{device}") && is_denied(topic, publish))
        {
            let detail = "are all outside `policy.publish`: no device could publish to them";
            return Err(rule.error("topics", detail));
        }
    }
    Ok(())
}

/// An empty list defers to the certificates' policies.
fn is_denied(topic: &str, open: &[TopicPattern]) -> bool {
    !open.is_empty() && !open.iter().any(|one| may_overlap(topic, &one.text))
}

/// Returns whether some topic could match both patterns.
fn may_overlap(topic: &str, filter: &str) -> bool {
    let (mut levels, mut allowed) = (topic.split('/'), filter.split('/'));
    loop {
        match (levels.next(), allowed.next()) {
            (None, None) | (Some("#"), _) | (_, Some("#")) => return true,
            (Some(one), Some(other))
                if one == other || level_may_match(one, other) || level_may_match(other, one) => {},
            _ => return false,
        }
    }
}

/// Returns whether `level` has a wildcard or placeholder and `other` starts with the text before
/// it.
fn level_may_match(level: &str, other: &str) -> bool {
    let parts = level.split_once(['+', '{']);
    parts.is_some_and(|(before, _)| other.starts_with(before))
}
