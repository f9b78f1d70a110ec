//! Topic mapping for MQTT bridges.

use crate::topic::{Filter, Limits, check_name};

/// Maps topics of the source broker to topics of the destination broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping {
    /// Selects topics on the source broker.
    pub filter: Filter,
    /// Prefix to remove. The filter starts with it.
    pub strip: String,
    /// Prefix to add.
    pub prefix: String,
}

impl Mapping {
    /// Applies the first matching mapping. Returns `None` if none matches or the result is not a
    /// valid topic.
    ///
    /// The result may start with `$` only if the mapping contains that `$` literally, so that a
    /// wildcard match cannot become a shadow request.
    pub fn apply(mappings: &[Self], topic: &str) -> Option<String> {
        let mapping = mappings
            .iter()
            .find(|mapping| mapping.filter.matches(topic))?;
        let mapped = mapping.rename(topic)?;
        let is_explicit = || {
            let pattern = mapping.rename(mapping.filter.pattern());
            pattern.is_some_and(|pattern| pattern.starts_with('$'))
        };
        let is_allowed = !mapped.starts_with('$') || is_explicit();
        (is_allowed && check_name(&mapped, &Limits::default()).is_ok()).then_some(mapped)
    }

    /// Whether a topic of the source broker maps to this topic.
    pub fn produces(&self, topic: &str) -> bool {
        topic
            .strip_prefix(&self.prefix)
            .is_some_and(|rest| self.filter.matches(&format!("{}{rest}", self.strip)))
    }

    pub(super) fn rename(&self, topic: &str) -> Option<String> {
        let rest = topic.strip_prefix(&self.strip)?;
        Some(format!("{}{rest}", self.prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapped(filter: &str, strip: &str, prefix: &str, topic: &str) -> Option<String> {
        let mapping = Mapping {
            filter: Filter::parse(filter, &Limits::default()).unwrap(),
            strip: strip.to_owned(),
            prefix: prefix.to_owned(),
        };
        Mapping::apply(&[mapping], topic)
    }

    #[test]
    fn the_prefix_is_replaced() {
        let renamed = |topic| mapped("a/#", "a/", "site/", topic);
        assert_eq!(renamed("a/b/c").as_deref(), Some("site/b/c"));
        assert_eq!(renamed("b/c"), None);
        assert_eq!(renamed("a"), None);
        assert_eq!(mapped("a/#", "a/", "", "a/"), None);
    }

    #[test]
    fn a_wildcard_cannot_produce_a_reserved_topic() {
        let update = "$aws/things/d/shadow/update";
        let from = format!("hub/{update}");
        assert_eq!(mapped("hub/#", "hub/", "", &from), None);
        let spelt = mapped("hub/$aws/things/#", "hub/", "", &from);
        assert_eq!(spelt.as_deref(), Some(update));
    }

    #[test]
    fn a_mapping_produces_only_the_renamed_topics_of_its_filter() {
        let mapping = Mapping {
            filter: Filter::parse("a/tele/#", &Limits::default()).unwrap(),
            strip: "a/".to_owned(),
            prefix: "b/".to_owned(),
        };
        assert!(mapping.produces("b/tele/p"));
        assert!(!mapping.produces("a/tele/p") && !mapping.produces("b/stat/p"));
    }
}
