//! Command pipeline: load, decide, persist, update memory, publish. Always in that order.

use std::sync::Arc;

use tracing::debug;
use umbel_core::{
    changes::Author,
    device::{self, Change, DeviceRecord, Effect, Input, Link, RecordChange, Reply, Rules},
    ids::{SessionEpoch, Term},
    message::Message,
    shadow::{self, Shadow, ShadowKind},
    time::Timestamp,
};
use umbel_storage::{crash, simulation::Bug, table::Write};

use super::{
    CommandResult, Expired, Responder, Work, adopt,
    cache::{DeviceCache, Loaded},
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
    (shard, slot): (&Arc<Shard>, &Arc<Slot>),
    work: Work,
    call: Option<Call>,
    asker: &Responder,
    context: &RequestContext,
    hot: &mut DeviceCache,
) -> CommandResult {
    if let Some(fail_point) = &shard.common.config.fail_point {
        fail_point(slot.id());
    }
    let turn = CommandContext {
        shard,
        slot,
        asker,
        is_trusted: context.is_trusted,
        caller: context.author.as_ref(),
        registry_events: context.registry_events,
        term: shard.term_for(slot.id())?,
        received: None,
    };
    hot.enter(turn.term);
    let outcome = turn.work(work, call, hot).await;
    if outcome.is_err() || !shard.is_recovered(turn.term) {
        // After any error, drop the cache and reload the stored state next time. A recovery that fails
        // is repeated in the same term, and may then change the record.
        hot.clear();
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
        next: Option<&(ShadowKind, Shadow)>,
        now: Timestamp,
    ) -> Result<Option<Write>, Refused> {
        let (verb, current) = self.shadow.unzip();
        let versions = (current.unwrap_or_default(), next.map(|(_, next)| next));
        deduplication::outcome(effects, verb, versions, now)
            .map(|outcome| deduplication::row(&self.id, outcome))
            .transpose()
    }
}

/// Context for executing one command.
pub(super) struct CommandContext<'a> {
    pub(super) shard: &'a Arc<Shard>,
    pub(super) slot: &'a Arc<Slot>,
    pub(super) asker: &'a Responder,
    /// The HTTP caller has raised quotas.
    pub(super) is_trusted: bool,
    /// The user or the component that sent the command. See [`Author::of`].
    pub(super) caller: Option<&'a Author>,
    /// See [`RequestContext::registry_events`].
    pub(super) registry_events: u8,
    pub(super) term: Term,
    /// The item received over a site link, while it is being applied.
    pub(super) received: Option<&'a Received>,
}

impl CommandContext<'_> {
    /// Boxes the rare branches, because every connect allocates and copies this future.
    async fn work(&self, work: Work, call: Option<Call>, hot: &mut DeviceCache) -> CommandResult {
        self.ensure_loaded(hot).await?;
        if let Some(call) = call
            && !Bug::NoDeduplication.is_planted()
            && let Some(outcome) = self.applied_before(&call)?
        {
            return Box::pin(self.replay_response(&call.id, outcome, work, hot)).await;
        }
        let mut memo = call.map(|call| DedupInfo {
            id: call.id,
            shadow: None,
            payload: None,
        });
        let input = match work {
            Work::Input(input) => *input,
            Work::Alarm(Alarm::WillPublished(epoch)) => {
                return Box::pin(self.confirm_will(epoch, hot)).await.map(|()| None);
            },
            Work::Sync(order) => return Box::pin(self.sync(*order, hot)).await.map(|()| None),
            Work::DeleteHistory(kind) => {
                return Box::pin(self.delete_history(kind)).await.map(|()| None);
            },
            Work::Alarm(Alarm::Silence) => {
                return Box::pin(self.handle_heartbeat_timeout(hot)).await;
            },
            Work::Alarm(alarm) => alarm.input(),
            Work::CheckConnection(roll) => match self.unconfirmed_epoch(&roll, hot) {
                Some(epoch) => Input::GatewayLost { epoch },
                None => return Ok(None),
            },
            Work::Review(gateway) => {
                let (client, record) = (self.slot.id(), hot.record());
                match stale_connection::review(self.shard, client, record, gateway).await? {
                    Some(input) => input,
                    None => return Ok(None),
                }
            },
            Work::Expire(Expired::Device) => Input::Expire {
                has_shadows: self.shard.rows().has_shadows(self.slot.id())?,
            },
            Work::Expire(Expired::Shadow(kind)) => {
                let current = hot.load_shadow(self.shard, self.slot, &kind)?;
                Input::ExpireShadow { kind, current }
            },
            Work::Shadow(request) => {
                let current = hot.load_shadow(self.shard, self.slot, &request.shadow)?;
                if let Some(rejected) = self.check_shadow_quota(&request, &current, hot).await? {
                    return Ok(Some(rejected));
                }
                if let Some(memo) = &mut memo {
                    memo.shadow = Some((request.verb, current.version()));
                    memo.payload = request.origin.is_mqtt().then(|| request.payload.clone());
                }
                Input::Shadow { current, request }
            },
        };
        if matches!(input, Input::Connect(_)) {
            let (client, record) = (self.slot.id(), hot.record());
            if let Some(before) = stale_connection::before_connect(self.shard, client, record).await
            {
                Box::pin(self.apply(before, None, hot)).await?;
                // Reload, because a failed will confirmation clears the cache.
                self.ensure_loaded(hot).await?;
            }
        }
        let answer = self.apply(input, memo.as_ref(), hot).await?;
        if let Some(memo) = memo {
            self.shard.applied.set_published(&memo.id);
        }
        Ok(answer)
    }

    /// Resolves any in-doubt write and loads the record if it is not cached.
    async fn ensure_loaded(&self, hot: &mut DeviceCache) -> Result<(), Refused> {
        if self.slot.is_in_doubt() {
            hot.clear();
            hot.enter(self.term);
            self.commit_barrier().await?;
        }
        hot.load_record(self.shard, self.slot)
    }

    /// Runs an input and commits the confirmation of the wills that it published.
    pub(super) async fn apply(
        &self,
        input: Input,
        memo: Option<&DedupInfo>,
        hot: &mut DeviceCache,
    ) -> CommandResult {
        let mut wills = Vec::new();
        let answer = self.run(input, memo, hot, &mut wills).await?;
        for epoch in wills {
            self.shard.common.meters.wills.increment(1);
            if let Err(why) = Box::pin(self.confirm_will(epoch, hot)).await {
                // The will is published, so retry only its confirmation. If the shard moves first,
                // the next owner queries this node.
                debug!(device = %self.slot.id(), error = %why, "could not record a published will");
                let common = &self.shard.common;
                common.wills.unconfirmed((self.slot.id().clone(), epoch));
                hot.clear();
                hot.enter(self.term);
                self.shard
                    .set_alarm(self.slot.id(), timers::RETRY, Alarm::WillPublished(epoch));
            }
        }
        Ok(answer)
    }

    /// Publishes a will, unless this node is publishing it or has already published it.
    fn publish_will(
        &self,
        publications: &mut Vec<Publication>,
        (epoch, message): (SessionEpoch, Message),
        telling: &mut PendingPublishes,
        wills: &mut Vec<SessionEpoch>,
    ) {
        let common = &self.shard.common;
        let is_this = |publication: &mut Publication| publication.has_epoch(epoch);
        let publication = publications.extract_if(.., is_this).next();
        if let Some(publication) = publication {
            telling.publish_will(common, (epoch, message), publication);
        } else if !common.wills.is_publishing(&(self.slot.id().clone(), epoch)) {
            wills.push(epoch);
        }
    }

    /// Commits that a will was published.
    async fn confirm_will(
        &self,
        epoch: SessionEpoch,
        hot: &mut DeviceCache,
    ) -> Result<(), Refused> {
        let published = Input::WillPublished { epoch };
        self.run(published, None, hot, &mut Vec::new()).await?;
        let common = &self.shard.common;
        common.wills.confirmed(&(self.slot.id().clone(), epoch));
        Ok(())
    }

    /// Returns the session's epoch if it belongs to the swept gateway and is unconfirmed.
    fn unconfirmed_epoch(&self, roll: &GatewaySweep, hot: &DeviceCache) -> Option<SessionEpoch> {
        let session = hot.record()?.session.as_ref()?;
        let is_meant = Incarnation::from_session(session) == roll.life && session.link == Link::Up;
        if !is_meant || roll.is_client_confirmed(self.slot.id()) {
            return None;
        }
        self.shard.common.meters.lost.increment(1);
        Some(session.epoch)
    }

    /// Returns the stored outcome if this remote command was already applied.
    fn applied_before(&self, call: &Call) -> Result<Option<Outcome>, Refused> {
        if call.again || self.shard.applied.contains(&call.id) {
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
        hot: &mut DeviceCache,
    ) -> CommandResult {
        let common = &self.shard.common;
        common.meters.repeats.increment(1);
        let mut is_logged = false;
        let (answer, messages) = match (outcome, work) {
            (Outcome::Opened(opened), Work::Input(_)) => {
                let session = hot.record().and_then(|record| record.session.as_ref());
                if session.is_none_or(|session| session.epoch != opened.epoch) {
                    // The session was opened but has since ended.
                    return Err(Refused::Unavailable);
                }
                (Reply::Opened(opened), Vec::new())
            },
            (Outcome::Edited, Work::Input(_)) => match &hot.record {
                Loaded::Record(record) => (Reply::Record(Arc::clone(record)), Vec::new()),
                Loaded::NotYet | Loaded::Missing => (Reply::NotFound, Vec::new()),
            },
            (Outcome::Deleted, Work::Input(_)) => (Reply::Done, Vec::new()),
            (Outcome::Conflict, Work::Shadow(request)) => self.replay_conflict(&request)?,
            (Outcome::Shadow { version, at }, Work::Shadow(request)) => {
                let device = self.slot.id().as_device().ok_or(Refused::Unknown)?;
                let current = hot.load_shadow(self.shard, self.slot, &request.shadow)?;
                let limits = &self.shard.shadow_limits(self.slot.id(), &request.shadow)?;
                let again =
                    shadow::handle_retry(&device, &current, &request, (version, at), limits);
                is_logged = self.shard.has_logged(self.term, self.slot.id(), at)?;
                (Reply::Shadow(again.reply), again.messages)
            },
            (
                _,
                Work::Input(_)
                | Work::Shadow(_)
                | Work::Alarm(_)
                | Work::CheckConnection(_)
                | Work::Expire(_)
                | Work::Sync(_)
                | Work::DeleteHistory(_)
                | Work::Review(_),
            ) => {
                return Err(Refused::Unknown);
            },
        };
        self.shard.ensure_term_for(self.slot.id(), self.term)?;
        if !self.shard.applied.is_published(id) {
            let mut telling = PendingPublishes::default();
            for mut message in messages {
                if is_logged {
                    // The record of the first attempt already has the message.
                    self.divert_to_log(&mut message);
                }
                telling.publish(common, message);
            }
            telling.wait_delivered(self.shard, self.slot.id()).await;
            self.shard.applied.set_published(id);
        }
        Ok(Some(answer))
    }

    /// Runs the state machine. Gateways retry disconnects, so a duplicate republishes only what a
    /// previous owner may have missed.
    pub(super) fn run_machine(
        &self,
        input: Input,
        record: Option<&DeviceRecord>,
        rules: &Rules,
        now: Timestamp,
    ) -> Change {
        let is_end = matches!(input, Input::Disconnect(_));
        let mut change = device::handle(self.slot.id(), record, input, now, rules);
        if Bug::ReusedEpoch.is_planted()
            && is_end
            && let RecordChange::Put(record) = &mut change.record
        {
            Arc::make_mut(record).epoch.0 -= 1;
        }
        if is_end
            && matches!(change.record, RecordChange::Keep)
            && record.is_some_and(|record| self.shard.has_published(record.since))
        {
            let is_word = |effect: &Effect| matches!(effect, Effect::Publish(_));
            change.effects.retain(|effect| !is_word(effect));
        }
        match self.shard.sites.local_site() {
            Some(site) => change.at_site(record, &site),
            None => change,
        }
    }

    async fn run(
        &self,
        input: Input,
        memo: Option<&DedupInfo>,
        hot: &mut DeviceCache,
        wills: &mut Vec<SessionEpoch>,
    ) -> CommandResult {
        let common = &self.shard.common;
        // Records use cluster time because the next owner evaluates them. Shadows are documents and
        // use wall time.
        let now = if matches!(input, Input::Shadow { .. }) {
            common.clock.wall()
        } else {
            common.clock.shared()
        };
        // Will confirmations have their own retry.
        let is_asked = !matches!(input, Input::WillPublished { .. });
        let mut decision = self.decision(input, hot, now)?;
        let logged = &decision.records;
        let effects = decision.change.effects;
        let _publisher = register_will(common, self.slot.id(), hot.record(), &effects);
        let mut next = Some((decision.change.record, decision.change.shadow));

        let is_commit = |effect: &Effect| matches!(effect, Effect::Persist(_));
        if !effects.iter().any(is_commit) {
            self.persist_conflict(memo, &effects).await?;
            // A read is valid only if this node is still the owner afterward. An in-memory change
            // must also get its timers.
            self.shard.ensure_term_for(self.slot.id(), self.term)?;
            self.adopt(next.take(), false, None, hot, now);
        }
        let mut remembered = match (memo, &next) {
            (Some(memo), Some((_, shadow))) => memo.row(&effects, shadow.as_ref(), now)?,
            (None, _) | (_, None) => None,
        };
        // Register before the commit, after which another owner may query these wills.
        let mut publications = common.wills.begin_all(self.slot.id(), &effects);
        let mut answer = None;
        let mut telling = PendingPublishes::default();
        for effect in effects {
            match effect {
                Effect::Persist(writes) => {
                    let oldest = common.oldest_release();
                    let purge = rows::purge_marker(self.shard.rows(), self.slot.id(), &writes)?;
                    let mut writes = records::writes(self.slot.id(), writes, oldest)?;
                    // Insert at the front, because the last write is used to detect the commit.
                    writes.splice(..0, purge);
                    writes.splice(..0, decision.history.take().map(|write| *write));
                    writes.splice(..0, self.sync_writes(hot.record(), next.as_ref(), now)?);
                    let is_remembered = remembered.is_some();
                    writes.extend(remembered.take());
                    crash::point("actor.persist.before");
                    let append = self.persist_logged(writes, logged, is_asked).await?;
                    crash::point("actor.persist.after");
                    if let Some(memo) = memo.filter(|_| is_remembered) {
                        self.shard.applied.insert(memo.id, common.clock.tick());
                    }
                    self.adopt(next.take(), true, append, hot, now);
                    crash::point("actor.adopted");
                },
                Effect::Reply(Reply::Opened(opened)) => {
                    crash::point("epoch.granted");
                    answer = Some(Reply::Opened(opened));
                },
                Effect::Reply(reply) => answer = Some(reply),
                Effect::PublishWill { epoch, message } => {
                    let will = (epoch, message);
                    self.publish_will(&mut publications, will, &mut telling, wills);
                },
                Effect::Publish(message) => telling.publish(common, message),
                Effect::Evict { .. } => {
                    crash::point("takeover.evict");
                    adopt::apply_effect(self.shard, self.slot, &effect);
                },
                Effect::EndSession { .. } | Effect::Schedule { .. } => {
                    adopt::apply_effect(self.shard, self.slot, &effect);
                },
            }
        }
        wills.extend(telling.wait_delivered(self.shard, self.slot.id()).await);
        Ok(answer)
    }

    fn adopt(
        &self,
        next: Option<(RecordChange, Option<(ShadowKind, Shadow)>)>,
        is_stored: bool,
        append: Option<Append>,
        hot: &mut DeviceCache,
        now: Timestamp,
    ) {
        let Some((record, shadow)) = next else { return };
        let mut events = adopt::record(
            self.shard,
            self.slot,
            hot.record(),
            (&record, is_stored),
            now,
        );
        match record {
            RecordChange::Keep => {},
            RecordChange::Put(record) => hot.record = Loaded::Record(record),
            RecordChange::Remove => hot.record = Loaded::Missing,
        }
        if let Some((kind, shadow)) = shadow {
            events.extend(adopt::shadow(self.shard, self.slot, &kind, &shadow));
            if let Some(named) = &mut hot.named {
                named.update(&kind, &shadow);
            }
            if shadow.version() > 0 {
                hot.keep_shadow(kind, shadow, self.shard.common.config.hot_shadows_max);
            } else {
                hot.shadows.remove(&kind);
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
