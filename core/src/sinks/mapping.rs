//! How a bridge renames topics.

use crate::topic::{Filter, Limits, check_name};

/// Topics of one broker, and what they are called at the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping {
    /// Which topics, as their own broker calls them.
    pub filter: Filter,
    /// Taken off their beginning. The filter begins with it.
    pub strip: String,
    /// Put in its place.
    pub prefix: String,
}

impl Mapping {
    /// What the first mapping that matches makes of a topic; `None` if none does, or if that is no topic.
    ///
    /// A topic that begins with `$` comes out only where the mapping itself spells that: what a wildcard matched must not
    /// become a request to a shadow.
    pub fn apply(mappings: &[Self], topic: &str) -> Option<String> {
        let mapping = mappings.iter().find(|one| one.filter.matches(topic))?;
        let mapped = mapping.rename(topic)?;
        let is_spelt = || {
            let pattern = mapping.rename(mapping.filter.pattern());
            pattern.is_some_and(|pattern| pattern.starts_with('$'))
        };
        let is_allowed = !mapped.starts_with('$') || is_spelt();
        (is_allowed && check_name(&mapped, &Limits::default()).is_ok()).then_some(mapped)
    }

    fn rename(&self, topic: &str) -> Option<String> {
        let rest = topic.strip_prefix(&self.strip)?;
        Some(format!("{}{rest}", self.prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapped(filter: &str, (strip, prefix): (&str, &str), topic: &str) -> Option<String> {
        let mapping = Mapping {
            filter: Filter::parse(filter, &Limits::default()).unwrap(),
            strip: strip.to_owned(),
            prefix: prefix.to_owned(),
        };
        Mapping::apply(&[mapping], topic)
    }

    #[test]
    fn a_beginning_is_exchanged() {
        let renamed = |topic| mapped("a/#", ("a/", "site/"), topic);
        assert_eq!(renamed("a/b/c").as_deref(), Some("site/b/c"));
        assert_eq!(renamed("b/c"), None);
        assert_eq!(renamed("a"), None);
        assert_eq!(mapped("a/#", ("a/", ""), "a/"), None);
    }

    #[test]
    fn a_wildcard_makes_no_reserved_topic() {
        let update = "$aws/things/d/shadow/update";
        let from = format!("hub/{update}");
        assert_eq!(mapped("hub/#", ("hub/", ""), &from), None);
        let spelt = mapped("hub/$aws/things/#", ("hub/", ""), &from);
        assert_eq!(spelt.as_deref(), Some(update));
    }
}
