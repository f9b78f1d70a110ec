//! Shared subscriptions: one member in the cluster gets each message. [`umbel_core::share`] selects
//! the next candidate, and this module sends the offers.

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
use umbel_storage::PeerError;

pub(crate) use self::remote_inflight::SharedBackups;
use super::{
    Routing,
    router::Receiver,
    routes::{Envelope, FORWARD_TIMEOUT, RemoteMatches},
};
use crate::broker::{
    delivery::Delivery,
    mailbox::{EnqueueResult, Mailbox},
    metrics::{self, DropReason},
    peers::{
        PeerNotification, PeerRequest, PeerResponse,
        routes::{self as words, Dest, Picked},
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
    places: Vec<MemberPlacement<MemberLocation>>,
    /// The table's shard loss counter at the time of the lookup.
    losses: u64,
}

/// The result of offering a message to local members.
enum LocalOffer {
    /// A member accepted the message. It is durable when this completes.
    Accepted(Pending),
    Full,
    NoMember,
    /// No member accepted the message, and at least one may not receive it.
    Denied,
}

impl Routing {
    /// Delivers a message to one member of each group, synchronously where possible. A group
    /// without members yields `otherwise`, the outcome of the other deliveries.
    pub(super) fn share(
        self: &Arc<Self>,
        message: &Arc<Message>,
        filters: Vec<Filter>,
        patience: RetryPolicy,
        otherwise: Outcome,
    ) -> Pending {
        let mut all = Pending::Ready(otherwise);
        for filter in filters {
            let letter = self.new_envelope(message, patience);
            if message.qos == Qos::AtMostOnce {
                all = all.and(Pending::Ready(self.share_at_most_once(&letter, &filter)));
                continue;
            }
            let search = MemberSearch::new(message.qos);
            all = all.and(Arc::clone(self).share_with_group(letter, filter, search, otherwise));
        }
        all
    }

    /// A retry continues the search with the same message ID.
    fn share_with_group(
        self: Arc<Self>,
        letter: Envelope,
        filter: Filter,
        mut search: MemberSearch<MemberLocation>,
        otherwise: Outcome,
    ) -> Pending {
        start_settled(Box::pin(async move {
            let outcome = self.find_member(&letter, &filter, &mut search).await;
            match outcome {
                Outcome::NoMatch => {
                    let has_members = !self.locate_members(&filter).places.is_empty();
                    metrics::dropped(DropReason::NotAuthorized, has_members.into());
                    return Settled::new(otherwise);
                },
                Outcome::Done => {},
                Outcome::QuotaExceeded | Outcome::TooLarge => {
                    metrics::dropped(DropReason::QueueFull, 1);
                    let is_told =
                        matches!(letter.patience, RetryPolicy::Never | RetryPolicy::Bridge);
                    if !(is_told && self.has_connected_member(&filter)) {
                        return Settled::DONE; // as with any subscriber whose queue is full
                    }
                },
                Outcome::Unavailable => metrics::dropped(DropReason::NodeUnreachable, 1),
            }
            Settled::or_retry(outcome, move |_| {
                self.share_with_group(letter, filter, search, otherwise)
            })
        }))
    }

    /// Waits for missing snapshots, then delivers to the groups that they reveal. A blind
    /// destination gets every message but must not pick group members itself.
    pub(super) fn share_with_late_groups(
        self: &Arc<Self>,
        letter: &Envelope,
        known: &[Filter],
        otherwise: Outcome,
    ) -> Pending {
        if letter.message.qos == Qos::AtMostOnce || self.routes.table().is_complete() {
            return Pending::Ready(otherwise);
        }
        Arc::clone(self).await_late_groups(letter.clone(), known.to_vec(), otherwise)
    }

    fn await_late_groups(
        self: Arc<Self>,
        letter: Envelope,
        mut known: Vec<Filter>,
        otherwise: Outcome,
    ) -> Pending {
        start_settled(Box::pin(async move {
            let snapshots = self.await_snapshots(letter.patience).await;
            let mut found = RemoteMatches::default();
            self.routes.table().find(&letter.message.topic, &mut found);
            let mut late: Vec<_> = found.shared.into_iter().map(|found| found.filter).collect();
            // A shard that this node has acquired meanwhile is in the router, not in the table.
            late.extend(self.router.groups(&letter.message.topic));
            late.sort_unstable();
            late.dedup();
            late.retain(|filter| !known.contains(filter));
            known.extend_from_slice(&late);

            let shared = self.share(&letter.message, late, letter.patience, otherwise);
            let unknown = Settled::or_retry(snapshots, move |_| {
                self.await_late_groups(letter, known, otherwise)
            });
            shared.settled().await.and(unknown)
        }))
    }

    /// Fails if the groups of a shard stay unknown, because its persistent sessions could miss the
    /// message. An unreachable gateway does not fail a publish.
    async fn await_snapshots(&self, patience: RetryPolicy) -> Outcome {
        let began = Instant::now();
        let timeout = |dest| match dest {
            Dest::Shard(_) => patience.owner_timeout(),
            Dest::Node(_) => RetryPolicy::Never.owner_timeout(),
        };
        while self.routes.table().incomplete().map(timeout).max() > Some(began.elapsed()) {
            time::sleep(RETRY_DELAY).await;
        }
        let is_shard = |dest| matches!(dest, Dest::Shard(_));
        if self.routes.table().incomplete().any(is_shard) {
            Outcome::Unavailable
        } else {
            Outcome::NoMatch
        }
    }

    /// Wraps a message with a new ID, because each group's delivery is deduplicated separately.
    pub(super) fn new_envelope(&self, message: &Arc<Message>, patience: RetryPolicy) -> Envelope {
        Envelope {
            id: self.routes.next_message_id(patience),
            message: Arc::clone(message),
            patience,
            lender: None,
            relay: None,
        }
    }

    /// Sends a QoS 0 message to the first location that may have a connected member, without a
    /// response.
    fn share_at_most_once(self: &Arc<Self>, letter: &Envelope, filter: &Filter) -> Outcome {
        let mut is_denied = false;
        let mut search = MemberSearch::new(Qos::AtMostOnce);
        search.begin(&self.locate_members(filter).places, self.router.next_turn());
        while let Some((at, worst)) = search.next_step() {
            let dest = match at {
                MemberLocation::Local => {
                    match self.offer_to_local_members(letter, filter, |_| true, worst) {
                        LocalOffer::Accepted(_) => return Outcome::Done,
                        LocalOffer::Full | LocalOffer::NoMember => continue,
                        LocalOffer::Denied => {
                            is_denied = true;
                            continue;
                        },
                    }
                },
                MemberLocation::Remote(dest) => dest,
            };
            let Some(node) = self
                .node_of(dest)
                .filter(|_| worst == MemberReadiness::Free)
            else {
                continue;
            };
            let pick = PeerNotification::Routes(words::RouteNotification::Pick(
                letter.pick(filter, dest, false),
            ));
            match self.common.peers.notify(node, pick) {
                Ok(()) => return Outcome::Done,
                Err(_unreachable) => metrics::dropped(DropReason::NodeUnreachable, 1),
            }
        }
        metrics::dropped(DropReason::NotAuthorized, is_denied.into());
        Outcome::NoMatch
    }

    /// Redelivers a message that a member had not acknowledged when its session ended.
    pub(crate) async fn redeliver_shared(
        self: &Arc<Self>,
        message: &Arc<Message>,
        filter: &Filter,
    ) -> Outcome {
        let letter = self.new_envelope(message, RetryPolicy::Never);
        self.find_member(&letter, filter, &mut MemberSearch::new(message.qos))
            .await
    }

    /// Offers a message that is queued for one member to another that is connected and not busy.
    pub(crate) async fn offer_to_free_member(
        self: &Arc<Self>,
        message: &Arc<Message>,
        filter: &Filter,
    ) -> Outcome {
        let letter = self.new_envelope(message, RetryPolicy::Never);
        let mut search = MemberSearch::new(message.qos);
        let places = self.locate_members(filter).places;
        search.begin(&places, self.router.next_turn());
        while let Some(step) = search.next_step()
            && step.1 == MemberReadiness::Free
        {
            let answer = self.offer(&letter, filter, step).await;
            search.record_result(step, answer);
        }
        match search.outcome() {
            SearchOutcome::Taken => Outcome::Done,
            SearchOutcome::NoMember | SearchOutcome::Full | SearchOutcome::Undecided => {
                Outcome::NoMatch
            },
        }
    }

    /// Offers a message until a member accepts it, no member exists or the timeout expires.
    async fn find_member(
        self: &Arc<Self>,
        letter: &Envelope,
        filter: &Filter,
        search: &mut MemberSearch<MemberLocation>,
    ) -> Outcome {
        let until = Instant::now() + letter.patience.owner_timeout();
        let mut changes = self.common.nodes.changes();
        loop {
            changes.mark_unchanged();
            let seen = self.locate_members(filter);
            search.begin(&seen.places, self.router.next_turn());
            while let Some(step) = search.next_step() {
                let answer = self.offer(letter, filter, step).await;
                search.record_result(step, answer);
            }
            let refusal = match search.outcome() {
                SearchOutcome::Taken => return Outcome::Done,
                SearchOutcome::NoMember if self.has_seen_all(&seen) => return Outcome::NoMatch,
                SearchOutcome::NoMember | SearchOutcome::Undecided => Outcome::Unavailable,
                SearchOutcome::Full => Outcome::QuotaExceeded,
            };
            // Never wait for an offline member. The cluster's own messages do not wait for a slow
            // one either.
            let is_room_near = || !letter.patience.retries() && self.has_connected_member(filter);
            let is_final = refusal == Outcome::QuotaExceeded && self.has_seen_all(&seen);
            if is_final && !is_room_near() || Instant::now() >= until {
                return refusal;
            }
            drop(time::timeout(RETRY_DELAY, changes.changed()).await);
        }
    }

    fn locate_members(&self, filter: &Filter) -> MemberLookup {
        // Read the table first: an acquired shard enters the router before it leaves the table.
        let (mut places, losses) = {
            let table = self.routes.table();
            let members = table
                .members(filter)
                .map(|(dest, connected)| MemberPlacement {
                    at: MemberLocation::Remote(dest),
                    connected,
                });
            (members.collect::<Vec<_>>(), table.losses())
        };
        let is_free = |member: &Mailbox| member.readiness() == MemberReadiness::Free;
        if let Some(connected) = self.router.count_members(filter, is_free) {
            places.push(MemberPlacement {
                at: MemberLocation::Local,
                connected,
            });
        }
        MemberLookup { places, losses }
    }

    /// Returns whether a member is connected, and so may soon have capacity.
    pub(crate) fn has_connected_member(&self, filter: &Filter) -> bool {
        let is_connected_elsewhere = {
            let table = self.routes.table();
            table.members(filter).any(|(_, connected)| connected > 0)
        };
        let connected = self.router.count_members(filter, Mailbox::is_connected);
        is_connected_elsewhere || connected.is_some_and(|connected| connected > 0)
    }

    /// Returns whether the lookup was complete. A shard that left meanwhile may be in neither list.
    fn has_seen_all(&self, seen: &MemberLookup) -> bool {
        let table = self.routes.table();
        table.losses() == seen.losses && table.is_complete()
    }

    fn node_of(&self, dest: Dest) -> Option<NodeId> {
        match dest {
            Dest::Node(node) => Some(node),
            Dest::Shard(shard) => self.common.nodes.owner(shard).map(|owner| owner.node),
        }
    }

    async fn offer(
        self: &Arc<Self>,
        letter: &Envelope,
        filter: &Filter,
        (at, worst): (MemberLocation, MemberReadiness),
    ) -> OfferResult {
        let dest = match at {
            MemberLocation::Local => {
                return match self.offer_to_local_members(letter, filter, |_| true, worst) {
                    LocalOffer::Accepted(pending) => match pending.outcome().await {
                        Outcome::QuotaExceeded => OfferResult::Unavailable, // The shard is at capacity, not the member's queue.
                        outcome @ (Outcome::Done
                        | Outcome::NoMatch
                        | Outcome::TooLarge
                        | Outcome::Unavailable) => answer_of(outcome),
                    },
                    LocalOffer::Full => OfferResult::Full,
                    LocalOffer::NoMember | LocalOffer::Denied => OfferResult::NoMember,
                };
            },
            MemberLocation::Remote(dest) => dest,
        };
        let Some(node) = self.node_of(dest) else {
            return OfferResult::Unavailable;
        };
        let pick = letter.pick(filter, dest, worst == MemberReadiness::Offline);
        if node == self.common.nodes.me() {
            // The shard has moved to this node in the meantime.
            let picked = self.handle_pick(node, &pick).await;
            return picked.map_or(OfferResult::Unavailable, |reply| {
                evaluate_response(Ok(&PeerResponse::Routes(reply)))
            });
        }
        let is_lent = matches!(dest, Dest::Node(_)) && letter.message.qos > Qos::AtMostOnce;
        if is_lent {
            let copy = Delivery::copy_of(letter, Arc::new(filter.clone()).into());
            if !self.keep_backup(node, letter.id, copy) {
                return OfferResult::Full;
            }
        }
        let asked = self.common.peers.request(
            node,
            PeerRequest::Routes(words::RouteRequest::Pick(pick)),
            FORWARD_TIMEOUT,
        );
        let answer = evaluate_response(asked.await.as_ref());
        if is_lent && answer != OfferResult::Taken {
            self.lent.forget(node, &[letter.id]);
        }
        answer
    }

    /// Offers a message to local members that satisfy `holds` and are at least as ready as `worst`.
    fn offer_to_local_members(
        self: &Arc<Self>,
        letter: &Envelope,
        filter: &Filter,
        holds: impl Fn(&Mailbox) -> bool,
        worst: MemberReadiness,
    ) -> LocalOffer {
        let member = self.router.free_member(filter, &holds);
        match member.map(|member| self.offer_to_member(letter, member)) {
            Some(LocalOffer::Accepted(pending)) => return LocalOffer::Accepted(pending),
            Some(LocalOffer::Full | LocalOffer::NoMember) | None
                if worst == MemberReadiness::Free =>
            {
                return LocalOffer::NoMember;
            },
            Some(_) | None => {},
        }

        let mut refusal = LocalOffer::NoMember;
        let mut full = None;
        for member in self.router.members(filter, &holds, worst) {
            let mailbox = Arc::clone(&member.mailbox);
            match self.offer_to_member(letter, member) {
                LocalOffer::Accepted(pending) => return LocalOffer::Accepted(pending),
                LocalOffer::Full => full = Some(mailbox),
                LocalOffer::NoMember => {},
                LocalOffer::Denied => refusal = LocalOffer::Denied,
            }
        }
        let Some(member) = full else {
            return refusal;
        };
        self.common
            .report_full_queue(member.client(), &letter.message.topic);
        LocalOffer::Full
    }

    fn offer_to_member(self: &Arc<Self>, letter: &Envelope, member: Receiver) -> LocalOffer {
        let mailbox = Arc::clone(&member.mailbox);
        if mailbox.lock().denies(&letter.message.topic) {
            return LocalOffer::Denied;
        }
        let mut batch = self.batch(letter.patience);
        let mut delivery = self.delivery_for(&letter.message, member);
        let lender = letter.lender.map(|node| (node, letter.id));
        let is_acknowledged = delivery.qos > Qos::AtMostOnce;
        if let Some(share) = &mut delivery.share {
            share.lender = lender.filter(|_| is_acknowledged);
        }
        match batch.offer(&mailbox, delivery) {
            EnqueueResult::Queued { .. } => {
                if !is_acknowledged {
                    self.release_backups(lender.into_iter().collect()); // A QoS 0 delivery is never acknowledged.
                }
                LocalOffer::Accepted(Pending::Ready(Outcome::Done))
            },
            EnqueueResult::ToStore { .. } | EnqueueResult::Duplicate(_) => {
                LocalOffer::Accepted(batch.commit())
            },
            EnqueueResult::Full => LocalOffer::Full,
            EnqueueResult::Absent => LocalOffer::NoMember,
        }
    }
}

/// Maps the outcome of a member's enqueue or commit.
const fn answer_of(outcome: Outcome) -> OfferResult {
    match outcome {
        Outcome::Done | Outcome::NoMatch => OfferResult::Taken,
        Outcome::QuotaExceeded | Outcome::TooLarge => OfferResult::Full,
        Outcome::Unavailable => OfferResult::Unknown,
    }
}

/// Maps the response of another node.
fn evaluate_response(answer: Result<&PeerResponse, &PeerError>) -> OfferResult {
    match answer {
        Ok(PeerResponse::Routes(words::RouteResponse::Picked(Picked::Nobody))) => {
            OfferResult::NoMember
        },
        Ok(PeerResponse::Routes(words::RouteResponse::Picked(Picked::Taken(delivered)))) => {
            answer_of((*delivered).into())
        },
        Err(PeerError::Unknown(_)) => OfferResult::Unknown,
        Ok(PeerResponse::Routes(_) | PeerResponse::Home(_))
        | Err(PeerError::NotConnected(_) | PeerError::Busy(_) | PeerError::Refused { .. }) => {
            OfferResult::Unavailable
        },
    }
}
