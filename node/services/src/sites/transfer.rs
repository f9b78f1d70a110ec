//! Logic shared by site and cloud: collects outgoing changes and applies incoming ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;
use umbel_actors::{
    Refused,
    sites::{Change, Incoming, LinkedSite, Ticket, Verdict},
};
use umbel_core::{
    access::Permissions,
    catalog::Kind,
    escalation::Grant,
    ids::DeviceId,
    lists::ListId,
    shadow::ShadowKind,
    sites::{Replica, SyncItem, SyncSide, content},
};

use super::{SiteService, model::LinkError};

/// Devices are processed concurrently so that their writes share log entries.
const DEVICE_CONCURRENCY: usize = 64;
/// Maximum time that a batch spends on reviews.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of outbox entries counted per shard and batch.
pub(super) const COUNTED_MAX: u32 = 1_000;

/// The next batch for the other end.
#[derive(Default)]
pub(super) struct Outgoing {
    pub(super) changes: Vec<(Ticket, Change)>,
    /// Backlog after this batch.
    pub(super) waiting: u64,
    /// Set if a review completed, even if its changes are not sent yet.
    pub(super) has_reviewed: bool,
}

/// Ordering key. Changes with the same key are applied sequentially.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum OrderingKey {
    Device(DeviceId),
    List(String),
    Other,
}

impl OrderingKey {
    fn for_change(change: &Change) -> Self {
        match (change, change.item()) {
            (Change::Item { .. }, SyncItem::Entry(list, _)) => Self::List(list.clone()),
            (_, item) => item.device().cloned().map_or(Self::Other, Self::Device),
        }
    }
}

impl SiteService {
    /// Collects about `bytes` of unsent changes.
    pub(super) async fn collect_outgoing(
        &self,
        party: &LinkedSite,
        bytes: u32,
    ) -> Result<Outgoing, LinkError> {
        let (rows, until) = (self.site_store()?, Instant::now() + REVIEW_TIMEOUT);
        let mut has_reviewed = false;
        let collected = loop {
            let mut collected = rows.collect(party, bytes).await?;
            let reviews = std::mem::take(&mut collected.reviews);
            if reviews.is_empty() || Instant::now() >= until || !self.review(party, reviews).await?
            {
                break collected;
            }
            has_reviewed = true;
        };
        let mut waiting = 0;
        if collected.has_more {
            let all = rows.backlog(&party.site, COUNTED_MAX).await?.count;
            waiting = all.saturating_sub(collected.changes.len() as u64).max(1);
        }
        Ok(Outgoing {
            changes: collected.changes,
            waiting,
            has_reviewed,
        })
    }

    /// Has shard owners queue the state of these devices and list entries that the other end may
    /// lack. Returns `true` if any review completed.
    async fn review(
        &self,
        party: &LinkedSite,
        reviews: Vec<(Ticket, SyncItem)>,
    ) -> Result<bool, LinkError> {
        let (mut devices, mut lists) = (Vec::new(), BTreeMap::<_, (Vec<_>, BTreeMap<_, _>)>::new());
        for (ticket, item) in reviews {
            if let SyncItem::Entry(list, id) = item {
                let (tickets, entries) = lists.entry(list).or_default();
                tickets.push(ticket);
                entries.insert(id, None);
            } else if let Some(device) = item.device() {
                devices.push(self.review_device(party, device.clone(), ticket));
            }
        }
        let devices: Vec<_> = stream::iter(devices)
            .buffer_unordered(DEVICE_CONCURRENCY)
            .collect()
            .await;
        let mut done: Vec<_> = devices.into_iter().flatten().collect();
        for (list, (tickets, entries)) in lists {
            if self.apply_list_entries(party, list, entries).await == Verdict::Settled {
                done.extend(tickets);
            }
        }
        let receipts: Vec<_> = done
            .into_iter()
            .map(|ticket| (ticket, Verdict::Settled))
            .collect();
        let has_any = !receipts.is_empty();
        self.site_store()?.record_receipts(party, receipts).await?;
        Ok(has_any)
    }

    /// Reviews a device and returns the ticket on success.
    async fn review_device(
        &self,
        party: &LinkedSite,
        device: DeviceId,
        ticket: Ticket,
    ) -> Option<Ticket> {
        let reviewed = async {
            if self.site_store()?.review(party, &device).await? {
                self.certificates.sync_device_certificates(&device).await?;
            }
            Ok(Verdict::Settled)
        };
        let reviewed: Result<_, LinkError> = Box::pin(reviewed).await;
        if reviewed == Err(Refused::Quarantined.into()) {
            // Skip the device, or it would block its shard. Its next change is sent normally.
            tracing::warn!(site = party.site, %device, "site sync skips a quarantined device");
            return Some(ticket);
        }
        (defer_on_error(party, reviewed) == Verdict::Settled).then_some(ticket)
    }

    /// Applies the other end's changes and returns a result for each.
    pub(super) async fn apply_incoming(
        &self,
        party: &LinkedSite,
        changes: Vec<Change>,
    ) -> Vec<Verdict> {
        let mut verdicts = vec![Verdict::Later; changes.len()];
        let mut lanes = BTreeMap::<_, Vec<_>>::new();
        for (place, change) in changes.into_iter().enumerate() {
            lanes
                .entry(OrderingKey::for_change(&change))
                .or_default()
                .push((place, change));
        }
        let guarded = if lanes.is_empty() {
            BTreeSet::new()
        } else {
            self.protected_memberships()
        };
        let mut work = Vec::new();
        for (lane, changes) in lanes {
            work.push(Box::pin(
                self.apply_in_order(party, lane, changes, &guarded),
            ));
        }
        let done: Vec<_> = stream::iter(work)
            .buffer_unordered(DEVICE_CONCURRENCY)
            .collect()
            .await;
        for (place, verdict) in done.into_iter().flatten() {
            if let Some(kept) = verdicts.get_mut(place) {
                *kept = verdict;
            }
        }
        verdicts
    }

    async fn apply_in_order(
        &self,
        party: &LinkedSite,
        lane: OrderingKey,
        changes: Vec<(usize, Change)>,
        guarded: &BTreeSet<String>,
    ) -> Vec<(usize, Verdict)> {
        if let OrderingKey::List(list) = lane {
            let (places, changes): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
            let mut entries = BTreeMap::new();
            for change in changes {
                if let Change::Item {
                    item: SyncItem::Entry(_, id),
                    replica,
                    ..
                } = change
                {
                    entries.insert(id, Some(replica));
                }
            }
            let verdict = self.apply_list_entries(party, list, entries).await;
            return places.into_iter().map(|place| (place, verdict)).collect();
        }
        let mut verdicts = Vec::new();
        for (place, change) in changes {
            let taken = Box::pin(self.apply_change(party, change, guarded)).await;
            verdicts.push((place, defer_on_error(party, taken)));
        }
        verdicts
    }

    async fn apply_list_entries(
        &self,
        party: &LinkedSite,
        name: String,
        entries: BTreeMap<String, Option<Replica>>,
    ) -> Verdict {
        let site = party.site.clone();
        let taken = async {
            self.site_store()?
                .receive_entries(&ListId { site, name }, entries)
                .await?;
            Ok(Verdict::Settled)
        };
        defer_on_error(party, taken.await)
    }

    async fn apply_change(
        &self,
        party: &LinkedSite,
        change: Change,
        guarded: &BTreeSet<String>,
    ) -> Result<Verdict, LinkError> {
        let rows = self.site_store()?;
        let (item, replica, version) = match change {
            Change::Item {
                item,
                replica,
                version,
            } => (item, replica, version),
            Change::Conflict(conflict) => {
                rows.log(party, conflict, false).await?;
                return Ok(Verdict::Settled);
            },
        };
        let is_record = matches!(item, SyncItem::Device(_));
        let incoming = Incoming {
            item: item.clone(),
            replica,
            version,
            guarded: if is_record {
                guarded.clone()
            } else {
                BTreeSet::new()
            },
        };
        let (router, mut ordered) = (&self.certificates.router, None);
        if let (SyncSide::Site, SyncItem::Shadow(device, ShadowKind::Classic)) = (party.end, &item)
        {
            ordered = router.desired_command_state(device).await?;
        }
        // If this node crashes between the two steps, the unacknowledged change is resent.
        let (verdict, wanted) = rows.receive(party, incoming).await?;
        match (item, wanted) {
            (SyncItem::Certificate(device, id), Some(wanted)) => {
                self.certificates
                    .mirror_certificate(party, (device, id), &wanted)
                    .await?;
            },
            (SyncItem::Ban(device), Some(wanted)) => {
                self.certificates.mirror_ban(device, &wanted).await?;
            },
            (SyncItem::Shadow(device, _), _) => {
                if let Some(before) = ordered {
                    router.send_changed_commands(&device, &before).await?;
                }
            },
            (_, _) => {},
        }
        Ok(verdict)
    }

    /// The group memberships that a site may not change. A site has no permission to grant policies.
    fn protected_memberships(&self) -> BTreeSet<String> {
        self.certificates.catalog.read(|catalog| {
            let groups = catalog.list(Kind::Group, None).map(|(name, _)| name);
            let groups = groups.filter(|group| {
                let grant = Grant::Membership {
                    device: None,
                    group,
                    joins: true,
                };
                Permissions::none().check(catalog, grant).is_err()
            });
            groups.map(content::group_path).collect()
        })
    }
}

fn defer_on_error(party: &LinkedSite, outcome: Result<Verdict, LinkError>) -> Verdict {
    outcome.unwrap_or_else(|error| {
        tracing::debug!(site = party.site, %error, "a change has to wait");
        Verdict::Later
    })
}
