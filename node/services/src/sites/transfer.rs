//! What both ends do alike: find what goes out next, and take in what came.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;
use umbel_actors::{
    Refused,
    sites::{Change, Incoming, Party, Ticket, Verdict},
};
use umbel_core::{
    access::Rights,
    catalog::Kind,
    escalation::Grant,
    ids::DeviceId,
    lists::ListId,
    shadow::ShadowKind,
    sites::{End, Item, Replica, content},
};

use super::{SiteService, model::LinkError};

/// Devices that are worked on at once: they share entries of the log.
const AT_ONCE: usize = 64;
/// How long a batch waits for reviews.
const REVIEWS_WITHIN: Duration = Duration::from_secs(2);
/// Entries of a shard's outbox that are counted with each batch.
pub(super) const COUNTED_MAX: u32 = 1_000;

/// What goes to the other end next.
#[derive(Default)]
pub(super) struct Outgoing {
    pub(super) changes: Vec<(Ticket, Change)>,
    /// Changes behind these.
    pub(super) waiting: u64,
    /// Whether anything was worked off, though it may not be sent yet.
    pub(super) has_reviewed: bool,
}

/// What has to be taken in one after the other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Device(DeviceId),
    List(String),
    Other,
}

impl Lane {
    fn of(change: &Change) -> Self {
        match (change, change.item()) {
            (Change::Item { .. }, Item::Entry(list, _)) => Self::List(list.clone()),
            (_, item) => item.device().cloned().map_or(Self::Other, Self::Device),
        }
    }
}

impl SiteService {
    /// About so many bytes of what the other end lacks.
    pub(super) async fn outgoing(&self, party: &Party, bytes: u32) -> Result<Outgoing, LinkError> {
        let (rows, until) = (self.rows()?, Instant::now() + REVIEWS_WITHIN);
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

    /// Has owners queue what the other end may lack of some devices and entries; whether any was done.
    async fn review(&self, party: &Party, reviews: Vec<(Ticket, Item)>) -> Result<bool, LinkError> {
        let (mut devices, mut lists) = (Vec::new(), BTreeMap::<_, (Vec<_>, BTreeMap<_, _>)>::new());
        for (ticket, item) in reviews {
            if let Item::Entry(list, id) = item {
                let (tickets, entries) = lists.entry(list).or_default();
                tickets.push(ticket);
                entries.insert(id, None);
            } else if let Some(device) = item.device() {
                devices.push(self.review_device(party, device.clone(), ticket));
            }
        }
        let devices: Vec<_> = stream::iter(devices)
            .buffer_unordered(AT_ONCE)
            .collect()
            .await;
        let mut done: Vec<_> = devices.into_iter().flatten().collect();
        for (list, (tickets, entries)) in lists {
            if self.entries(party, list, entries).await == Verdict::Settled {
                done.extend(tickets);
            }
        }
        let receipts: Vec<_> = done
            .into_iter()
            .map(|ticket| (ticket, Verdict::Settled))
            .collect();
        let has_any = !receipts.is_empty();
        self.rows()?.settle(party, receipts).await?;
        Ok(has_any)
    }

    /// Gives the ticket back if it is done.
    async fn review_device(
        &self,
        party: &Party,
        device: DeviceId,
        ticket: Ticket,
    ) -> Option<Ticket> {
        let reviewed = async {
            if self.rows()?.review(party, &device).await? {
                self.certificates.share_all_of(&device).await?;
            }
            Ok(Verdict::Settled)
        };
        let reviewed: Result<_, LinkError> = Box::pin(reviewed).await;
        if reviewed == Err(Refused::Quarantined.into()) {
            // Nothing else of its shard would go. Its next change is sent like any other.
            tracing::warn!(site = party.site, %device, "site sync skips a quarantined device");
            return Some(ticket);
        }
        (verdict(party, reviewed) == Verdict::Settled).then_some(ticket)
    }

    /// Takes in changes of the other end; what became of each.
    pub(super) async fn incoming(&self, party: &Party, changes: Vec<Change>) -> Vec<Verdict> {
        let mut verdicts = vec![Verdict::Later; changes.len()];
        let mut lanes = BTreeMap::<_, Vec<_>>::new();
        for (place, change) in changes.into_iter().enumerate() {
            lanes
                .entry(Lane::of(&change))
                .or_default()
                .push((place, change));
        }
        let guarded = if lanes.is_empty() {
            BTreeSet::new()
        } else {
            self.guarded()
        };
        let mut work = Vec::new();
        for (lane, changes) in lanes {
            work.push(Box::pin(self.lane(party, lane, changes, &guarded)));
        }
        let done: Vec<_> = stream::iter(work).buffer_unordered(AT_ONCE).collect().await;
        for (place, verdict) in done.into_iter().flatten() {
            if let Some(kept) = verdicts.get_mut(place) {
                *kept = verdict;
            }
        }
        verdicts
    }

    async fn lane(
        &self,
        party: &Party,
        lane: Lane,
        changes: Vec<(usize, Change)>,
        guarded: &BTreeSet<String>,
    ) -> Vec<(usize, Verdict)> {
        if let Lane::List(list) = lane {
            let (places, changes): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
            let mut entries = BTreeMap::new();
            for change in changes {
                if let Change::Item {
                    item: Item::Entry(_, id),
                    replica,
                    ..
                } = change
                {
                    entries.insert(id, Some(replica));
                }
            }
            let verdict = self.entries(party, list, entries).await;
            return places.into_iter().map(|place| (place, verdict)).collect();
        }
        let mut verdicts = Vec::new();
        for (place, change) in changes {
            let taken = Box::pin(self.take(party, change, guarded)).await;
            verdicts.push((place, verdict(party, taken)));
        }
        verdicts
    }

    async fn entries(
        &self,
        party: &Party,
        name: String,
        entries: BTreeMap<String, Option<Replica>>,
    ) -> Verdict {
        let site = party.site.clone();
        let taken = async {
            self.rows()?
                .receive_entries(&ListId { site, name }, entries)
                .await?;
            Ok(Verdict::Settled)
        };
        verdict(party, taken.await)
    }

    async fn take(
        &self,
        party: &Party,
        change: Change,
        guarded: &BTreeSet<String>,
    ) -> Result<Verdict, LinkError> {
        let rows = self.rows()?;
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
        let is_record = matches!(item, Item::Device(_));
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
        if let (End::Site, Item::Shadow(device, ShadowKind::Classic)) = (party.end, &item) {
            ordered = router.ordered_state(device).await?;
        }
        // If this node dies between the two steps, the change is not acknowledged, and comes again.
        let (verdict, wanted) = rows.receive(party, incoming).await?;
        match (item, wanted) {
            (Item::Certificate(device, id), Some(wanted)) => {
                self.certificates
                    .mirror_certificate(party, (device, id), &wanted)
                    .await?;
            },
            (Item::Ban(device), Some(wanted)) => {
                self.certificates.mirror_ban(device, &wanted).await?
            },
            (Item::Shadow(device, _), _) => {
                if let Some(before) = ordered {
                    router.send_changed_orders(&device, &before).await?;
                }
            },
            (_, _) => {},
        }
        Ok(verdict)
    }

    /// The group memberships that a site may not change. A site has no permission to grant policies.
    fn guarded(&self) -> BTreeSet<String> {
        self.certificates.catalog.read(|catalog| {
            let groups = catalog.list(Kind::Group, None).map(|(name, _)| name);
            let groups = groups.filter(|group| {
                let grant = Grant::Membership {
                    device: None,
                    group,
                    joins: true,
                };
                Rights::none().check(catalog, grant).is_err()
            });
            groups.map(content::group_member).collect()
        })
    }
}

fn verdict(party: &Party, outcome: Result<Verdict, LinkError>) -> Verdict {
    outcome.unwrap_or_else(|error| {
        tracing::debug!(site = party.site, %error, "a change has to wait");
        Verdict::Later
    })
}
