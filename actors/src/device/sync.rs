//! Site sync in the device actor: merges remote changes and queues local ones.

mod foreign;
mod in_service;
mod job;
mod shadows;

use std::collections::BTreeSet;

use parking_lot::Mutex;
use umbel_core::{
    device::{
        BindingEvent, CustomerChange, CustomerRequest, DeviceRecord, EditSource, Input, Kind,
        Mirror, RecordChange,
    },
    ids::DeviceId,
    shadow::{Shadow, ShadowKind},
    sites::{Content, Sighting, SyncItem, SyncSide, content},
    time::Timestamp,
};
use umbel_storage::table::{Operation, Table, Write};

pub(crate) use self::job::{SyncCommand, run_sync_job};
use self::shadows::{replaced_deltas, shadow_input};
use super::{cache::DeviceCache, decide::CommandContext};
use crate::{
    model::Refused,
    ports::EvictReason,
    records,
    shard::Shard,
    sites::{
        change_tracking::{self, PendingChange, filter_device_record, linked_site_of},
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
    pub(super) source: EditSource,
    writes: Mutex<Vec<Write>>,
}

impl CommandContext<'_> {
    pub(super) async fn sync(
        &self,
        SyncCommand(job, responder): SyncCommand,
        cache: &mut DeviceCache,
    ) -> Result<(), Refused> {
        let device = self.slot.id().as_device().ok_or(Refused::NotListed)?;
        let response = match job {
            Job::Receive(link, incoming) => self.receive(&device, &link, *incoming, cache).await?,
            Job::Review(link) => {
                SiteResponse::Done(self.reconcile_device(&device, &link, cache).await?)
            },
            Job::UpdatePresence(link) => self
                .mirror_presence(&device, &link, cache)
                .await
                .map(|()| SiteResponse::Done(true))?,
            Job::Observe(item, content) => {
                let link = linked_site_of(self.shard, &device, cache.record())?;
                let mut writes =
                    self.former_site_writes(&device, link.as_ref(), &item, &content)?;
                if let Some(link) = &link {
                    writes.extend(observe_external_item(self.shard, link, &item, &content)?);
                }
                self.store(writes).await?;
                SiteResponse::Done(true)
            },
            Job::IsLeaving(link) => {
                let site_writes = SiteWrites::new(self.shard.rows(), &link, self.now());
                SiteResponse::Done(site_writes.is_leaving(&device)?)
            },
        };

        self.shard.ensure_term(self.term)?;
        drop(responder.send(response));
        Ok(())
    }

    /// Builds the site sync writes that are committed with a decision.
    pub(super) fn sync_writes(
        &self,
        before: Option<&DeviceRecord>,
        next_state: Option<&(RecordChange, Option<(ShadowKind, Shadow)>)>,
        now: Timestamp,
    ) -> Result<Vec<Write>, Refused> {
        let Some((record, shadow)) = next_state.filter(|_| !self.shard.sites.is_empty()) else {
            return Ok(Vec::new());
        };

        let change = PendingChange {
            client: self.slot.id(),
            before,
            record,
            shadow: shadow.as_ref(),
            received: self.received.map(|received| &received.item),
        };

        let received = self
            .received
            .map(|received| std::mem::take(&mut *received.writes.lock()));
        let mut writes = received.unwrap_or_default();
        writes.extend(change_tracking::writes(self.shard, &change, now)?);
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

    async fn store_binding(&self, event: &BindingEvent) -> Result<(), Refused> {
        self.store(Vec::from_iter(self.binding_after(event)?)).await
    }

    /// The local content of an item.
    fn locate_item(
        &self,
        item: &SyncItem,
        side: SyncSide,
        cache: &mut DeviceCache,
    ) -> Result<ItemLocation, Refused> {
        Ok(match item {
            SyncItem::Device(_) => {
                ItemLocation::Here(filter_device_record(cache.record()).map(content::encode_record))
            },
            SyncItem::Shadow(_, kind) => ItemLocation::Here(content::encode_shadow(
                &cache.load_shadow(self.shard, self.slot, kind)?,
            )),
            SyncItem::Presence(_) if side == SyncSide::Site => ItemLocation::Here(
                filter_device_record(cache.record()).and_then(content::encode_presence),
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
    async fn reconcile_device(
        &self,
        device: &DeviceId,
        link: &LinkedSite,
        cache: &mut DeviceCache,
    ) -> Result<bool, Refused> {
        let belongs_to_site =
            linked_site_of(self.shard, device, cache.record())?.as_ref() == Some(link);
        if let Some(record) = filter_device_record(cache.record())
            .filter(|record| belongs_to_site && record.attributes.site.is_none())
        {
            // Any change assigns the device to the site.
            let unchanged = Mirror::Record(record.attributes.clone(), record.listed);
            self.apply(Input::Mirror(Box::new(unchanged)), None, cache)
                .await?;
        }

        let mut site_writes = SiteWrites::new(self.shard.rows(), link, self.now());
        for item in self.sync_items(device, link, belongs_to_site)? {
            match (&item, belongs_to_site) {
                (SyncItem::Device(_), false) => site_writes.move_out(&item)?,
                (SyncItem::Shadow(..), false) => site_writes.observe(&item, None)?,
                (SyncItem::Presence(_), false) => site_writes.forget(&item),
                (_, false) => {},
                // The ban may have changed while the device was at another site.
                (SyncItem::Ban(_), true) if link.side == SyncSide::Cloud => {
                    site_writes.store(site_writes.load(&item)?, true)?;
                },
                (_, true) => {
                    if let ItemLocation::Here(content) =
                        self.locate_item(&item, link.side, cache)?
                    {
                        site_writes.observe(&item, content.as_ref())?;
                    }
                },
            }
            if site_writes
                .writes
                .iter()
                .map(estimated_bytes)
                .sum::<usize>()
                >= COMMIT_BYTES
            {
                self.store(std::mem::take(&mut site_writes.writes)).await?;
            }
        }

        self.store(site_writes.writes).await?;
        self.mirror_presence(device, link, cache).await?;
        Ok(belongs_to_site)
    }

    /// Returns the device's items that have or need a replica, starting with the device record.
    fn sync_items(
        &self,
        device: &DeviceId,
        link: &LinkedSite,
        belongs_to_site: bool,
    ) -> Result<BTreeSet<SyncItem>, Refused> {
        let shard_rows = self.shard.rows();
        let mut items = BTreeSet::new();
        let prefix = rows::replica_prefix(&link.site, Some(device));
        rows::scan_while(shard_rows, Table::Replica, &prefix, None, |_, value| {
            items.insert(rows::decode::<StoredReplica>(shard_rows, value)?.item);
            Ok(true)
        })?;

        if belongs_to_site {
            items.extend([
                SyncItem::Device(device.clone()),
                SyncItem::Presence(device.clone()),
            ]);
            let prefix = format!("{device}\0");
            rows::scan_while(shard_rows, Table::Shadow, &prefix, None, |name, _| {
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
        link: &LinkedSite,
        cache: &mut DeviceCache,
    ) -> Result<(), Refused> {
        let site = cache
            .record()
            .and_then(|record| record.attributes.site.as_ref());
        if link.side == SyncSide::Site || site != Some(&link.site) {
            return Ok(());
        }

        let site_state = self.shard.sites.get(&link.site);
        let stored = SiteWrites::new(self.shard.rows(), link, self.now())
            .load(&SyncItem::Presence(device.clone()))?;
        let mirrored = stored.replica.content().filter(|_| site_state.is_some());
        let presence = Mirror::Presence {
            seen: mirrored.as_ref().and_then(content::decode_value),
            is_silent: site_state.is_some_and(|site_state| site_state.is_silent),
        };
        self.apply(Input::Mirror(Box::new(presence)), None, cache)
            .await
            .map(drop)
    }

    async fn receive(
        &self,
        device: &DeviceId,
        link: &LinkedSite,
        mut incoming: Incoming,
        cache: &mut DeviceCache,
    ) -> Result<SiteResponse, Refused> {
        let new_site = incoming.replica.new_site().filter(|site| !site.is_empty());
        let is_past_move = link.side == SyncSide::Cloud && incoming.replica.take_move_marker();
        let item = &incoming.item;
        let remote_replica = &incoming.replica;
        let is_record = matches!(item, SyncItem::Device(_));
        if self.shard.sites.get(&link.site).is_none() {
            return Ok(SiteResponse::Received((Verdict::RetryLater, None)));
        }
        if !item.is_writable_by(link.side.other()) {
            if matches!(item, SyncItem::Presence(_)) {
                self.store(self.corrected_presence(link, &incoming, cache)?)
                    .await?;
            }
            return Ok(SiteResponse::Received((Verdict::Settled, None)));
        }

        if is_record && self.must_report_before_move(device, link, &incoming)? {
            return Ok(SiteResponse::Received((Verdict::RetryLater, None)));
        }

        // A site must not claim the ID of a cloud app.
        let is_app = link.side == SyncSide::Cloud
            && cache
                .record()
                .is_some_and(|record| record.kind == Kind::App);
        let belongs_to_site =
            !is_app && linked_site_of(self.shard, device, cache.record())?.as_ref() == Some(link);
        // The cloud assigns devices to sites. A site may claim only IDs that are unused in the
        // cloud.
        let is_assigned = link.side == SyncSide::Site && is_record && remote_replica.exists();
        let is_unclaimed = !(belongs_to_site || is_app)
            && filter_device_record(cache.record()).is_none()
            && (link.side == SyncSide::Site || !self.shard.rows().has_shadows(self.slot.id())?);

        let verdict = if belongs_to_site || is_assigned || (is_unclaimed && is_record) {
            let sighting = Sighting::from_version(incoming.version);
            let is_new = cache.record().is_none();
            // The cloud sends a version with a deletion only if it still has the device.
            let is_move = link.side == SyncSide::Site && is_record && incoming.version > 0;
            if is_assigned {
                self.store_binding(&BindingEvent::Return).await?;
            }
            let content = self
                .merge(device, link, incoming, is_past_move, cache)
                .await?;
            if is_move && !is_assigned && cache.record().is_none() {
                self.store_binding(&BindingEvent::Move(new_site)).await?;
            }

            if is_assigned {
                self.mirror_in_service(device, link, sighting, is_new, cache)
                    .await?;
            } else if let Some(sighting) = sighting.filter(|_| is_record) {
                self.record_site_sighting(device, link, sighting, cache)
                    .await?;
            }
            return Ok(SiteResponse::Received((Verdict::Settled, content)));
        } else if is_unclaimed && remote_replica.exists() {
            Verdict::Unknown
        } else {
            if link.side == SyncSide::Cloud {
                if let Some(revoked) = self.late_revocation(device, link, &incoming)? {
                    return Ok(SiteResponse::Received((Verdict::Settled, Some(revoked))));
                }
                self.record_late_presence(device, link, &incoming, cache)
                    .await?;
                self.store(self.rejection_writes(device, link, &incoming, cache)?)
                    .await?;
            }
            Verdict::Settled
        };
        Ok(SiteResponse::Received((verdict, None)))
    }

    /// At the site: overrules presence that the cloud has from before a restore or from another machine.
    fn corrected_presence(
        &self,
        link: &LinkedSite,
        incoming: &Incoming,
        cache: &DeviceCache,
    ) -> Result<Vec<Write>, Refused> {
        let now = self.now();
        let mut site_writes = SiteWrites::new(self.shard.rows(), link, now);
        let mut stored = site_writes.load(&incoming.item)?;

        if incoming.replica.exists() && !stored.replica.has_seen(&incoming.replica) {
            stored.replica =
                reconcile_incoming(&stored.replica, incoming, link.side, now, 0).replica;
            let local_presence =
                filter_device_record(cache.record()).and_then(content::encode_presence);
            stored
                .replica
                .observe(local_presence.as_ref(), link.side, now);
            site_writes.store(stored, true)?;
        }
        Ok(site_writes.writes)
    }

    /// Merges both replicas and commits the result with the item. For an item stored elsewhere,
    /// returns its new content.
    async fn merge(
        &self,
        device: &DeviceId,
        link: &LinkedSite,
        incoming: Incoming,
        is_past_move: bool,
        cache: &mut DeviceCache,
    ) -> Result<Option<Content>, Refused> {
        let item = &incoming.item;
        let now = self.now();
        let local = self.locate_item(item, link.side, cache)?;
        let mut site_writes = SiteWrites::new(self.shard.rows(), link, now);
        let mut stored = site_writes.load(item)?;
        if let ItemLocation::Here(content) = &local {
            stored.replica.observe(content.as_ref(), link.side, now);
        }

        let bytes_max = self.shard.common.config.rules.shadow_limits.document_bytes;
        let mut merged = reconcile_incoming(&stored.replica, &incoming, link.side, now, bytes_max);
        // A restore has undone the move. Its deletion at the site must not delete the device here.
        if is_past_move && let ItemLocation::Here(content) = &local {
            merged.replica.observe(content.as_ref(), link.side, now);
        }
        let must_send = merged.replica != incoming.replica && item.is_writable_by(link.side);

        if matches!(item, SyncItem::Device(_)) {
            if incoming.replica.is_recreation_of(&stored.replica) {
                self.release_customers(cache).await?;
            }
            if must_send && stored.queued_at > 0 && !site_writes.is_queued(&stored)? {
                // The item was acknowledged but ignored, because the device did not belong to the
                // site then.
                site_writes.resend(Some(device))?;
            }
            // A deletion and recreation in the cloud has reset the presence there.
            if link.side == SyncSide::Site
                && merged.replica.exists()
                && merged.replica.may_be_deleted_after(&stored.replica)
                && cache.record().is_some_and(DeviceRecord::is_local)
            {
                let presence = site_writes.load(&SyncItem::Presence(device.clone()))?;
                site_writes.store(presence, true)?;
            }
            if !merged.replica.exists() {
                site_writes.writes.push(rows::put(
                    Table::Replica,
                    rows::home_site_key(device),
                    &link.site,
                )?);
            }
        }

        // Storing the replica replaces its queued entry, which may announce that the device is in service.
        // A site that has replaced the record no longer has the last announcement.
        let must_announce = matches!(item, SyncItem::Device(_))
            && link.side == SyncSide::Cloud
            && merged.replica.exists()
            && cache.record().is_some_and(DeviceRecord::is_in_service)
            && (merged.replica.may_be_deleted_after(&stored.replica)
                || site_writes.is_queued(&stored)?);

        let source = if merged.replica.may_be_deleted_after(&stored.replica) {
            EditSource::LinkAfterDeletion
        } else {
            EditSource::Link
        };
        let merged_content = merged.replica.content();
        stored.replica = merged.replica;
        site_writes.log_conflicts(item, merged.conflicts)?;
        site_writes.store(stored, must_send || must_announce)?;
        let received = Received {
            item: item.clone(),
            source,
            writes: Mutex::new(site_writes.writes),
        };

        let ItemLocation::Here(local) = local else {
            self.store(received.writes.into_inner()).await?;
            self.mirror_presence(device, link, cache).await?;
            return Ok(merged_content.filter(|_| !matches!(item, SyncItem::Presence(_))));
        };

        let changes_group =
            |path: &String| has(local.as_ref(), path) != has(merged_content.as_ref(), path);
        let has_new_permissions = incoming.protected_fields.iter().any(changes_group);
        if let Some(input) = self.input_for_merge(link, &incoming, local, merged_content, cache)? {
            let context = CommandContext {
                received: Some(&received),
                ..*self
            };
            let obsolete = replaced_deltas(device, &input).filter(|_| link.side == SyncSide::Site);
            context.apply(input, None, cache).await?;
            if let Some(obsolete) = obsolete {
                self.shard.common.outbox.drop_obsolete(vec![obsolete]).await;
            }
        }
        self.store(received.writes.into_inner()).await?;

        let session = cache.record().and_then(|record| record.session.as_ref());
        if let Some(session) = session.filter(|_| has_new_permissions) {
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

    /// The cloud merges a deletion and a recreation between two exchanges as an edit, but the ownership ends.
    async fn release_customers(&self, cache: &mut DeviceCache) -> Result<(), Refused> {
        if cache
            .record()
            .is_some_and(|record| record.customers.is_some())
        {
            let release = CustomerRequest {
                customer: None,
                change: CustomerChange::Release,
            };
            self.apply(Input::Customers(release), None, cache).await?;
        }
        Ok(())
    }

    /// Builds the input that brings a record or shadow to the wanted content. Returns `None` if it
    /// already matches.
    fn input_for_merge(
        &self,
        link: &LinkedSite,
        incoming: &Incoming,
        local_content: Option<Content>,
        merged_content: Option<Content>,
        cache: &mut DeviceCache,
    ) -> Result<Option<Input>, Refused> {
        let is_same = content::has_same_values(local_content.as_ref(), merged_content.as_ref());
        if let SyncItem::Shadow(_, kind) = &incoming.item {
            if is_same {
                return Ok(None);
            }
            let current = cache.load_shadow(self.shard, self.slot, kind)?;
            return shadow_input(
                kind.clone(),
                current,
                &local_content.unwrap_or_default(),
                merged_content,
                incoming.version,
                self.now(),
            )
            .map(Some);
        }

        let site =
            filter_device_record(cache.record()).map(|record| record.attributes.site.as_ref());
        if is_same && site.is_none_or(|site| site == Some(&link.site)) {
            return Ok(None);
        }

        let Some(merged_content) = merged_content else {
            return Ok(Some(Input::Delete { if_match: None }));
        };
        let (mut attributes, listed) =
            content::decode_record(&merged_content).ok_or(Refused::Unreadable)?;
        attributes.site = Some(link.site.clone());
        Ok(Some(Input::Mirror(Box::new(Mirror::Record(
            attributes, listed,
        )))))
    }
}

/// The storage location of an item.
enum ItemLocation {
    /// In the device's rows, with these fields. `None` if it does not exist.
    Here(Option<Content>),
    /// Only the item's replica is stored with the device.
    Elsewhere,
}

fn has(content: Option<&Content>, path: &str) -> bool {
    content.is_some_and(|content| content.contains_key(path))
}

fn estimated_bytes(write: &Write) -> usize {
    match &write.operation {
        Operation::Put(value) => 64 + value.len(),
        Operation::Delete | Operation::DeletePrefix => 64,
    }
}

/// Builds the replica writes for an item that is stored elsewhere.
pub(crate) fn observe_external_item(
    shard: &Shard,
    link: &LinkedSite,
    item: &SyncItem,
    content: &Content,
) -> Result<Vec<Write>, Refused> {
    let mut site_writes = SiteWrites::new(shard.rows(), link, shard.common.clock.shared());
    // Concurrent certificate changes may be reported out of order.
    let stored = site_writes.load(item)?.replica.content();
    if content::is_revoked(content) || !stored.as_ref().is_some_and(content::is_revoked) {
        site_writes.observe(item, Some(content))?;
    }
    Ok(site_writes.writes)
}
