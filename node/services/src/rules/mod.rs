//! Runs the catalog's rules on the node where a message enters the cluster.

mod run;
mod status;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Weak},
};

use arc_swap::ArcSwap;
use tokio::sync::watch;
use umbel_actors::tasks::{Next, Task, TaskHandle};
use umbel_core::{
    catalog::{Kind, Resources},
    ids::{ClientId, Name},
    message::Message,
    rules::{Environment, Rule},
    streams::parse_basic_ingest,
    topic::{Match, Trie},
};
use umbel_mqtt::broker::{
    Broker,
    extensions::{RuleEffects, Rules},
};
use umbel_sinks::Sinks;

pub(crate) use self::status::GetRuleStatuses;
pub use self::status::{RuleStatus, statuses};
use self::{run::Run, status::Meter};
use crate::{Services, access::RateLimiter, json::spec_fields};

/// The publisher of republished messages.
const PUBLISHER: &str = "$rule";
/// Requests per minute and topic that rules can make in reaction to the cluster's own messages. A shadow's responses do not show
/// which rule caused them, so only this limit ends a loop through a shadow.
const REACTIONS_PER_MINUTE: u32 = 100;

struct ActiveRule {
    name: Name,
    revision: u64,
    rule: Rule,
    meter: Arc<Meter>,
}

struct RuleSet {
    source: Resources,
    by_name: BTreeMap<String, Arc<ActiveRule>>,
    by_topic: Trie<u64, Arc<ActiveRule>>,
}

pub struct RuleEngine {
    this: Weak<Self>,
    rules: ArcSwap<RuleSet>,
    broker: Weak<Broker>,
    /// Weak, because the broker holds this engine and the sinks hold the broker.
    sinks: Weak<Sinks>,
    publisher: ClientId,
    reactions: RateLimiter,
}

impl RuleSet {
    fn empty(source: Resources) -> Self {
        Self {
            source,
            by_name: BTreeMap::new(),
            by_topic: Trie::new(),
        }
    }

    fn matching(&self, topic: &str) -> Vec<&Arc<ActiveRule>> {
        if self.by_name.is_empty() {
            return Vec::new();
        }
        if let Some((name, rest)) = parse_basic_ingest(topic) {
            let accepts = |rule: &Rule| {
                !rule.is_disabled
                    && (rest.is_empty()
                        || rule
                            .filter
                            .as_ref()
                            .is_none_or(|filter| filter.matches(rest)))
            };
            return self
                .by_name
                .get(name)
                .filter(|active| accepts(&active.rule))
                .into_iter()
                .collect();
        }
        let mut found = Vec::new();
        self.by_topic.for_each_match(topic, |entry| {
            if let Match::Direct(_, active) = entry {
                found.push(active);
            }
        });
        found
    }
}

impl RuleEngine {
    pub fn new(broker: &Arc<Broker>, sinks: &Arc<Sinks>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            rules: ArcSwap::from_pointee(RuleSet::empty(Resources::default())),
            broker: Arc::downgrade(broker),
            sinks: Arc::downgrade(sinks),
            publisher: ClientId::parse(PUBLISHER).expect("a valid client ID"),
            reactions: RateLimiter::new(REACTIONS_PER_MINUTE),
        })
    }

    fn adopt(&self, source: &Resources) {
        let before = self.rules.load_full();
        if source.changed_since(&before.source).is_empty() {
            return;
        }
        let mut next = RuleSet::empty(source.clone());
        for (key, (name, resource)) in (0..).zip(source.after(None)) {
            let known = before.by_name.get(name.as_str());
            let active = known.filter(|known| known.revision == resource.revision).cloned().or_else(|| {
                let rule = Rule::from_spec(&spec_fields(resource)).inspect_err(|error| tracing::error!(rule = %name, error = error.detail, "cannot read a rule"));
                let meter = known.map_or_else(|| Arc::new(Meter::new(name)), |known| Arc::clone(&known.meter));
                Some(Arc::new(ActiveRule { name: name.clone(), revision: resource.revision, rule: rule.ok()?, meter }))
            });
            let Some(active) = active else {
                continue;
            };
            if let Some(filter) = active
                .rule
                .filter
                .as_ref()
                .filter(|_| !active.rule.is_disabled)
            {
                next.by_topic.insert(filter, key, Arc::clone(&active));
            }
            next.by_name.insert(name.to_string(), active);
        }
        self.rules.store(Arc::new(next));
    }
}

impl Environment for RuleEngine {
    fn random(&self) -> u128 {
        rand::random()
    }

    fn connection(&self, message: &Message) -> Option<(String, IpAddr)> {
        self.broker.upgrade()?.publisher_of(message)
    }
}

impl Rules for RuleEngine {
    fn apply(&self, message: &Message) -> Option<RuleEffects> {
        // The run that republished this message has applied the rules to it.
        if message.publisher.as_ref() == Some(&self.publisher) {
            return None;
        }
        Some(RuleEffects {
            pending: Run::start(self, message)?,
            is_consumed: parse_basic_ingest(&message.topic).is_some(),
        })
    }
}

/// Applies the current rules before returning, then each change until the handle is dropped.
pub fn follow(services: &Services, adopted: watch::Sender<u64>) -> TaskHandle {
    status::describe();
    let (catalog, engine) = (
        Arc::clone(&services.catalog),
        Arc::clone(&services.cluster.0.rules),
    );
    let task = Task::new("rule_reload").on(catalog.store.watch());
    let adopt = move || {
        let revision = catalog.revision();
        engine.adopt(&catalog.read(|catalog| catalog.snapshot(Kind::Rule)));
        adopted.send_replace(revision);
        Next::Scheduled
    };
    adopt();
    task.spawn_fn(adopt)
}
