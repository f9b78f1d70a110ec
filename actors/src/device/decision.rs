//! Runs the state machine under the shadow's contract, and adds the rows that remember the change.

use metrics::counter;
use umbel_core::{
    changes::{
        Author, AuthorKind, ChangeRecord,
        history::{Edit, History, changes_desired, reaches_desired},
    },
    contracts::{ShadowWrite, Verdict, Violation},
    device::{Change, DeviceRecord, Effect, Input, Kind, Mirror, RecordChange, Reply, Rules},
    shadow::{self, Request, Shadow, ShadowKind},
    time::Timestamp,
};
use umbel_storage::Write;

use super::{HistoryRange, cache::DeviceCache, decide::CommandContext};
use crate::{
    changes::{history, metrics::CONTRACT_VIOLATIONS},
    model::Refused,
};

pub(super) struct Decision {
    pub(super) change: Change,
    pub(super) records: Vec<ChangeRecord>,
    /// The write to the history of `desired`. Boxed, because the future of every connect holds it.
    pub(super) history: Option<Box<Write>>,
}

impl CommandContext<'_> {
    pub(super) fn decide_input(
        &self,
        input: Input,
        cache: &mut DeviceCache,
        now: Timestamp,
    ) -> Result<Decision, Refused> {
        let client = self.slot.id();
        let author = Author::of(&input, client, cache.record(), self.caller);
        let before = target_shadow(&input).map(|(_, current)| current.clone());
        let restored_from =
            shadow_request(&input).and_then(|request| request.origin.restored_version());

        // A shadow carries its own floor.
        let rules = match before {
            Some(_) => self.shard.common.config.rules.clone(),
            None => self.shard.rules()?,
        };
        let customer_request = shadow_request(&input)
            .filter(|_| author.kind == AuthorKind::Customer)
            .cloned();
        let (mut change, warning) =
            self.run_under_contract(input, cache.record(), rules, &author, now);
        if let Some((request, before)) = customer_request.zip(before.as_ref())
            && let Some(device) = client.as_device()
        {
            let contracts = self.shard.common.contracts.load();
            let is_declared = cache
                .record()
                .is_some_and(|record| contracts.get(record, &request.shadow).is_some());
            change.limit_to_customer(&device, &request, before, is_declared, now);
        }
        let records = self.change_records(cache.record(), &mut change, &author)?;

        let device = cache.record().filter(|record| record.kind == Kind::Device);
        let history_write = match (&before, &change.shadow) {
            (Some(before), Some((kind, after))) if changes_desired(before, after) => {
                let edit = Edit {
                    at: now,
                    author,
                    restored_from,
                    warning,
                };
                let history_write = self.record_edit(kind, before, after, edit, device)?;
                cache.settled_history = None;
                history_write
            },
            (Some(before), Some((kind, _))) if before.is_expired_tombstone(now) => {
                history::get(self.shard.rows(), client, kind)?
                    .map(|_| history::delete(client, kind))
            },
            (Some(before), Some((kind, after)))
                if cache.settled_history.as_ref() != Some(kind)
                    && reaches_desired(before, after) =>
            {
                self.record_progress(kind, after, cache, now)?
            },
            _ if device.is_some() && matches!(change.record, RecordChange::Remove) => {
                history::delete_all(self.shard.rows(), client)?
            },
            _ => None,
        };

        Ok(Decision {
            change,
            records,
            history: history_write.map(Box::new),
        })
    }

    /// Also returns the violation of a change that is accepted with a warning.
    fn run_under_contract(
        &self,
        input: Input,
        record: Option<&DeviceRecord>,
        mut rules: Rules,
        author: &Author,
        now: Timestamp,
    ) -> (Change, Option<Violation>) {
        let common = &self.shard.common;
        if let Some((kind, current)) = target_shadow(&input)
            && let Some(contract) =
                record.and_then(|record| common.contracts.load().get(record, kind))
            && let Some(device) = self.slot.id().as_device()
        {
            let before = current.clone();
            let request = shadow_request(&input).cloned();
            let write = ShadowWrite {
                device: &device,
                request: request.as_ref().filter(|_| !author.is_never_rejected()),
                before: &before,
                is_configuration: rules.configuration.is_config_shadow(kind),
                is_from_device: request
                    .as_ref()
                    .is_some_and(|request| author.reports_for(&device, request)),
                now,
            };

            rules.shadow_limits.omits_metadata = contract.omits_metadata;
            let mut change = self.run_state_machine(input, record, &rules, now);

            let (outcome, warning) = match contract.enforce(&write, &mut change) {
                Verdict::Accepted => return (change, None),
                Verdict::Warned(violation) => ("warned", Some(violation)),
                Verdict::Rejected => {
                    self.count_rule_failure(author, &change);
                    ("rejected", None)
                },
            };
            counter!(CONTRACT_VIOLATIONS, "outcome" => outcome).increment(1);
            return (change, warning);
        }

        (self.run_state_machine(input, record, &rules, now), None)
    }

    /// A rule does not read the response to its shadow request.
    fn count_rule_failure(&self, author: &Author, rejection: &Change) {
        for effect in &rejection.effects {
            if author.kind == AuthorKind::Rule
                && let Effect::Reply(Reply::Shadow(shadow::Reply::Rejected(rejection))) = effect
                && let Some(consumers) = self.shard.common.change_consumers.get()
            {
                consumers.record_rejection(&author.name, self.slot.id(), &rejection.error.message);
            }
        }
    }

    fn record_edit(
        &self,
        kind: &ShadowKind,
        before: &Shadow,
        after: &Shadow,
        edit: Edit,
        device: Option<&DeviceRecord>,
    ) -> Result<Option<Write>, Refused> {
        let client = self.slot.id();
        let entries_max = self.shard.common.config.changes.history_entries;
        let stored_history = history::get(self.shard.rows(), client, kind)?;
        let has_row = stored_history.is_some();

        // Versions start again after a tombstone has expired.
        let next_history = stored_history
            .filter(|stored_history| {
                stored_history.belongs_to(device) && !before.is_expired_tombstone(edit.at)
            })
            .or_else(|| History::start(before, after, device));
        let Some(mut next_history) = next_history.filter(|_| entries_max > 0) else {
            return Ok(has_row.then(|| history::delete(client, kind)));
        };

        next_history.record(before, after, edit, device);
        if self.shard.common.nodes.is_upgraded() {
            next_history.remember_reported(before, after);
        }
        next_history.trim(entries_max);
        history::put(client, kind, &next_history).map(Some)
    }

    pub(super) async fn delete_history(&self, range: HistoryRange) -> Result<(), Refused> {
        let client = self.slot.id();
        let cutoff = match range {
            HistoryRange::Shadow(kind) => {
                let write = history::delete(client, &kind);
                return self.persist(vec![write], true).await;
            },
            HistoryRange::Until(cutoff) => self.history_cutoff(cutoff),
        };

        self.rewrite_registration().await?;

        let mut after: Option<Vec<u8>> = None;
        loop {
            let writes = history::erase_page(self.shard.rows(), client, cutoff, after.as_deref())?;
            let Some(last) = writes.last() else {
                return self.shard.ensure_term_for(client, self.term);
            };
            after = Some(last.key.clone());
            self.persist(writes, true).await?;
        }
    }

    /// An entry has a node's wall time or the cluster time. Clock skew must not keep an erased one.
    fn history_cutoff(&self, cutoff: Timestamp) -> Timestamp {
        let clock = &self.shard.common.clock;
        let age_ms = clock.shared().millis().saturating_sub(cutoff.millis());
        if age_ms == 0 {
            return Timestamp::from_millis(u64::MAX);
        }
        let wall_ms = clock.wall().millis().saturating_sub(age_ms);
        cutoff.max(Timestamp::from_millis(wall_ms))
    }

    fn record_progress(
        &self,
        kind: &ShadowKind,
        shadow: &Shadow,
        cache: &mut DeviceCache,
        now: Timestamp,
    ) -> Result<Option<Write>, Refused> {
        let mut stored_history =
            history::get(self.shard.rows(), self.slot.id(), kind)?.unwrap_or_default();
        if !stored_history.has_pending() {
            cache.settled_history = Some(kind.clone());
        }
        let has_changed = stored_history.update_progress(shadow, now);
        has_changed
            .then(|| history::put(self.slot.id(), kind, &stored_history))
            .transpose()
    }
}

/// Returns the shadow that an input may change, with its current state.
fn target_shadow(input: &Input) -> Option<(&ShadowKind, &Shadow)> {
    if let Input::Shadow { current, request } = input {
        Some((&request.shadow, current))
    } else if let Input::ExpireShadow { kind, current } = input {
        Some((kind, current))
    } else if let Input::Mirror(mirror) = input
        && let Mirror::Shadow { kind, current, .. } = mirror.as_ref()
    {
        Some((kind, current))
    } else {
        None
    }
}

fn shadow_request(input: &Input) -> Option<&Request> {
    let Input::Shadow { request, .. } = input else {
        return None;
    };
    Some(request)
}
