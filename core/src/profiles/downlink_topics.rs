//! The custom topics on which single devices receive messages, according to profiles and policies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Profile,
    pattern::{MULTI_LEVEL_DEVICE, TopicPattern},
};
use crate::{
    ids::{DeviceId, Name},
    policy::{DEVICE_ROOTS, Policy},
    resource::{Catalog, Kind},
};

#[derive(Default)]
pub struct DownlinkTopics {
    catalog: Catalog,
    by_policy: BTreeMap<Name, Vec<String>>,
    policy_patterns: Vec<TopicPattern>,
    profile_patterns: Vec<(TopicPattern, Arc<Profile>)>,
}

impl DownlinkTopics {
    /// Returns the topics of a later catalog, or `None` if no policy or profile has changed.
    pub fn updated(&self, catalog: &Catalog) -> Option<Self> {
        let changed_policies = catalog.changed_since(&self.catalog, Kind::Policy);
        let has_same_profiles = catalog
            .changed_since(&self.catalog, Kind::Profile)
            .is_empty();
        if changed_policies.is_empty() && has_same_profiles {
            return None;
        }

        let mut by_policy = self.by_policy.clone();
        for name in changed_policies {
            let policy = catalog
                .get(Kind::Policy, &name)
                .and_then(|stored| Policy::parse(&Kind::Policy.redact(&stored.spec)).ok());
            by_policy.insert(
                name,
                policy.as_ref().map_or_default(Policy::downlink_topics),
            );
        }
        by_policy.retain(|_, topics| !topics.is_empty());

        Some(Self {
            catalog: catalog.clone(),
            policy_patterns: custom_topic_patterns(by_policy.values().flatten().cloned().collect()),
            profile_patterns: if has_same_profiles {
                self.profile_patterns.clone()
            } else {
                profile_patterns(catalog)
            },
            by_policy,
        })
    }

    /// Lists the devices that a topic addresses, each with the index of its level.
    pub(crate) fn devices_of(&self, topic: &str) -> impl Iterator<Item = (usize, DeviceId)> {
        let policy_matches = self.policy_patterns.iter().filter_map(move |pattern| {
            let (level, name) = capture(pattern, topic)?;
            Some((level, DeviceId::parse(name).ok()?))
        });

        policy_matches.chain(
            self.profile_patterns
                .iter()
                .filter_map(move |(pattern, profile)| {
                    let (level, name) = capture(pattern, topic)?;
                    let device = profile.device_id(name).ok()?;
                    let levels = level..level + name.split('/').count();
                    Some(levels.map(move |level| (level, device.clone())))
                })
                .flatten(),
        )
    }
}

fn capture<'a>(pattern: &'a TopicPattern, topic: &'a str) -> Option<(usize, &'a str)> {
    let (_, name) = pattern.captures(topic)?.pop()?;
    Some((
        pattern
            .levels()
            .position(|(_, affixes)| affixes.is_some())?,
        name,
    ))
}

fn profile_patterns(catalog: &Catalog) -> Vec<(TopicPattern, Arc<Profile>)> {
    let mut entries = Vec::new();
    for profile in catalog.profiles().iter() {
        let subscribe_topics = profile
            .subscribe_topics
            .iter()
            .map(|pattern| pattern.text.clone());
        let command_topics = profile.commands.values().map(|command| {
            let pattern = command.topic.device_pattern();
            let levels = pattern.split('/').map(|level| match level {
                "{device}" if profile.naming_rule.escapes => MULTI_LEVEL_DEVICE,
                _ => level,
            });
            levels.collect::<Vec<_>>().join("/")
        });

        let own_patterns = custom_topic_patterns(subscribe_topics.chain(command_topics).collect());
        entries.extend(
            own_patterns
                .into_iter()
                .map(|pattern| (pattern, Arc::clone(profile))),
        );
    }
    entries
}

/// Converts topics with `{device}`. Any level with `*`, `?` or a policy variable becomes a wildcard.
fn custom_topic_patterns(topics: BTreeSet<String>) -> Vec<TopicPattern> {
    let is_custom = |topic: &String| !DEVICE_ROOTS.iter().any(|root| topic.starts_with(root));
    let to_pattern = |topic: String| {
        let levels = topic
            .split('/')
            .map(|level| match level.trim_end_matches('*') {
                stem if stem.ends_with("{device}") && !stem.contains(['*', '?', '$']) => stem,
                _ if level.contains(['*', '?']) || level.contains("${") => "+",
                _ => level,
            });
        let tail = topic.ends_with('*').then_some("#");
        TopicPattern::parse(&levels.chain(tail).collect::<Vec<_>>().join("/")).ok()
    };

    topics
        .into_iter()
        .filter(is_custom)
        .filter_map(to_pattern)
        .collect()
}
