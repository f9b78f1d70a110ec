//! Runs a rule on messages from the change log. Each rule has its own position there.

use std::{borrow::Cow, sync::Arc};

use futures_util::future::join_all;
use umbel_core::{
    changes::RecordId,
    ids::Name,
    message::Message,
    streams::{Author, Publisher},
    time::Timestamp,
};

use super::{
    ActiveRule, RuleEngine,
    action::failure,
    run::{Run, settle_all},
};

/// Messages in flight for one rule and shard. Fewer than one target device accepts.
const CONCURRENCY: usize = 64;

impl RuleEngine {
    pub(crate) fn matching(&self, topic: &str) -> Vec<Name> {
        let rules = self.rules.load().matching(topic);
        rules.iter().map(|active| active.name.clone()).collect()
    }

    fn active(&self, name: &Name) -> Option<Arc<ActiveRule>> {
        self.rules.load().by_name.get(name.as_str()).cloned()
    }

    pub(crate) async fn apply_logged(&self, name: &Name, messages: &[(RecordId, Message)]) {
        let Some(broker) = self.broker.upgrade() else {
            return;
        };
        for batch in messages.chunks(CONCURRENCY) {
            let mut runs = Vec::with_capacity(batch.len());
            for (id, message) in batch {
                // The rule may have changed since the commit.
                let mut rules = self.rules.load().matching(&message.topic);
                rules.retain(|active| active.name == *name);

                let author = Author::Unverified;
                let run = Run::new(
                    Cow::Borrowed(message),
                    Publisher::of(message, author),
                    rules,
                );
                let attempt = settle_all(run.with_record(id.derive(name.as_str())).start(self));
                runs.push(broker.settle_with_retries(attempt, message, author));
                tokio::task::consume_budget().await;
            }
            // The runs have counted their failures.
            join_all(runs).await;
        }
    }

    /// Returns no sinks for a rule that also republishes. A failover during an outage of the sink
    /// would repeat all its republishes since the start of the outage.
    pub(crate) fn sinks_to_confirm(&self, name: &Name) -> Vec<Name> {
        let sinks = |active: Arc<ActiveRule>| {
            active
                .rule
                .actions
                .iter()
                .map(|action| action.sink.clone())
                .collect::<Option<_>>()
        };
        self.active(name).and_then(sinks).unwrap_or_default()
    }

    pub(crate) fn record_log_loss(&self, name: &Name, messages: u64, now: Timestamp) {
        let error = format!(
            "{messages} messages left the change log before the rule read them: make the rule cheaper, or raise `changes.max_size`"
        );
        if let Some(active) = self.active(name) {
            active
                .meter
                .record_failures(messages, &failure("ChangeLog", "", error), now);
        }
    }
}
