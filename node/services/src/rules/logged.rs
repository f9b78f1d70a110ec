//! Runs the rules on messages from the change log, in the order of the log.

use std::{borrow::Cow, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use tokio::{task::consume_budget, time::timeout};
use tokio_util::task::AbortOnDropHandle;
use umbel_actors::changes::Confirmation;
use umbel_core::{
    changes::RecordId,
    ids::{ClientId, Name},
    message::Message,
    rules::Rule,
    streams::{Author, Publisher},
    time::Timestamp,
};

use super::{
    ActiveRule, RuleEngine,
    action::{REPUBLISH, failure},
    run::{Run, settle_all},
    status::RuleLoss,
};

/// The memory of this node's unfinished runs. At this limit, further messages wait in the log.
pub(super) const UNFINISHED_BYTES_MAX: u32 = 32 << 20;
/// The memory of a run, without its payload.
const RUN_BYTES: usize = 4096;
/// After this many unfinished runs, a batch waits briefly, so that it does not flood its targets.
const BURST: usize = 64;
const BURST_TIMEOUT: Duration = Duration::from_millis(50);

fn writes_only_to_sinks(rule: &Rule) -> bool {
    rule.actions.iter().all(|action| action.sink.is_some())
}

impl RuleEngine {
    pub(crate) fn matching(&self, topic: &str) -> Vec<Name> {
        let rules = self.rules.load().matching(topic);
        rules
            .iter()
            .map(|active_rule| active_rule.name.clone())
            .collect()
    }

    fn active_rule(&self, name: &Name) -> Option<Arc<ActiveRule>> {
        self.rules.load().by_name.get(name.as_str()).cloned()
    }

    /// Starts the runs in order. A run that retries an action delays no other message.
    pub(crate) async fn apply_logged(
        &self,
        messages: Vec<(RecordId, Message)>,
        is_selected: fn(&Rule) -> bool,
    ) -> Confirmation {
        let mut unfinished_runs = Vec::new();
        for (id, message) in messages {
            consume_budget().await;
            let bytes = u32::try_from(RUN_BYTES + message.payload.len()).unwrap_or(u32::MAX);
            let permit = Arc::clone(&self.logged_byte_permits)
                .acquire_many_owned(bytes.min(UNFINISHED_BYTES_MAX))
                .await;
            let Some(broker) = self.broker.upgrade() else {
                return Box::new(|| false);
            };

            let mut rules = self.rules.load().matching(&message.topic);
            rules.retain(|active_rule| is_selected(&active_rule.rule));
            let publisher = Publisher::of(&message, Author::Unverified);
            let pending_actions = Run::new(Cow::Borrowed(&message), publisher, rules)
                .with_record(id)
                .start(self);
            let mut run = Box::pin(async move {
                let _permit = permit;
                // The run has counted its failures.
                let _outcome = broker
                    .settle_with_retries(settle_all(pending_actions), &message, Author::Unverified)
                    .await;
            });

            if run.as_mut().now_or_never().is_none() {
                let mut task = AbortOnDropHandle::new(tokio::spawn(run));
                if unfinished_runs.len() % BURST == BURST - 1 {
                    let _elapsed = timeout(BURST_TIMEOUT, &mut task).await;
                }
                unfinished_runs.push(task);
            }
        }

        Box::new(move || unfinished_runs.iter().all(AbortOnDropHandle::is_finished))
    }

    /// Replaces the results in a spool that may be lost. Skips a rule that also republishes, because
    /// it would repeat all its republishes since the start of the sink's outage.
    pub(crate) async fn repeat_logged(&self, messages: Vec<(RecordId, Message)>) -> Confirmation {
        self.apply_logged(messages, writes_only_to_sinks).await
    }

    /// Returns the sinks to which [`Self::repeat_logged`] can write.
    pub(crate) fn sinks_to_confirm(&self) -> Vec<Name> {
        let rules = self.rules.load();
        let mut sinks = Vec::new();
        for rule in rules.by_name.values().map(|active_rule| &active_rule.rule) {
            let reads_changes = rule
                .filter
                .as_ref()
                .is_some_and(|filter| filter.as_str().starts_with("$aws/"));
            if reads_changes && writes_only_to_sinks(rule) {
                sinks.extend(rule.actions.iter().filter_map(|action| action.sink.clone()));
            }
        }
        sinks
    }

    pub(crate) fn record_rejection(
        &self,
        rule: &str,
        device: &ClientId,
        error: &str,
        now: Timestamp,
    ) {
        if let Some(active_rule) = self.rules.load().by_name.get(rule) {
            let error = format!("the shadow of `{device}` rejected the request: {error}");
            active_rule
                .meter
                .record_failure(&failure(REPUBLISH, "", error), now);
        }
    }

    /// The rule is unknown if the record was unreadable.
    pub(crate) fn record_log_loss(&self, name: Option<&Name>, lost_count: u64, now: Timestamp) {
        *self.last_loss.lock() = Some(RuleLoss {
            at: now,
            rule: name.cloned(),
        });
        let error = format!(
            "{lost_count} messages left the change log before the rule read them: make the rule cheaper, or raise `changes.max_size`"
        );
        if let Some(active_rule) = name.and_then(|name| self.active_rule(name)) {
            active_rule
                .meter
                .record_failures(lost_count, &failure("ChangeLog", "", error), now);
        }
    }
}
