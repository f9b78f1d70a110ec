//! Detects topics that the profile's own policy denies. Only topics that can never match are
//! rejected.

use super::words;
use crate::{
    profiles::pattern::TopicPattern,
    resource::{InvalidField, Spec},
};

pub(crate) fn check_commands(
    profile: &Spec<'_>,
    subscribe_topics: &[TopicPattern],
) -> Result<(), InvalidField> {
    let Some(commands) = profile.object("commands")? else {
        return Ok(());
    };

    for (name, _) in commands.fields().iter() {
        let command = commands.required(name, Spec::object)?;
        if is_denied(command.required("topic", Spec::text)?, subscribe_topics) {
            let detail = "is outside `policy.subscribe`: no device would receive it";
            return Err(command.error("topic", detail));
        }
    }
    Ok(())
}

/// A topic without `{device}` may belong to a bridge, which has its own permissions.
pub(crate) fn check_messages(
    profile: &Spec<'_>,
    publish_topics: &[TopicPattern],
) -> Result<(), InvalidField> {
    for rule in profile.objects("messages", super::messages::RULES_MAX)? {
        let topics = words(&rule, "topics")?;
        if topics
            .iter()
            .all(|topic| topic.contains("{device}") && is_denied(topic, publish_topics))
        {
            let detail = "are all outside `policy.publish`: no device could publish to them";
            return Err(rule.error("topics", detail));
        }
    }
    Ok(())
}

/// An empty list defers to the certificates' policies.
fn is_denied(topic: &str, allowed: &[TopicPattern]) -> bool {
    !allowed.is_empty()
        && !allowed
            .iter()
            .any(|pattern| may_overlap(topic, &pattern.text))
}

/// Returns whether some topic could match both patterns.
fn may_overlap(topic: &str, filter: &str) -> bool {
    let mut levels = topic.split('/');
    let mut allowed_levels = filter.split('/');
    loop {
        match (levels.next(), allowed_levels.next()) {
            (None, None) | (Some("#"), _) | (_, Some("#")) => return true,
            (Some(level), Some(allowed_level))
                if level == allowed_level
                    || level_may_match(level, allowed_level)
                    || level_may_match(allowed_level, level) => {},
            _ => return false,
        }
    }
}

/// Returns whether `level` has a wildcard or placeholder and `other` starts with the text before
/// it.
fn level_may_match(level: &str, other: &str) -> bool {
    let parts = level.split_once(['+', '{']);
    parts.is_some_and(|(prefix, _)| other.starts_with(prefix))
}
