//! Site sync in the device actor: merges remote changes and queues local ones.

mod foreign;
mod job;

use std::collections::BTreeSet;

use parking_lot::Mutex;
use umbel_core::{
    configurations,
    device::{DeviceRecord, Input, Kind, Mirror, RecordChange},
    ids::DeviceId,
    rollouts::execution::Obsolete,
    shadow::{Origin, Request, Shadow, ShadowKind, Verb},
    sites::{Content, SyncItem, SyncSide, content},
    time::Timestamp,
};
use umbel_storage::table::{Operation, Table, Write};

pub(crate) use self::job::{SyncCommand, run_sync_job};
use super::{cache::DeviceCache, decide::CommandContext};
use crate::{
    model::Refused,
    ports::EvictReason,
    records,
    shard::Shard,
    sites::{
        change_tracking::{self, PendingChange, filter_device_record, party_of},
        merge_rules::reconcile_incoming,
        rows::{self, SiteWrites, StoredReplica},
        rpc::{Incoming, Job, LinkedSite, SiteResponse, Verdict},
    },
};

/// Size at which a review commits its pending writes.
const COMMIT_BYTES: usize = 512 << 10;

/// The writes for a received item, until they join a commit.
pub(crate) struct Received {
    item: SyncItem,
    writes: Mutex<Vec<Write>>,
}

impl CommandContext<'_> {
    pub(super) async fn sync(
        &self,
        SyncCommand(job, asker): SyncCommand,
        hot: &mut DeviceCache,
    ) -> Result<(), Refused> {
        let device = self.slot.id().as_device().ok_or(Refused::NotListed)?;
        let told = match job {
            Job::Receive(party, incoming) => self.receive(&device, &party, *incoming, hot).await?,
            Job::Review(party) => SiteResponse::Done(self.review(&device, &party, hot).await?),
            Job::Show(party) => self
                .mirror_presence(&device, &party, hot)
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
                let changes = SiteWrites::new(self.shard.rows(), &party, self.now());
                SiteResponse::Done(changes.is_leaving(&device)?)
            },
        };
        self.shard.ensure_term(self.term)?;
        drop(asker.send(told));
        Ok(())
    }

    /// Builds the site sync writes that are committed with a decision.
    pub(super) fn sync_writes(
        &self,
        before: Option<&DeviceRecord>,
        next: Option<&(RecordChange, Option<(ShadowKind, Shadow)>)>,
        now: Timestamp,
    ) -> Result<Vec<Write>, Refused> {
        let Some((record, shadow)) = next.filter(|_| !self.shard.sites.is_empty()) else {
            return Ok(Vec::new());
        };
        let step = PendingChange {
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

    /// The local content of an item.
    fn held(
        &self,
        item: &SyncItem,
        end: SyncSide,
        hot: &mut DeviceCache,
    ) -> Result<ItemLocation, Refused> {
        Ok(match item {
            SyncItem::Device(_) => {
                ItemLocation::Here(filter_device_record(hot.record()).map(content::encode_record))
            },
            SyncItem::Shadow(_, kind) => ItemLocation::Here(content::encode_shadow(
                &hot.load_shadow(self.shard, self.slot, kind)?,
            )),
            SyncItem::Presence(_) if end == SyncSide::Site => ItemLocation::Here(
                filter_device_record(hot.record()).and_then(content::encode_presence),
            ),
            SyncItem::Presence(_)
            | SyncItem::Certificate(..)
            | SyncItem::Ban(_)
            | SyncItem::Entry(..)
            | SyncItem::Resource(..) => ItemLocation::Elsewhere,
        })
    }

    /// Updates all replicas of the device and returns `true` if it belongs to the site. Otherwise
    /// its items are deleted at the site.
    async fn review(
        &self,
        device: &DeviceId,
        party: &LinkedSite,
        hot: &mut DeviceCache,
    ) -> Result<bool, Refused> {
        let is_ours = party_of(self.shard, device, hot.record())?.as_ref() == Some(party);
        if let Some(record) = filter_device_record(hot.record())
            .filter(|one| is_ours && one.attributes.site.is_none())
        {
            // Any change assigns the device to the site.
            let same = Mirror::Record(record.attributes.clone(), record.listed);
            self.apply(Input::Mirror(Box::new(same)), None, hot).await?;
        }
        let mut changes = SiteWrites::new(self.shard.rows(), party, self.now());
        for item in self.items(device, party, is_ours)? {
            match (&item, is_ours) {
                (SyncItem::Device(_), false) => changes.move_out(&item)?,
                (SyncItem::Shadow(..), false) => changes.observe(&item, None)?,
                (SyncItem::Presence(_), false) => changes.forget(&item),
                (_, false) => {},
                (_, true) => {
                    if let ItemLocation::Here(content) = self.held(&item, party.end, hot)? {
                        changes.observe(&item, content.as_ref())?;
                    }
                },
            }
            if changes.writes.iter().map(weight).sum::<usize>() >= COMMIT_BYTES {
                self.store(std::mem::take(&mut changes.writes)).await?;
            }
        }
        self.store(changes.writes).await?;
        self.mirror_presence(device, party, hot).await?;
        Ok(is_ours)
    }

    /// Returns the device's items that have or need a replica, starting with the device record.
    fn items(
        &self,
        device: &DeviceId,
        party: &LinkedSite,
        is_ours: bool,
    ) -> Result<BTreeSet<SyncItem>, Refused> {
        let (stored, mut items) = (self.shard.rows(), BTreeSet::new());
        let prefix = rows::replica_prefix(&party.site, Some(device));
        rows::scan_while(stored, (Table::Replica, &prefix), None, |_, value| {
            items.insert(rows::decode::<StoredReplica>(stored, value)?.item);
            Ok(true)
        })?;
        if is_ours {
            items.extend([
                SyncItem::Device(device.clone()),
                SyncItem::Presence(device.clone()),
            ]);
            let prefix = format!("{device}\0");
            rows::scan_while(stored, (Table::Shadow, &prefix), None, |name, _| {
                let shadow = records::parse_shadow_key(&[prefix.as_bytes(), name].concat());
                items.extend(shadow.map(|(_, kind)| SyncItem::Shadow(device.clone(), kind)));
                Ok(true)
            })?;
        }
        Ok(items)
    }

    /// In the cloud, copies the presence that the site last reported into the record.
    async fn mirror_presence(
        &self,
        device: &DeviceId,
        party: &LinkedSite,
        hot: &mut DeviceCache,
    ) -> Result<(), Refused> {
        let site = hot.record().and_then(|one| one.attributes.site.as_ref());
        if party.end == SyncSide::Site || site != Some(&party.site) {
            return Ok(());
        }
        let mark = self.shard.sites.get(&party.site);
        let stored = SiteWrites::new(self.shard.rows(), party, self.now())
            .load(&SyncItem::Presence(device.clone()))?;
        let said = stored.replica.content().filter(|_| mark.is_some());
        let presence = Mirror::Presence {
            seen: said.as_ref().and_then(content::decode_value),
            is_silent: mark.is_some_and(|mark| mark.is_silent),
        };
        self.apply(Input::Mirror(Box::new(presence)), None, hot)
            .await
            .map(drop)
    }

    async fn receive(
        &self,
        device: &DeviceId,
        party: &LinkedSite,
        incoming: Incoming,
        hot: &mut DeviceCache,
    ) -> Result<SiteResponse, Refused> {
        let (item, theirs) = (&incoming.item, &incoming.replica);
        let is_record = matches!(item, SyncItem::Device(_));
        if self.shard.sites.get(&party.site).is_none() {
            return Ok(SiteResponse::Received((Verdict::Later, None)));
        }
        if !item.is_writable_by(party.end.other()) {
            if matches!(item, SyncItem::Presence(_)) {
                self.store(self.corrected_presence(party, &incoming, hot)?)
                    .await?;
            }
            return Ok(SiteResponse::Received((Verdict::Settled, None)));
        }
        // A site must not claim the ID of a cloud app.
        let is_app =
            party.end == SyncSide::Cloud && hot.record().is_some_and(|one| one.kind == Kind::App);
        let is_ours =
            !is_app && party_of(self.shard, device, hot.record())?.as_ref() == Some(party);
        // The cloud assigns devices to sites. A site may claim only IDs that are unused in the
        // cloud.
        let is_given = party.end == SyncSide::Site && is_record && theirs.exists();
        let is_free = !(is_ours || is_app)
            && filter_device_record(hot.record()).is_none()
            && (party.end == SyncSide::Site || !self.shard.rows().has_shadows(self.slot.id())?);
        let verdict = if is_ours || is_given || (is_free && is_record) {
            let content = self.merge(device, party, incoming, hot).await?;
            return Ok(SiteResponse::Received((Verdict::Settled, content)));
        } else if is_free && theirs.exists() {
            Verdict::Unknown
        } else {
            if party.end == SyncSide::Cloud {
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
        party: &LinkedSite,
        echo: &Incoming,
        hot: &DeviceCache,
    ) -> Result<Vec<Write>, Refused> {
        let now = self.now();
        let mut changes = SiteWrites::new(self.shard.rows(), party, now);
        let mut stored = changes.load(&echo.item)?;
        if echo.replica.exists() && !stored.replica.has_seen(&echo.replica) {
            stored.replica = reconcile_incoming(&stored.replica, echo, (party.end, now), 0).replica;
            let own = filter_device_record(hot.record()).and_then(content::encode_presence);
            stored.replica.observe(own.as_ref(), party.end, now);
            changes.store(stored, true)?;
        }
        Ok(changes.writes)
    }

    /// Merges both replicas and commits the result with the item. For an item stored elsewhere,
    /// returns its new content.
    async fn merge(
        &self,
        device: &DeviceId,
        party: &LinkedSite,
        incoming: Incoming,
        hot: &mut DeviceCache,
    ) -> Result<Option<Content>, Refused> {
        let (item, now) = (&incoming.item, self.now());
        let held = self.held(item, party.end, hot)?;
        let mut changes = SiteWrites::new(self.shard.rows(), party, now);
        let mut stored = changes.load(item)?;
        if let ItemLocation::Here(content) = &held {
            stored.replica.observe(content.as_ref(), party.end, now);
        }
        let bytes_max = self.shard.common.config.rules.shadow.document_bytes;
        let merged = reconcile_incoming(&stored.replica, &incoming, (party.end, now), bytes_max);
        let is_news = merged.replica != incoming.replica && item.is_writable_by(party.end);
        if matches!(item, SyncItem::Device(_)) {
            if is_news && stored.queued > 0 && !changes.is_queued(&stored)? {
                // The item was acknowledged but ignored, because the device did not belong to the
                // site then.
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
        changes.log_conflicts(item, merged.clashes)?;
        changes.store(stored, is_news)?;
        let received = Received {
            item: item.clone(),
            writes: Mutex::new(changes.writes),
        };
        let ItemLocation::Here(held) = held else {
            self.store(received.writes.into_inner()).await?;
            self.mirror_presence(device, party, hot).await?;
            return Ok(wanted.filter(|_| !matches!(item, SyncItem::Presence(_))));
        };
        let regroups = |path: &String| has(held.as_ref(), path) != has(wanted.as_ref(), path);
        let has_new_rights = incoming.guarded.iter().any(regroups);
        if let Some(input) = self.input(party, &incoming, (held, wanted), hot)? {
            let turn = CommandContext {
                received: Some(&received),
                ..*self
            };
            let obsolete = replaced_deltas(device, &input).filter(|_| party.end == SyncSide::Site);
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

    /// Builds the input that brings a record or shadow to the wanted content. Returns `None` if it
    /// already matches.
    fn input(
        &self,
        party: &LinkedSite,
        incoming: &Incoming,
        (held, wanted): (Option<Content>, Option<Content>),
        hot: &mut DeviceCache,
    ) -> Result<Option<Input>, Refused> {
        let is_same = content::has_same_values(held.as_ref(), wanted.as_ref());
        if let SyncItem::Shadow(_, kind) = &incoming.item {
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
        let site = filter_device_record(hot.record()).map(|record| record.attributes.site.as_ref());
        if is_same && site.is_none_or(|site| site == Some(&party.site)) {
            return Ok(None);
        }
        let Some(wanted) = wanted else {
            return Ok(Some(Input::Delete { if_match: None }));
        };
        let (mut said, listed) = content::decode_record(&wanted).ok_or(Refused::Unreadable)?;
        said.site = Some(party.site.clone());
        Ok(Some(Input::Mirror(Box::new(Mirror::Record(said, listed)))))
    }
}

/// The storage location of an item.
enum ItemLocation {
    /// In the device's rows, with these fields. `None` if it does not exist.
    Here(Option<Content>),
    /// Only the item's replica is stored with the device.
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
    let desired = |shadow| configurations::ConfigShadow::from_shadow(shadow).desired;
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
    let document = content::decode_document(&wanted, &held);
    let next = document.and_then(|document| current.replaced_with(document, version, now).ok());
    let next = next.ok_or(Refused::Unreadable)?;
    Ok(Input::Mirror(Box::new(Mirror::Shadow {
        kind,
        current,
        next,
    })))
}

/// Builds the replica writes for an item that is stored elsewhere.
pub(crate) fn observe_elsewhere(
    shard: &Shard,
    party: &LinkedSite,
    item: &SyncItem,
    content: &Content,
) -> Result<Vec<Write>, Refused> {
    let mut changes = SiteWrites::new(shard.rows(), party, shard.common.clock.shared());
    // Concurrent certificate changes may be reported out of order.
    let known = changes.load(item)?.replica.content();
    if content::is_revoked(content) || !known.as_ref().is_some_and(content::is_revoked) {
        changes.observe(item, Some(content))?;
    }
    Ok(changes.writes)
}
