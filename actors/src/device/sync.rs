//! What a device's actor does for the link of its site: takes in what the other end has, and finds what that lacks.

mod foreign;

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use umbel_core::{
    configurations,
    device::{DeviceRecord, Input, Kind, Mirror, RecordChange},
    ids::{ClientId, DeviceId},
    rollouts::execution::Obsolete,
    shadow::{Origin, Request, Shadow, ShadowKind, Verb},
    sites::{Content, End, Item, content},
    time::Timestamp,
};
use umbel_storage::table::{Operation, Table, Write};

use super::{Work, cache::Hot, decide::Turn};
use crate::{
    metrics::CommandKind,
    model::Refused,
    ports::EvictReason,
    records,
    shard::Shard,
    sites::{
        change_tracking::{self, Step, of_device, party_of},
        merge_rules::reconciled,
        rows::{self, Changes, Stored},
        rpc::{Incoming, Job, Party, SiteResponse, Verdict},
    },
};

/// A commit of a review is closed when its values reach this.
const COMMIT_BYTES: usize = 512 << 10;

/// A job, and where its answer goes.
pub(crate) struct Order(Job, oneshot::Sender<SiteResponse>);

/// The rows of an item that came, until they are part of a commit.
pub(crate) struct Received {
    item: Item,
    writes: Mutex<Vec<Write>>,
}

/// Has the actor of a device do a job.
pub(crate) async fn ask(
    shard: &Arc<Shard>,
    device: &DeviceId,
    job: Job,
) -> Result<SiteResponse, Refused> {
    let (sender, told) = oneshot::channel();
    let (client, work) = (ClientId::from(device.clone()), Order(job, sender));
    // A device that floods its own shadow must not keep its site's changes out.
    let done = shard.send(&client, CommandKind::Timer, Work::Sync(Box::new(work)))?;
    done.await.unwrap_or(Err(Refused::Restarting))?;
    told.await.map_err(|_unanswered| Refused::Unknown)
}

impl Turn<'_> {
    pub(super) async fn sync(
        &self,
        Order(job, asker): Order,
        hot: &mut Hot,
    ) -> Result<(), Refused> {
        let device = self.slot.id().as_device().ok_or(Refused::NotListed)?;
        let told = match job {
            Job::Receive(party, incoming) => self.receive(&device, &party, *incoming, hot).await?,
            Job::Review(party) => SiteResponse::Done(self.review(&device, &party, hot).await?),
            Job::Show(party) => self
                .show(&device, &party, hot)
                .await
                .map(|()| SiteResponse::Done(true))?,
            Job::Observe(item, content) => {
                if let Some(party) = party_of(self.shard, &device, hot.record())? {
                    self.store(observe_elsewhere(self.shard, &party, &item, &content)?)
                        .await?;
                }
                SiteResponse::Done(true)
            },
            Job::IsLeaving(party) => {
                let changes = Changes::new(self.shard.rows(), &party, self.now());
                SiteResponse::Done(changes.is_leaving(&device)?)
            },
        };
        self.shard.still(self.term)?;
        drop(asker.send(told));
        Ok(())
    }

    /// The rows of sites that go into the commit of a decision.
    pub(super) fn tracked(
        &self,
        before: Option<&DeviceRecord>,
        next: Option<&(RecordChange, Option<(ShadowKind, Shadow)>)>,
        now: Timestamp,
    ) -> Result<Vec<Write>, Refused> {
        let Some((record, shadow)) = next.filter(|_| !self.shard.sites.is_empty()) else {
            return Ok(Vec::new());
        };
        let step = Step {
            client: self.slot.id(),
            before,
            record,
            shadow: shadow.as_ref(),
            received: self.received.map(|received| &received.item),
        };
        let received = self
            .received
            .map(|one| std::mem::take(&mut *one.writes.lock()));
        let mut writes = received.unwrap_or_default();
        writes.extend(change_tracking::writes(self.shard, &step, now)?);
        Ok(writes)
    }

    fn now(&self) -> Timestamp {
        self.shard.common.clock.shared()
    }

    async fn store(&self, writes: Vec<Write>) -> Result<(), Refused> {
        if writes.is_empty() {
            return Ok(());
        }
        self.persist(writes, false).await
    }

    /// An item as this end holds it.
    fn held(&self, item: &Item, end: End, hot: &mut Hot) -> Result<Held, Refused> {
        Ok(match item {
            Item::Device(_) => Held::Here(of_device(hot.record()).map(content::of_record)),
            Item::Shadow(_, kind) => Held::Here(content::of_shadow(
                &hot.load_shadow(self.shard, self.slot, kind)?,
            )),
            Item::Presence(_) if end == End::Site => {
                Held::Here(of_device(hot.record()).and_then(content::of_presence))
            },
            Item::Presence(_)
            | Item::Certificate(..)
            | Item::Ban(_)
            | Item::Entry(..)
            | Item::Resource(..) => Held::Elsewhere,
        })
    }

    /// Brings all replicas of the device up to date; whether it is the site's. What is not any more is deleted there.
    async fn review(
        &self,
        device: &DeviceId,
        party: &Party,
        hot: &mut Hot,
    ) -> Result<bool, Refused> {
        let is_ours = party_of(self.shard, device, hot.record())?.as_ref() == Some(party);
        if let Some(record) =
            of_device(hot.record()).filter(|one| is_ours && one.attributes.site.is_none())
        {
            // Any change puts it at the site.
            let same = Mirror::Record(record.attributes.clone(), record.listed);
            self.apply(Input::Mirror(Box::new(same)), None, hot).await?;
        }
        let mut changes = Changes::new(self.shard.rows(), party, self.now());
        for item in self.items(device, party, is_ours)? {
            match (&item, is_ours) {
                (Item::Device(_), false) => changes.take_away(&item)?,
                (Item::Shadow(..), false) => changes.observe(&item, None)?,
                (Item::Presence(_), false) => changes.forget(&item),
                (_, false) => {},
                (_, true) => {
                    if let Held::Here(content) = self.held(&item, party.end, hot)? {
                        changes.observe(&item, content.as_ref())?;
                    }
                },
            }
            if changes.writes.iter().map(weight).sum::<usize>() >= COMMIT_BYTES {
                self.store(std::mem::take(&mut changes.writes)).await?;
            }
        }
        self.store(changes.writes).await?;
        self.show(device, party, hot).await?;
        Ok(is_ours)
    }

    /// The items of a device that have a replica, and those that should have one. Its record is the first.
    fn items(
        &self,
        device: &DeviceId,
        party: &Party,
        is_ours: bool,
    ) -> Result<BTreeSet<Item>, Refused> {
        let (stored, mut items) = (self.shard.rows(), BTreeSet::new());
        let prefix = rows::replicas(&party.site, Some(device));
        rows::walk(stored, (Table::Replica, &prefix), None, |_, value| {
            items.insert(rows::decode::<Stored>(stored, value)?.item);
            Ok(true)
        })?;
        if is_ours {
            items.extend([Item::Device(device.clone()), Item::Presence(device.clone())]);
            let prefix = format!("{device}\0");
            rows::walk(stored, (Table::Shadow, &prefix), None, |name, _| {
                let shadow = records::shadow_of(&[prefix.as_bytes(), name].concat());
                items.extend(shadow.map(|(_, kind)| Item::Shadow(device.clone(), kind)));
                Ok(true)
            })?;
        }
        Ok(items)
    }

    /// In the cloud: has the record say what the site said last of the device's presence.
    async fn show(&self, device: &DeviceId, party: &Party, hot: &mut Hot) -> Result<(), Refused> {
        let site = hot.record().and_then(|one| one.attributes.site.as_ref());
        if party.end == End::Site || site != Some(&party.site) {
            return Ok(());
        }
        let mark = self.shard.sites.get(&party.site);
        let stored = Changes::new(self.shard.rows(), party, self.now())
            .load(&Item::Presence(device.clone()))?;
        let said = stored.replica.content().filter(|_| mark.is_some());
        let presence = Mirror::Presence {
            seen: said.as_ref().and_then(content::whole),
            is_silent: mark.is_some_and(|mark| mark.is_silent),
        };
        self.apply(Input::Mirror(Box::new(presence)), None, hot)
            .await
            .map(drop)
    }

    async fn receive(
        &self,
        device: &DeviceId,
        party: &Party,
        incoming: Incoming,
        hot: &mut Hot,
    ) -> Result<SiteResponse, Refused> {
        let (item, theirs) = (&incoming.item, &incoming.replica);
        let is_record = matches!(item, Item::Device(_));
        if self.shard.sites.get(&party.site).is_none() {
            return Ok(SiteResponse::Received((Verdict::Later, None)));
        }
        if !item.is_written_at(party.end.other()) {
            if matches!(item, Item::Presence(_)) {
                self.store(self.corrected_presence(party, &incoming, hot)?)
                    .await?;
            }
            return Ok(SiteResponse::Received((Verdict::Settled, None)));
        }
        // No site gets the name of an app of the cloud.
        let is_app =
            party.end == End::Cloud && hot.record().is_some_and(|one| one.kind == Kind::App);
        let is_ours =
            !is_app && party_of(self.shard, device, hot.record())?.as_ref() == Some(party);
        // The cloud says which devices are at a site. A site gets a name under which the cloud has nothing.
        let is_given = party.end == End::Site && is_record && theirs.exists();
        let is_free = !(is_ours || is_app)
            && of_device(hot.record()).is_none()
            && (party.end == End::Site || !self.shard.rows().has_shadows(self.slot.id())?);
        let verdict = if is_ours || is_given || (is_free && is_record) {
            let content = self.merge(device, party, incoming, hot).await?;
            return Ok(SiteResponse::Received((Verdict::Settled, content)));
        } else if is_free && theirs.exists() {
            Verdict::Unknown
        } else {
            if party.end == End::Cloud {
                if let Some(revoked) = self.late_revocation(device, party, &incoming)? {
                    return Ok(SiteResponse::Received((Verdict::Settled, Some(revoked))));
                }
                self.store(self.refusal(device, party, &incoming, hot)?)
                    .await?;
            }
            Verdict::Settled
        };
        Ok(SiteResponse::Received((verdict, None)))
    }

    /// At the site: overrules presence that the cloud has from before a restore or from another machine.
    fn corrected_presence(
        &self,
        party: &Party,
        echo: &Incoming,
        hot: &Hot,
    ) -> Result<Vec<Write>, Refused> {
        let now = self.now();
        let mut changes = Changes::new(self.shard.rows(), party, now);
        let mut stored = changes.load(&echo.item)?;
        if echo.replica.exists() && !stored.replica.has_seen(&echo.replica) {
            stored.replica = reconciled(&stored.replica, echo, (party.end, now), 0).replica;
            let own = of_device(hot.record()).and_then(content::of_presence);
            stored.replica.observe(own.as_ref(), party.end, now);
            changes.store(stored, true)?;
        }
        Ok(changes.writes)
    }

    /// Commits what comes of both ends' replicas together with the item itself. Gives back what is to become of one that lies
    /// elsewhere.
    async fn merge(
        &self,
        device: &DeviceId,
        party: &Party,
        incoming: Incoming,
        hot: &mut Hot,
    ) -> Result<Option<Content>, Refused> {
        let (item, now) = (&incoming.item, self.now());
        let held = self.held(item, party.end, hot)?;
        let mut changes = Changes::new(self.shard.rows(), party, now);
        let mut stored = changes.load(item)?;
        if let Held::Here(content) = &held {
            stored.replica.observe(content.as_ref(), party.end, now);
        }
        let bytes_max = self.shard.common.config.rules.shadow.document_bytes;
        let merged = reconciled(&stored.replica, &incoming, (party.end, now), bytes_max);
        let is_news = merged.replica != incoming.replica && item.is_written_at(party.end);
        if matches!(item, Item::Device(_)) {
            if is_news && stored.queued > 0 && !changes.is_queued(&stored)? {
                // It was acknowledged and not taken: the device was not the site's then.
                changes.resend(Some(device))?;
            }
            if !merged.replica.exists() {
                changes.writes.push(rows::put(
                    Table::Replica,
                    rows::home_key(device),
                    &party.site,
                )?);
            }
        }
        let wanted = merged.replica.content();
        stored.replica = merged.replica;
        changes.clashed(item, merged.clashes)?;
        changes.store(stored, is_news)?;
        let received = Received {
            item: item.clone(),
            writes: Mutex::new(changes.writes),
        };
        let Held::Here(held) = held else {
            self.store(received.writes.into_inner()).await?;
            self.show(device, party, hot).await?;
            return Ok(wanted.filter(|_| !matches!(item, Item::Presence(_))));
        };
        let regroups = |path: &String| has(held.as_ref(), path) != has(wanted.as_ref(), path);
        let has_new_rights = incoming.guarded.iter().any(regroups);
        if let Some(input) = self.input(party, &incoming, (held, wanted), hot)? {
            let turn = Turn {
                received: Some(&received),
                ..*self
            };
            let obsolete = replaced_deltas(device, &input).filter(|_| party.end == End::Site);
            turn.apply(input, None, hot).await?;
            if let Some(obsolete) = obsolete {
                self.shard.common.outbox.drop_obsolete(vec![obsolete]).await;
            }
        }
        self.store(received.writes.into_inner()).await?;
        let session = hot.record().and_then(|record| record.session.as_ref());
        if let Some(session) = session.filter(|_| has_new_rights) {
            // The policies of groups are read when a device connects.
            let outbox = &self.shard.common.outbox;
            outbox.evict(
                self.slot.id(),
                session.epoch,
                session.gateway,
                EvictReason::Administrative,
            );
        }
        Ok(None)
    }

    /// What makes a record or a shadow as it is wanted; `None` if it is.
    fn input(
        &self,
        party: &Party,
        incoming: &Incoming,
        (held, wanted): (Option<Content>, Option<Content>),
        hot: &mut Hot,
    ) -> Result<Option<Input>, Refused> {
        let is_same = content::is_same(held.as_ref(), wanted.as_ref());
        if let Item::Shadow(_, kind) = &incoming.item {
            if is_same {
                return Ok(None);
            }
            let current = hot.load_shadow(self.shard, self.slot, kind)?;
            let contents = (held.unwrap_or_default(), wanted);
            return shadow_input(
                kind.clone(),
                current,
                contents,
                (incoming.version, self.now()),
            )
            .map(Some);
        }
        let site = of_device(hot.record()).map(|record| record.attributes.site.as_ref());
        if is_same && site.is_none_or(|site| site == Some(&party.site)) {
            return Ok(None);
        }
        let Some(wanted) = wanted else {
            return Ok(Some(Input::Delete { if_match: None }));
        };
        let (mut said, listed) = content::record(&wanted).ok_or(Refused::Unreadable)?;
        said.site = Some(party.site.clone());
        Ok(Some(Input::Mirror(Box::new(Mirror::Record(said, listed)))))
    }
}

/// Where an item is.
enum Held {
    /// In the rows of the device, with these members; `None` if it does not exist.
    Here(Option<Content>),
    /// Only its replica is with the device.
    Elsewhere,
}

/// The queued deltas that a new `desired` from the cloud replaces. They may carry a change that the cloud has withdrawn.
fn replaced_deltas(device: &DeviceId, input: &Input) -> Option<Obsolete> {
    let Input::Mirror(mirror) = input else {
        return None;
    };
    let Mirror::Shadow {
        kind,
        current,
        next,
    } = mirror.as_ref()
    else {
        return None;
    };
    let desired = |shadow| configurations::Held::of(shadow).desired;
    (desired(current) != desired(next))
        .then(|| Obsolete::deltas_before(device, kind.clone(), next.version()))
}

fn has(content: Option<&Content>, path: &str) -> bool {
    content.is_some_and(|content| content.contains_key(path))
}

fn weight(write: &Write) -> usize {
    match &write.operation {
        Operation::Put(value) => 64 + value.len(),
        Operation::Delete | Operation::DeletePrefix => 64,
    }
}

fn shadow_input(
    kind: ShadowKind,
    current: Shadow,
    (held, wanted): (Content, Option<Content>),
    (version, now): (u64, Timestamp),
) -> Result<Input, Refused> {
    let Some(wanted) = wanted else {
        let request = Request {
            shadow: kind,
            verb: Verb::Delete,
            payload: bytes::Bytes::new(),
            origin: Origin::Http,
        };
        return Ok(Input::Shadow { current, request });
    };
    let document = content::document(&wanted, &held);
    let next = document.and_then(|document| current.succeeded_by(document, version, now).ok());
    let next = next.ok_or(Refused::Unreadable)?;
    Ok(Input::Mirror(Box::new(Mirror::Shadow {
        kind,
        current,
        next,
    })))
}

/// The rows for an item that lies elsewhere and is so now.
pub(crate) fn observe_elsewhere(
    shard: &Shard,
    party: &Party,
    item: &Item,
    content: &Content,
) -> Result<Vec<Write>, Refused> {
    let mut changes = Changes::new(shard.rows(), party, shard.common.clock.shared());
    // Two who changed a certificate at once may say so in the other order.
    let known = changes.load(item)?.replica.content();
    if content::is_revoked(content) || !known.as_ref().is_some_and(content::is_revoked) {
        changes.observe(item, Some(content))?;
    }
    Ok(changes.writes)
}
