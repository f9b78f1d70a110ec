//! Shared subscriptions: one member in the cluster gets each message. [`umbel_core::share`] selects
//! the next candidate, and [`offer`] sends the offers. A group with a persistent member has a [`queue`] instead.

mod offer;
mod queue;
mod receive;
mod remote_inflight;

use std::{sync::Arc, time::Duration};

use tokio::time::{self, Instant};
use umbel_core::{
    ids::NodeId,
    message::{Message, Qos},
    share::{MemberPlacement, MemberReadiness, MemberSearch, OfferResult, SearchOutcome},
    topic::Filter,
};

use self::{offer::LocalOffer, queue::AppendOutcome};
pub(crate) use self::{
    queue::{GroupQueues, Lease, backlog_message, describe as describe_queues},
    remote_inflight::SharedBackups,
};
use super::{
    Routing,
    routes::{Envelope, RemoteMatches},
};
use crate::broker::{
    mailbox::Mailbox,
    metrics::{self, DropReason},
    peers::{
        PeerNotification,
        routes::{self as wire, Dest},
    },
    retry::RetryPolicy,
    settled::Settled,
    ticket::{Outcome, Pending, start_settled},
};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The location of group members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberLocation {
    Local,
    Remote(Dest),
}

/// The known locations of a group's members.
struct MemberLookup {
    placements: Vec<MemberPlacement<MemberLocation>>,
    /// The table's shard loss counter at the time of the lookup.
    shard_losses: u64,
}

impl Routing {
    /// Delivers a message to one member of each group, synchronously where possible. A group
    /// without members yields `fallback`, the outcome of the other deliveries.
    pub(super) fn share_with_groups(
        self: &Arc<Self>,
        message: &Arc<Message>,
        filters: Vec<Filter>,
        retry_policy: RetryPolicy,
        fallback: Outcome,
    ) -> Pending {
        let mut combined = Pending::Ready(fallback);
        for filter in filters {
            let envelope = self.new_envelope(message, retry_policy);
            if message.qos == Qos::AtMostOnce {
                combined =
                    combined.and(Pending::Ready(self.share_at_most_once(&envelope, &filter)));
                continue;
            }
            combined = combined.and(Arc::clone(self).share_with_group(envelope, filter, fallback));
        }
        combined
    }

    /// After an unconfirmed offer, only the publisher may retry.
    fn share_with_group(
        self: Arc<Self>,
        envelope: Envelope,
        filter: Filter,
        fallback: Outcome,
    ) -> Pending {
        start_settled(Box::pin(async move {
            let mut search = MemberSearch::default();
            let timeout = envelope.retry_policy.owner_timeout();
            let outcome = self
                .find_member(&envelope, &filter, &mut search, timeout)
                .await;
            let Some(outcome) = outcome else {
                return self.publish_to_queue(envelope, filter).await;
            };
            match outcome {
                Outcome::NoMatch => {
                    let has_members = !self.locate_members(&filter).placements.is_empty();
                    metrics::dropped(DropReason::NotAuthorized, has_members.into());
                    return Settled::new(fallback);
                },
                Outcome::Done => {},
                Outcome::QuotaExceeded | Outcome::TooLarge => {
                    metrics::dropped(DropReason::QueueFull, 1);
                    let reports_failure = matches!(
                        envelope.retry_policy,
                        RetryPolicy::Never | RetryPolicy::Bridge
                    );
                    if !(reports_failure && self.has_connected_member(&filter)) {
                        return Settled::DONE; // as with any subscriber whose queue is full
                    }
                },
                Outcome::Unavailable => metrics::dropped(DropReason::NodeUnreachable, 1),
            }
            if search.outcome() == SearchOutcome::Unconfirmed {
                return Settled::FAILED;
            }

            Settled::with_retry(outcome, move |_| {
                self.share_with_group(envelope, filter, fallback)
            })
        }))
    }

    /// Waits for missing snapshots, then delivers to the groups that they reveal. A blind
    /// destination gets every message but must not pick group members itself.
    pub(super) fn share_with_late_groups(
        self: &Arc<Self>,
        envelope: &Envelope,
        known_groups: &[Filter],
        fallback: Outcome,
    ) -> Pending {
        if envelope.message.qos == Qos::AtMostOnce || self.routes.table().is_complete() {
            return Pending::Ready(fallback);
        }
        Arc::clone(self).await_late_groups(envelope.clone(), known_groups.to_vec(), fallback)
    }

    fn await_late_groups(
        self: Arc<Self>,
        envelope: Envelope,
        mut known_groups: Vec<Filter>,
        fallback: Outcome,
    ) -> Pending {
        start_settled(Box::pin(async move {
            let snapshot_outcome = self.await_snapshots(envelope.retry_policy).await;
            let mut matched = RemoteMatches::default();
            self.routes
                .table()
                .find(&envelope.message.topic, &mut matched);
            let mut late_groups: Vec<_> = matched
                .shared
                .into_iter()
                .map(|matched| matched.filter)
                .collect();
            // A shard that this node has acquired meanwhile is in the router, not in the table.
            late_groups.extend(self.router.groups(&envelope.message.topic));
            late_groups.sort_unstable();
            late_groups.dedup();
            late_groups.retain(|filter| !known_groups.contains(filter));
            known_groups.extend_from_slice(&late_groups);

            let late_deliveries = self.share_with_groups(
                &envelope.message,
                late_groups,
                envelope.retry_policy,
                fallback,
            );
            let unknown_groups = Settled::with_retry(snapshot_outcome, move |_| {
                self.await_late_groups(envelope, known_groups, fallback)
            });
            late_deliveries.settled().await.and(unknown_groups)
        }))
    }

    /// Fails if the groups of a shard stay unknown, because its persistent sessions could miss the
    /// message. An unreachable gateway does not fail a publish.
    async fn await_snapshots(&self, retry_policy: RetryPolicy) -> Outcome {
        let started_at = Instant::now();
        let timeout_for = |dest| match dest {
            Dest::Shard(_) => retry_policy.owner_timeout(),
            Dest::Node(_) => RetryPolicy::Never.owner_timeout(),
        };
        while self
            .routes
            .table()
            .incomplete_dests()
            .map(timeout_for)
            .max()
            > Some(started_at.elapsed())
        {
            time::sleep(RETRY_DELAY).await;
        }

        let is_shard = |dest| matches!(dest, Dest::Shard(_));
        if self.routes.table().incomplete_dests().any(is_shard) {
            Outcome::Unavailable
        } else {
            Outcome::NoMatch
        }
    }

    /// Wraps a message with a new ID, because each group's delivery is deduplicated separately.
    pub(super) fn new_envelope(
        &self,
        message: &Arc<Message>,
        retry_policy: RetryPolicy,
    ) -> Envelope {
        Envelope {
            id: self.routes.next_message_id(retry_policy),
            message: Arc::clone(message),
            retry_policy,
            backup_node: None,
            relay: None,
            relay_id: None,
        }
    }

    /// Sends a QoS 0 message to the first location that may have a connected member, without a
    /// response.
    fn share_at_most_once(self: &Arc<Self>, envelope: &Envelope, filter: &Filter) -> Outcome {
        let mut drop_reason = None;
        let mut search = MemberSearch::default();
        search.begin(
            &self.locate_members(filter).placements,
            self.router.next_turn(),
        );

        while let Some((location, worst_readiness)) = search.next_step() {
            let dest = match location {
                MemberLocation::Local => {
                    let node_id = self.common.nodes.me();
                    let offer = self.offer_to_local_members(
                        node_id,
                        envelope,
                        filter,
                        |_| true,
                        worst_readiness,
                    );
                    if matches!(offer, LocalOffer::Accepted(..)) {
                        return Outcome::Done;
                    }
                    drop_reason = offer.drop_reason();
                    continue;
                },
                MemberLocation::Remote(dest) => dest,
            };

            let Some(node) = self
                .node_of(dest)
                .filter(|_| worst_readiness == MemberReadiness::Free)
            else {
                continue;
            };
            let pick = PeerNotification::Routes(wire::RouteNotification::Pick(
                envelope.pick(filter, dest, false),
            ));
            match self.common.peers.notify(node, pick) {
                Ok(()) => return Outcome::Done,
                Err(_unreachable) => metrics::dropped(DropReason::NodeUnreachable, 1),
            }
        }

        if let Some(reason) = drop_reason {
            metrics::dropped(reason, 1);
        }
        if self.is_queued(filter) {
            self.count_loss(filter, false);
        }
        Outcome::NoMatch
    }

    /// Redelivers a message that a member had not acknowledged when its session ended. Makes one round
    /// of offers, so that the caller can stop between rounds.
    pub(crate) async fn redeliver_shared(
        self: &Arc<Self>,
        message: &Arc<Message>,
        filter: &Filter,
    ) -> Outcome {
        let envelope = self.new_envelope(message, RetryPolicy::Reassigned);
        let mut search = MemberSearch::default();
        if let Some(outcome) = self
            .find_member(&envelope, filter, &mut search, Duration::ZERO)
            .await
        {
            return outcome;
        }
        match self.append(&envelope, filter, Duration::ZERO).await {
            AppendOutcome::Stored => Outcome::Done,
            AppendOutcome::Full { .. } => Outcome::QuotaExceeded,
            AppendOutcome::Unavailable => Outcome::Unavailable,
        }
    }

    /// Offers a message that is queued for one member to another that is connected and not busy.
    /// Returns `Taken`, `Denied`, `TooLarge` or `NoMember`.
    pub(crate) async fn offer_to_free_member(
        self: &Arc<Self>,
        message: &Arc<Message>,
        filter: &Filter,
    ) -> OfferResult {
        let envelope = self.new_envelope(message, RetryPolicy::Reassigned);
        let mut search = MemberSearch::default();
        let placements = self.locate_members(filter).placements;
        search.begin(&placements, self.router.next_turn());

        let mut combined = OfferResult::NoMember;
        while let Some(step) = search.next_step()
            && step.1 == MemberReadiness::Free
        {
            let result = self.offer(&envelope, filter, step, &mut search).await;
            if matches!(
                result,
                OfferResult::Taken | OfferResult::Denied | OfferResult::TooLarge
            ) {
                combined = result;
            }
        }
        combined
    }

    /// Offers a message until a member accepts it, no member exists or the timeout expires. Returns
    /// `None` if the message belongs in the group's queue.
    async fn find_member(
        self: &Arc<Self>,
        envelope: &Envelope,
        filter: &Filter,
        search: &mut MemberSearch<MemberLocation>,
        timeout: Duration,
    ) -> Option<Outcome> {
        let deadline = Instant::now() + timeout;
        let mut changes = self.common.nodes.changes();

        loop {
            changes.mark_unchanged();
            let lookup = self.locate_members(filter);
            if self.is_queued(filter) {
                return None;
            }
            search.begin(&lookup.placements, self.router.next_turn());
            let mut is_too_large = false;
            while let Some(step) = search.next_step() {
                // A location prefers its free members itself. With two offers to the only location,
                // a later message could overtake this one.
                if lookup.placements.len() > 1 || step.1 != MemberReadiness::Free {
                    let result = self.offer(envelope, filter, step, search).await;
                    is_too_large |= result == OfferResult::TooLarge;
                }
            }

            let failure = match search.outcome() {
                SearchOutcome::Taken => return Some(Outcome::Done),
                SearchOutcome::Unconfirmed => return Some(Outcome::Unavailable),
                SearchOutcome::NoMember if self.is_lookup_complete(&lookup) => {
                    if is_too_large && envelope.retry_policy == RetryPolicy::Reassigned {
                        return Some(Outcome::TooLarge); // A member with a higher limit may return.
                    }
                    if is_too_large {
                        metrics::dropped(DropReason::TooLarge, 1);
                        return Some(Outcome::Done); // MQTT-3.1.2-25
                    }
                    return Some(Outcome::NoMatch);
                },
                SearchOutcome::NoMember | SearchOutcome::Undecided => Outcome::Unavailable,
                SearchOutcome::Full => Outcome::QuotaExceeded,
            };

            // Never wait for an offline member. The cluster's own messages do not wait for a slow
            // one either.
            let expects_capacity =
                || !envelope.retry_policy.retries() && self.has_connected_member(filter);
            let is_final = failure == Outcome::QuotaExceeded && self.is_lookup_complete(&lookup);
            if is_final && !expects_capacity() || Instant::now() >= deadline {
                return Some(failure);
            }
            drop(time::timeout(RETRY_DELAY, changes.changed()).await);
        }
    }

    fn locate_members(&self, filter: &Filter) -> MemberLookup {
        // Read the table first: an acquired shard enters the router before it leaves the table.
        let (mut placements, shard_losses) = {
            let table = self.routes.table();
            let members = table
                .members(filter)
                .map(|(dest, connected)| MemberPlacement {
                    location: MemberLocation::Remote(dest),
                    connected_count: connected,
                });
            (members.collect::<Vec<_>>(), table.losses())
        };

        let is_free = |member: &Mailbox| member.readiness() == MemberReadiness::Free;
        if let Some(connected) = self.router.count_members(filter, is_free) {
            placements.push(MemberPlacement {
                location: MemberLocation::Local,
                connected_count: connected,
            });
        }
        MemberLookup {
            placements,
            shard_losses,
        }
    }

    /// Returns whether a member is connected, and so may soon have capacity.
    pub(crate) fn has_connected_member(&self, filter: &Filter) -> bool {
        let is_connected_elsewhere = {
            let table = self.routes.table();
            table
                .members(filter)
                .any(|(_, connected_count)| connected_count > 0)
        };
        let connected_count = self.router.count_members(filter, Mailbox::is_connected);
        is_connected_elsewhere || connected_count.is_some_and(|connected_count| connected_count > 0)
    }

    /// Returns whether the lookup was complete. A shard that left meanwhile may be in neither list.
    fn is_lookup_complete(&self, lookup: &MemberLookup) -> bool {
        let table = self.routes.table();
        table.losses() == lookup.shard_losses && table.is_complete()
    }

    fn node_of(&self, dest: Dest) -> Option<NodeId> {
        match dest {
            Dest::Node(node) => Some(node),
            Dest::Shard(shard) => self.common.nodes.owner(shard).map(|owner| owner.node),
        }
    }
}
