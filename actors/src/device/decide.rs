//! From an input to what the world is told: load, decide, persist, adopt, tell. In that order, always.

use std::sync::Arc;

use tracing::debug;
use umbel_core::{
    device::{self, Change, DeviceRecord, Effect, Input, Link, RecordChange, Reply},
    ids::{SessionEpoch, Term},
    message::Message,
    shadow::{self, Shadow, ShadowKind},
    time::Timestamp,
};
use umbel_storage::{crash, table::Write};

use super::{
    Answer, Asker, Expired, Work, adopt,
    cache::{Hot, Loaded},
    publish::Telling,
    stale_connection,
    sync::Received,
};
use crate::{
    bookkeeping::{
        deduplication::{self, Outcome},
        gateway_sweep::GatewaySweep,
        incarnations::Life,
        timers::{self, Alarm},
        wills::Publication,
    },
    events::rows,
    model::Refused,
    records,
    rpc::{Call, RequestId},
    shard::{Shard, slot::Slot},
};

/// Works on one command. On refusal nothing was adopted and nobody was told.
pub(crate) async fn decide(
    (shard, slot): (&Arc<Shard>, &Arc<Slot>),
    work: Work,
    call: Option<Call>,
    asker: &Asker,
    hot: &mut Hot,
) -> Answer {
    if let Some(fail_point) = &shard.common.config.fail_point {
        fail_point(slot.id());
    }
    let turn = Turn {
        shard,
        slot,
        asker,
        term: shard.term()?,
        received: None,
    };
    hot.enter(turn.term);
    let outcome = turn.work(work, call, hot).await;
    if outcome.is_err() {
        // Whatever went wrong, the stored state is the truth; it is read again next time.
        hot.forget();
    }
    outcome
}

/// What has to be remembered of a command of another node.
pub(super) struct Memo {
    id: RequestId,
    /// What is asked of a shadow, and the version it has.
    shadow: Option<(shadow::Verb, u64)>,
}

impl Memo {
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

/// One command's way through the machine.
pub(super) struct Turn<'a> {
    pub(super) shard: &'a Arc<Shard>,
    pub(super) slot: &'a Arc<Slot>,
    pub(super) asker: &'a Asker,
    pub(super) term: Term,
    /// What the other end of a link sent, while that is made so here.
    pub(super) received: Option<&'a Received>,
}

impl Turn<'_> {
    async fn work(&self, work: Work, call: Option<Call>, hot: &mut Hot) -> Answer {
        self.look(hot).await?;
        if let Some(call) = call
            && let Some(outcome) = self.applied_before(&call)?
        {
            return self.repeat(&call.id, outcome, work, hot).await;
        }
        let mut memo = call.map(|call| Memo {
            id: call.id,
            shadow: None,
        });
        let input = match work {
            Work::Input(input) => *input,
            Work::Alarm(Alarm::WillPublished(epoch)) => {
                return self.confirm_will(epoch, hot).await.map(|()| None);
            },
            Work::Sync(order) => return Box::pin(self.sync(*order, hot)).await.map(|()| None),
            Work::Alarm(Alarm::Silence) => return self.fall_silent(hot).await,
            Work::Alarm(alarm) => alarm.input(),
            Work::Doubt(roll) => match self.doubted(&roll, hot) {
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
                }
                Input::Shadow { current, request }
            },
        };
        if matches!(input, Input::Connect(_)) {
            let (client, record) = (self.slot.id(), hot.record());
            if let Some(before) = stale_connection::before_connect(self.shard, client, record).await
            {
                self.apply(before, None, hot).await?;
                // What was known is forgotten if the note of a will could not be written.
                self.look(hot).await?;
            }
        }
        let answer = self.apply(input, memo.as_ref(), hot).await?;
        if let Some(memo) = memo {
            self.shard.applied.set_told(&memo.id);
        }
        Ok(answer)
    }

    /// Learns what is committed of the client, unless it is known.
    async fn look(&self, hot: &mut Hot) -> Result<(), Refused> {
        if self.slot.is_in_doubt() {
            hot.forget();
            hot.enter(self.term);
            self.settle_doubt().await?;
        }
        hot.load_record(self.shard, self.slot)
    }

    /// Runs an input, and commits that the wills which it published went out.
    pub(super) async fn apply(&self, input: Input, memo: Option<&Memo>, hot: &mut Hot) -> Answer {
        let mut wills = Vec::new();
        let answer = self.run(input, memo, hot, &mut wills).await?;
        for epoch in wills {
            self.shard.common.meters.wills.increment(1);
            if let Err(why) = self.confirm_will(epoch, hot).await {
                // The will is out; only the note of it is missing. Publishing it again would be worse than
                // trying again to write it down. If the shard moves first, its next owner asks here.
                debug!(device = %self.slot.id(), error = %why, "could not record a published will");
                let common = &self.shard.common;
                common.wills.unconfirmed((self.slot.id().clone(), epoch));
                hot.forget();
                hot.enter(self.term);
                self.shard
                    .alarm(self.slot.id(), timers::RETRY, Alarm::WillPublished(epoch));
            }
        }
        Ok(answer)
    }

    /// Publishes a will, unless this node does so already, or did.
    fn publish_will(
        &self,
        publications: &mut Vec<Publication>,
        (epoch, message): (SessionEpoch, Message),
        telling: &mut Telling,
        wills: &mut Vec<SessionEpoch>,
    ) {
        let common = &self.shard.common;
        let is_this = |publication: &mut Publication| publication.is_of(epoch);
        let publication = publications.extract_if(.., is_this).next();
        if let Some(publication) = publication {
            telling.publish_will(common, (epoch, message), publication);
        } else if !common.wills.is_under_way(&(self.slot.id().clone(), epoch)) {
            wills.push(epoch);
        }
    }

    /// Commits that a will went out.
    async fn confirm_will(&self, epoch: SessionEpoch, hot: &mut Hot) -> Result<(), Refused> {
        let published = Input::WillPublished { epoch };
        self.run(published, None, hot, &mut Vec::new()).await?;
        let common = &self.shard.common;
        common.wills.confirmed(&(self.slot.id().clone(), epoch));
        Ok(())
    }

    /// The connection of the gateway that is called, if it is still the one and its client did not answer.
    fn doubted(&self, roll: &GatewaySweep, hot: &Hot) -> Option<SessionEpoch> {
        let session = hot.record()?.session.as_ref()?;
        let is_meant = Life::of(session) == roll.life && session.link == Link::Up;
        if !is_meant || roll.has_answered(self.slot.id()) {
            return None;
        }
        self.shard.common.meters.lost.increment(1);
        Some(session.epoch)
    }

    /// What came of a command of another node, if it was applied before.
    fn applied_before(&self, call: &Call) -> Result<Option<Outcome>, Refused> {
        if call.again || self.shard.applied.knows(&call.id) {
            deduplication::find(self.shard.rows(), &call.id)
        } else {
            Ok(None)
        }
    }

    /// Answers a command again that was applied before. Nothing is applied; what may not have been published by the
    /// owner before is published again.
    async fn repeat(&self, id: &RequestId, outcome: Outcome, work: Work, hot: &mut Hot) -> Answer {
        let common = &self.shard.common;
        common.meters.repeats.increment(1);
        let (answer, messages) = match (outcome, work) {
            (Outcome::Opened(opened), Work::Input(_)) => {
                let session = hot.record().and_then(|record| record.session.as_ref());
                if session.is_none_or(|session| session.epoch != opened.epoch) {
                    // It was opened, and it is over.
                    return Err(Refused::Unavailable);
                }
                (Reply::Opened(opened), Vec::new())
            },
            (Outcome::Edited, Work::Input(_)) => match &hot.record {
                Loaded::Record(record) => (Reply::Record(Arc::clone(record)), Vec::new()),
                Loaded::NotYet | Loaded::Missing => (Reply::NotFound, Vec::new()),
            },
            (Outcome::Deleted, Work::Input(_)) => (Reply::Done, Vec::new()),
            (Outcome::Shadow { version, at }, Work::Shadow(request)) => {
                let device = self.slot.id().as_device().ok_or(Refused::Unknown)?;
                let current = hot.load_shadow(self.shard, self.slot, &request.shadow)?;
                let limits = &common.config.rules.shadow;
                let again = shadow::again(&device, &current, &request, (version, at), limits);
                (Reply::Shadow(again.reply), again.messages)
            },
            (
                _,
                Work::Input(_)
                | Work::Shadow(_)
                | Work::Alarm(_)
                | Work::Doubt(_)
                | Work::Expire(_)
                | Work::Sync(_)
                | Work::Review(_),
            ) => {
                return Err(Refused::Unknown);
            },
        };
        if self.shard.term()? != self.term {
            return Err(Refused::NotOwner);
        }
        if !self.shard.applied.is_told(id) {
            let mut telling = Telling::default();
            for message in messages {
                telling.publish(common, message);
            }
            telling.arrived(self.shard, self.slot.id()).await;
            self.shard.applied.set_told(id);
        }
        Ok(Some(answer))
    }

    /// What the machine makes of an input. A gateway tells of an end again until it is answered: watchers are told again only
    /// of what an owner before may have left unsaid.
    fn decided(&self, input: Input, record: Option<&DeviceRecord>, now: Timestamp) -> Change {
        let is_end = matches!(input, Input::Disconnect(_));
        let rules = self.shard.common.rules_for(&input);
        let mut change = device::handle(self.slot.id(), record, input, now, &rules);
        if is_end
            && matches!(change.record, RecordChange::Keep)
            && record.is_some_and(|record| self.shard.has_told(record.since))
        {
            let is_word = |effect: &Effect| matches!(effect, Effect::Publish(_));
            change.effects.retain(|effect| !is_word(effect));
        }
        match self.shard.sites.own() {
            Some(site) => change.at_site(record, &site),
            None => change,
        }
    }

    async fn run(
        &self,
        input: Input,
        memo: Option<&Memo>,
        hot: &mut Hot,
        wills: &mut Vec<SessionEpoch>,
    ) -> Answer {
        let common = &self.shard.common;
        // The next owner judges by its clock what a record says; a shadow is a document.
        let now = if matches!(input, Input::Shadow { .. }) {
            common.clock.wall()
        } else {
            common.clock.shared()
        };
        // The note that a will went out is tried again by itself.
        let is_asked = !matches!(input, Input::WillPublished { .. });
        let Change {
            record,
            shadow,
            effects,
        } = self.decided(input, hot.record(), now);
        let mut next = Some((record, shadow));
        let is_commit = |effect: &Effect| matches!(effect, Effect::Persist(_));
        if !effects.iter().any(is_commit) {
            // A read is only true if this node is still the owner after it was made, and what is adopted in memory only
            // needs the timers that come with it.
            if self.shard.term()? != self.term {
                return Err(Refused::NotOwner);
            }
            self.adopt(next.take(), false, hot, now);
        }
        let mut remembered = match (memo, &next) {
            (Some(memo), Some((_, shadow))) => memo.row(&effects, shadow.as_ref(), now)?,
            (None, _) | (_, None) => None,
        };
        // Before the commit: from then on another owner may ask.
        let mut publications = common.wills.begin_all(self.slot.id(), &effects);
        let mut answer = None;
        let mut telling = Telling::default();
        for effect in effects {
            match effect {
                Effect::Persist(writes) => {
                    let oldest = common.oldest_release();
                    let purge = rows::purge_of(self.shard.rows(), self.slot.id(), &writes)?;
                    let mut writes = records::writes(self.slot.id(), writes, oldest)?;
                    writes.extend(purge);
                    // In front: the last write is the witness of the commit.
                    writes.splice(..0, self.tracked(hot.record(), next.as_ref(), now)?);
                    let is_remembered = remembered.is_some();
                    writes.extend(remembered.take());
                    crash::point("actor.persist.before");
                    self.persist(writes, is_asked).await?;
                    crash::point("actor.persist.after");
                    if let Some(memo) = memo.filter(|_| is_remembered) {
                        self.shard.applied.note(memo.id, common.clock.tick());
                    }
                    self.adopt(next.take(), true, hot, now);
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
                    adopt::carry_out(self.shard, self.slot, &effect);
                },
                Effect::EndSession { .. } | Effect::Schedule { .. } => {
                    adopt::carry_out(self.shard, self.slot, &effect);
                },
            }
        }
        wills.extend(telling.arrived(self.shard, self.slot.id()).await);
        Ok(answer)
    }

    fn adopt(
        &self,
        next: Option<(RecordChange, Option<(ShadowKind, Shadow)>)>,
        is_stored: bool,
        hot: &mut Hot,
        now: Timestamp,
    ) {
        let Some((record, shadow)) = next else { return };
        adopt::record(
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
            adopt::shadow(self.shard, self.slot, &kind, &shadow, now);
            if let Some(named) = &mut hot.named {
                named.update(&kind, &shadow);
            }
            if shadow.version() > 0 {
                hot.keep_shadow(kind, shadow, self.shard.common.config.hot_shadows_max);
            } else {
                hot.shadows.remove(&kind);
            }
        }
    }
}
