//! Topics that the profile's own policy shuts. Only what cannot match at all is refused.

use super::words;
use crate::{
    profiles::pattern::TopicPattern,
    resource::{Fault, Spec},
};

pub(crate) fn of_commands(profile: &Spec<'_>, subscribe: &[TopicPattern]) -> Result<(), Fault> {
    let Some(all) = profile.object("commands")? else {
        return Ok(());
    };
    for (name, _) in all.members().iter() {
        let command = all.needed(name, Spec::object)?;
        if is_shut(command.needed("topic", Spec::text)?, subscribe) {
            let detail = "is outside `policy.subscribe`: no device would receive it";
            return Err(command.fault("topic", detail));
        }
    }
    Ok(())
}

/// A topic without `{device}` may be that of a bridge, which has rights of its own.
pub(crate) fn of_messages(profile: &Spec<'_>, publish: &[TopicPattern]) -> Result<(), Fault> {
    for rule in profile.objects("messages", super::messages::RULES_MAX)? {
        let topics = words(&rule, "topics")?;
        if topics
            .iter()
            .all(|topic| topic.contains("{device}") && is_shut(topic, publish))
        {
            let detail = "are all outside `policy.publish`: no device could publish to them";
            return Err(rule.fault("topics", detail));
        }
    }
    Ok(())
}

/// An empty list leaves it to the policies of certificates.
fn is_shut(topic: &str, open: &[TopicPattern]) -> bool {
    !open.is_empty() && !open.iter().any(|one| may_meet(topic, &one.text))
}

/// Whether some topic may fit both.
fn may_meet(topic: &str, filter: &str) -> bool {
    let (mut levels, mut allowed) = (topic.split('/'), filter.split('/'));
    loop {
        match (levels.next(), allowed.next()) {
            (None, None) | (Some("#"), _) | (_, Some("#")) => return true,
            (Some(one), Some(other))
                if one == other || may_be(one, other) || may_be(other, one) => {},
            _ => return false,
        }
    }
}

/// Whether a level has a wildcard or a placeholder, and the other one begins with what stands before that.
fn may_be(level: &str, other: &str) -> bool {
    let parts = level.split_once(['+', '{']);
    parts.is_some_and(|(before, _)| other.starts_with(before))
}
