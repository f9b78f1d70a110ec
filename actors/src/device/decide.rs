//! Command pipeline: load, decide, persist, update memory, publish. Always in that order.

use std::sync::Arc;

use tracing::debug;
use umbel_core::{
    changes::Author,
    device::{
        self, Change, DeviceRecord, Effect, Input, Link, PendingWill, RecordChange, Reply, Rules,
    },
    ids::{SessionEpoch, Term},
    message::Message,
    shadow::{self, Shadow, ShadowKind},
    time::Timestamp,
};
use umbel_storage::{crash, simulation::Bug, table::Write};

use super::{
    CommandResult, Expired, Responder, Work, adopt,
    cache::{CachedRecord, DeviceCache},
    publish::{PendingPublishes, register_will},
    stale_connection,
    sync::Received,
};
use crate::{
    bookkeeping::{
        deduplication::{self, Outcome},
        gateway_sweep::GatewaySweep,
        incarnations::Incarnation,
        timers::{self, Alarm},
        wills::Publication,
    },
    caller::RequestContext,
    changes::tail::Append,
    events::rows,
    model::Refused,
    records,
    rpc::{Call, RequestId},
    shard::{Shard, slot::Slot},
};

/// Executes one command. On error, nothing was applied or published.
pub(crate) async fn decide(
    shard: &Arc<Shard>,
    slot: &Arc<Slot>,
    work: Work,
    call: Option<Call>,
    responder: &Responder,
    context: &RequestContext,
    cache: &mut DeviceCache,
) -> CommandResult {
    if let Some(fail_point) = &shard.common.config.fail_point {
        fail_point(slot.id());
    }

    let command_context = CommandContext {
        shard,
        slot,
        responder,
        is_trusted: context.is_trusted,
        caller: context.author.as_ref(),
        registry_events: context.registry_event_mask,
        term: shard.term_for(slot.id())?,
        received: None,
        binding_row: None,
    };

    cache.enter_term(command_context.term);
    let outcome = command_context.execute(work, call, cache).await;
    if outcome.is_err() || !shard.is_recovered(command_context.term) {
        // After any error, drop the cache and reload the stored state next time. A recovery that fails
        // is repeated in the same term, and may then change the record.
        cache.clear();
    }
    outcome
}

/// Deduplication data of a command from another node.
pub(super) struct DedupInfo {
    pub(super) id: RequestId,
    /// The shadow operation and the shadow's current version.
    pub(super) shadow: Option<(shadow::Verb, u64)>,
    /// The payload of a shadow request whose response is published.
    pub(super) payload: Option<bytes::Bytes>,
}

impl DedupInfo {
    fn row(
        &self,
        effects: &[Effect],
        next_shadow: Option<&(ShadowKind, Shadow)>,
        now: Timestamp,
    ) -> Result<Option<Write>, Refused> {
        let (verb, current_version) = self.shadow.unzip();
        let current_version = current_version.unwrap_or_default();
        let next_shadow = next_shadow.map(|(_, next_shadow)| next_shadow);
        deduplication::outcome(effects, verb, current_version, next_shadow, now)
            .map(|outcome| deduplication::row(&self.id, outcome))
            .transpose()
    }
}

/// Context for executing one command.
pub(super) struct CommandContext<'a> {
    pub(super) shard: &'a Arc<Shard>,
    pub(super) slot: &'a Arc<Slot>,
    pub(super) responder: &'a Responder,
    /// The HTTP caller has raised quotas.
    pub(super) is_trusted: bool,
    /// The user or the component that sent the command. See [`Author::of`].
    pub(super) caller: Option<&'a Author>,
    /// See [`RequestContext::registry_event_mask`].
    pub(super) registry_events: u8,
    pub(super) term: Term,
    /// The item received over a site link, while it is being applied.
    pub(super) received: Option<&'a Received>,
    /// The binding to commit with the record, while a planned change is being applied.
    pub(super) binding_row: Option<&'a Write>,
}

impl CommandContext<'_> {
    /// Boxes the rare branches, because every connect allocates and copies this future.
    async fn execute(
        &self,
        work: Work,
        call: Option<Call>,
        cache: &mut DeviceCache,
    ) -> CommandResult {
        self.ensure_loaded(cache).await?;
        if let Some(call) = call
            && !Bug::NoDeduplication.is_planted()
            && let Some(outcome) = self.previous_outcome(&call)?
        {
            return Box::pin(self.replay_response(&call.id, outcome, work, cache)).await;
        }

        let mut dedup = call.map(|call| DedupInfo {
            id: call.id,
            shadow: None,
            payload: None,
        });
        let input = match work {
            Work::Input(input) => *input,
            Work::Alarm(Alarm::WillPublished(epoch)) => {
                return Box::pin(self.confirm_will(epoch, cache))
                    .await
                    .map(|()| None);
            },
            Work::Sync(command) => {
                return Box::pin(self.sync(*command, cache)).await.map(|()| None);
            },
            Work::Bind(request) => return Box::pin(self.bind(*request, cache)).await,
            Work::DeleteHistory(range) => {
                return Box::pin(self.delete_history(range)).await.map(|()| None);
            },
            Work::Alarm(Alarm::Silence) => {
                return Box::pin(self.handle_heartbeat_timeout(cache)).await;
            },
            Work::Alarm(alarm) => alarm.input(),
            Work::CheckConnection(sweep) => match self.unconfirmed_epoch(&sweep, cache) {
                Some(epoch) => Input::GatewayLost { epoch },
                None => return Ok(None),
            },
            Work::Review(gateway) => {
                let client = self.slot.id();
                let record = cache.record();
                match stale_connection::recheck_session(self.shard, client, record, gateway).await?
                {
                    Some(input) => input,
                    None => return Ok(None),
                }
            },
            Work::Expire(Expired::Device) => Input::Expire {
                has_shadows: self.shard.rows().has_shadows(self.slot.id())?,
            },
            Work::Expire(Expired::Shadow(kind)) => {
                let current = cache.load_shadow(self.shard, self.slot, &kind)?;
                Input::ExpireShadow { kind, current }
            },
            Work::Shadow(request) => {
                let current = cache.load_shadow(self.shard, self.slot, &request.shadow)?;
                if let Some(rejection) = self.check_shadow_quota(&request, &current, cache).await? {
                    return Ok(Some(rejection));
                }
                if let Some(dedup) = &mut dedup {
                    dedup.shadow = Some((request.verb, current.version()));
                    dedup.payload = request.origin.is_mqtt().then(|| request.payload.clone());
                }
                Input::Shadow { current, request }
            },
        };

        if matches!(input, Input::Connect(_)) {
            let client = self.slot.id();
            let record = cache.record();
            if let Some(stale_input) =
                stale_connection::before_connect(self.shard, client, record).await
            {
                Box::pin(self.apply(stale_input, None, cache)).await?;
                // Reload, because a failed will confirmation clears the cache.
                self.ensure_loaded(cache).await?;
            }

            // The gateway retries. Waiting here would delay the other connects of the batch.
            if cache
                .record()
                .is_some_and(|record| self.awaits_will_delivery(record))
            {
                return Err(Refused::TooManyInFlight);
            }
        }

        if self.refreshes_last_seen(&input, cache) {
            Box::pin(self.refresh_last_seen(cache)).await?;
        }

        let reply = self.apply(input, dedup.as_ref(), cache).await?;
        if let Some(dedup) = dedup {
            self.shard.dedup.set_published(&dedup.id);
        }
        Ok(reply)
    }

    /// Whether a connect must wait.
    fn awaits_will_delivery(&self, record: &DeviceRecord) -> bool {
        let common = &self.shard.common;
        let is_undelivered = |epoch| !common.wills.is_published(&(self.slot.id().clone(), epoch));
        let is_publishing = |will: &PendingWill| {
            common
                .wills
                .is_publishing(&(self.slot.id().clone(), will.epoch))
        };

        let is_recent = record
            .awaited_wills(common.clock.shared())
            .any(is_undelivered);
        // Without an outage, a late delivery is only slow, and its own timeout bounds the wait.
        let is_slow =
            || record.pending_wills.iter().any(is_publishing) && common.all_shards_have_owners();
        is_recent || is_slow()
    }

    /// Resolves any in-doubt write and loads the record if it is not cached.
    pub(super) async fn ensure_loaded(&self, cache: &mut DeviceCache) -> Result<(), Refused> {
        if self.slot.is_in_doubt() {
            cache.clear();
            cache.enter_term(self.term);
            self.commit_barrier().await?;
        }
        cache.load_record(self.shard, self.slot)
    }

    /// Runs an input and commits the confirmation of the wills that it published.
    pub(super) async fn apply(
        &self,
        input: Input,
        dedup: Option<&DedupInfo>,
        cache: &mut DeviceCache,
    ) -> CommandResult {
        let mut published_wills = Vec::new();
        let reply = self
            .decide_and_commit(input, dedup, cache, &mut published_wills)
            .await?;

        for epoch in published_wills {
            self.shard.common.meters.wills.increment(1);
            if let Err(error) = Box::pin(self.confirm_will(epoch, cache)).await {
                // The will is published, so retry only its confirmation. If the shard moves first,
                // the next owner queries this node.
                debug!(device = %self.slot.id(), error = %error, "could not record a published will");
                let common = &self.shard.common;
                common.wills.unconfirmed((self.slot.id().clone(), epoch));
                cache.clear();
                cache.enter_term(self.term);
                self.shard.set_alarm(
                    self.slot.id(),
                    timers::RETRY_DELAY,
                    Alarm::WillPublished(epoch),
                );
            }
        }
        Ok(reply)
    }

    /// Publishes a will, unless this node is publishing it or has already published it.
    fn publish_will(
        &self,
        publications: &mut Vec<Publication>,
        epoch: SessionEpoch,
        message: Message,
        publishes: &mut PendingPublishes,
        published_wills: &mut Vec<SessionEpoch>,
    ) {
        let common = &self.shard.common;
        let has_epoch = |publication: &mut Publication| publication.has_epoch(epoch);
        let publication = publications.extract_if(.., has_epoch).next();
        if let Some(publication) = publication {
            publishes.publish_will(common, epoch, message, publication);
        } else if !common.wills.is_publishing(&(self.slot.id().clone(), epoch)) {
            published_wills.push(epoch);
        }
    }

    /// Commits that a will was published.
    async fn confirm_will(
        &self,
        epoch: SessionEpoch,
        cache: &mut DeviceCache,
    ) -> Result<(), Refused> {
        let input = Input::WillPublished { epoch };
        self.decide_and_commit(input, None, cache, &mut Vec::new())
            .await?;
        let common = &self.shard.common;
        common
            .wills
            .mark_confirmed(&(self.slot.id().clone(), epoch));
        Ok(())
    }

    /// Returns the session's epoch if it belongs to the swept gateway and is unconfirmed.
    fn unconfirmed_epoch(&self, sweep: &GatewaySweep, cache: &DeviceCache) -> Option<SessionEpoch> {
        let session = cache.record()?.session.as_ref()?;
        let is_covered =
            Incarnation::from_session(session) == sweep.incarnation && session.link == Link::Up;
        if !is_covered || sweep.is_client_confirmed(self.slot.id()) {
            return None;
        }
        self.shard.common.meters.lost_connections.increment(1);
        Some(session.epoch)
    }

    /// Returns the stored outcome if this remote command was already applied.
    fn previous_outcome(&self, call: &Call) -> Result<Option<Outcome>, Refused> {
        if call.is_retry || self.shard.dedup.contains(&call.id) {
            deduplication::find(self.shard.rows(), &call.id)
        } else {
            Ok(None)
        }
    }

    /// Rebuilds the response to a duplicate command. Applies nothing, but republishes messages that
    /// the previous owner may not have sent.
    async fn replay_response(
        &self,
        id: &RequestId,
        outcome: Outcome,
        work: Work,
        cache: &mut DeviceCache,
    ) -> CommandResult {
        let common = &self.shard.common;
        common.meters.replays.increment(1);

        let mut is_logged = false;
        let (reply, messages) = match (outcome, work) {
            (Outcome::Opened(opened), Work::Input(_)) => {
                let session = cache.record().and_then(|record| record.session.as_ref());
                if session.is_none_or(|session| session.epoch != opened.epoch) {
                    // The session was opened but has since ended.
                    return Err(Refused::Unavailable);
                }
                (Reply::Opened(opened), Vec::new())
            },
            (Outcome::Edited, Work::Input(_)) => match &cache.record {
                CachedRecord::Record(record) => (Reply::Record(Arc::clone(record)), Vec::new()),
                CachedRecord::NotYet | CachedRecord::Missing => (Reply::NotFound, Vec::new()),
            },
            (Outcome::Deleted, Work::Input(_)) => (Reply::Done, Vec::new()),
            (Outcome::Conflict, Work::Shadow(request)) => self.replay_conflict(&request)?,
            (Outcome::Shadow { version, at }, Work::Shadow(request)) => {
                let device = self.slot.id().as_device().ok_or(Refused::Unknown)?;
                let current = cache.load_shadow(self.shard, self.slot, &request.shadow)?;
                let limits = &self.shard.shadow_limits(self.slot.id(), &request.shadow)?;
                let replayed =
                    shadow::handle_retry(&device, &current, &request, version, at, limits);
                is_logged = self.shard.has_logged(self.term, self.slot.id(), at)?;
                (Reply::Shadow(replayed.reply), replayed.messages)
            },
            (
                _,
                Work::Input(_)
                | Work::Shadow(_)
                | Work::Alarm(_)
                | Work::CheckConnection(_)
                | Work::Expire(_)
                | Work::Sync(_)
                | Work::Bind(_)
                | Work::DeleteHistory(_)
                | Work::Review(_),
            ) => {
                return Err(Refused::Unknown);
            },
        };

        self.shard.ensure_term_for(self.slot.id(), self.term)?;
        if !self.shard.dedup.is_published(id) {
            let mut publishes = PendingPublishes::default();
            for mut message in messages {
                if is_logged {
                    // The record of the first attempt already has the message.
                    self.divert_to_log(&mut message);
                }
                publishes.publish(common, message);
            }
            publishes.wait_delivered(self.shard, self.slot.id()).await;
            self.shard.dedup.set_published(id);
        }
        Ok(Some(reply))
    }

    /// Runs the state machine. Gateways retry disconnects, so a duplicate republishes only what a
    /// previous owner may have missed.
    pub(super) fn run_state_machine(
        &self,
        input: Input,
        record: Option<&DeviceRecord>,
        rules: &Rules,
        now: Timestamp,
    ) -> Change {
        let is_disconnect = matches!(input, Input::Disconnect(_));
        let mut change = device::handle(self.slot.id(), record, input, now, rules);

        if Bug::ReusedEpoch.is_planted()
            && is_disconnect
            && let RecordChange::Put(record) = &mut change.record
        {
            Arc::make_mut(record).epoch.0 -= 1;
        }
        if is_disconnect
            && matches!(change.record, RecordChange::Keep)
            && record.is_some_and(|record| self.shard.has_published(record.since))
        {
            let is_publish = |effect: &Effect| matches!(effect, Effect::Publish(_));
            change.effects.retain(|effect| !is_publish(effect));
        }

        match self.shard.sites.local_site() {
            Some(site) => change.at_site(record, &site, rules),
            None => change,
        }
    }

    async fn decide_and_commit(
        &self,
        input: Input,
        dedup: Option<&DedupInfo>,
        cache: &mut DeviceCache,
        published_wills: &mut Vec<SessionEpoch>,
    ) -> CommandResult {
        let common = &self.shard.common;
        // Records use cluster time because the next owner evaluates them. Shadows are documents and
        // use wall time.
        let now = if matches!(input, Input::Shadow { .. }) {
            common.clock.wall()
        } else {
            common.clock.shared()
        };

        // Will confirmations have their own retry. The outcome of `Seen` is not that of the request.
        let resolve_unknown = !matches!(input, Input::WillPublished { .. } | Input::Seen);
        let mut decision = self.decide_input(input, cache, now)?;
        let change_records = &decision.records;
        let effects = decision.change.effects;
        let _publisher = register_will(common, self.slot.id(), cache.record(), &effects);
        let mut next_state = Some((decision.change.record, decision.change.shadow));

        let is_commit = |effect: &Effect| matches!(effect, Effect::Persist(_));
        if !effects.iter().any(is_commit) {
            self.persist_conflict(dedup, &effects).await?;
            // A read is valid only if this node is still the owner afterward. An in-memory change
            // must also get its timers.
            self.shard.ensure_term_for(self.slot.id(), self.term)?;
            self.apply_in_memory(next_state.take(), false, None, cache, now);
        }

        let mut dedup_row = match (dedup, &next_state) {
            (Some(dedup), Some((_, shadow))) => dedup.row(&effects, shadow.as_ref(), now)?,
            (None, _) | (_, None) => None,
        };
        // Register before the commit, after which another owner may query these wills.
        let mut publications = common.wills.begin_all(self.slot.id(), &effects);

        let mut response = None;
        let mut publishes = PendingPublishes::default();
        for effect in effects {
            match effect {
                Effect::Persist(writes) => {
                    let purge_marker =
                        rows::purge_marker(self.shard.rows(), self.slot.id(), &writes)?;
                    let mut writes =
                        records::writes(self.shard, self.slot.id(), cache.record(), writes)?;
                    // Insert at the front, because the last write is used to detect the commit.
                    writes.splice(..0, purge_marker);
                    writes.splice(..0, decision.history.take().map(|write| *write));
                    writes.splice(
                        ..0,
                        self.sync_writes(cache.record(), next_state.as_ref(), now)?,
                    );
                    let record_change = next_state.as_ref().map(|(record, _)| record);
                    writes.splice(..0, self.binding_write(cache.record(), record_change)?);
                    let has_dedup_row = dedup_row.is_some();
                    writes.extend(dedup_row.take());

                    crash::point("actor.persist.before");
                    let append = self
                        .persist_logged(writes, change_records, resolve_unknown)
                        .await?;
                    crash::point("actor.persist.after");

                    if let Some(dedup) = dedup.filter(|_| has_dedup_row) {
                        self.shard.dedup.insert(dedup.id, common.clock.tick());
                    }
                    self.apply_in_memory(next_state.take(), true, append, cache, now);
                    crash::point("actor.adopted");
                },
                Effect::Reply(Reply::Opened(opened)) => {
                    crash::point("epoch.granted");
                    response = Some(Reply::Opened(opened));
                },
                Effect::Reply(reply) => response = Some(reply),
                Effect::PublishWill { epoch, message } => {
                    self.publish_will(
                        &mut publications,
                        epoch,
                        message,
                        &mut publishes,
                        published_wills,
                    );
                },
                Effect::Publish(message) => publishes.publish(common, message),
                Effect::Evict { .. } => {
                    crash::point("takeover.evict");
                    adopt::apply_effect(self.shard, self.slot, &effect);
                },
                Effect::EndSession { .. } | Effect::Schedule { .. } => {
                    adopt::apply_effect(self.shard, self.slot, &effect);
                },
            }
        }

        published_wills.extend(publishes.wait_delivered(self.shard, self.slot.id()).await);
        Ok(response)
    }

    fn apply_in_memory(
        &self,
        next_state: Option<(RecordChange, Option<(ShadowKind, Shadow)>)>,
        is_stored: bool,
        append: Option<Append>,
        cache: &mut DeviceCache,
        now: Timestamp,
    ) {
        let Some((record, shadow)) = next_state else {
            return;
        };
        let mut events = adopt::record(
            self.shard,
            self.slot,
            cache.record(),
            &record,
            is_stored,
            now,
        );
        match record {
            RecordChange::Keep => {},
            RecordChange::Put(record) => cache.record = CachedRecord::Record(record),
            RecordChange::Remove => cache.record = CachedRecord::Missing,
        }

        if let Some((kind, shadow)) = shadow {
            events.extend(adopt::shadow(self.shard, self.slot, &kind, &shadow));
            if let Some(named_shadows) = &mut cache.named_shadows {
                named_shadows.update(&kind, &shadow);
            }
            if shadow.version() > 0 {
                cache.cache_shadow(kind, shadow, self.shard.common.config.cached_shadows_max);
            } else {
                cache.shadows.remove(&kind);
            }
        }

        let feed = &self.shard.common.feed;
        let publish = |mark| feed.publish_all(now, self.slot.id(), events, mark);
        match append {
            Some(append) => append.commit(self.shard, |mark| publish(Some(mark))),
            None => publish(None),
        }
    }
}
