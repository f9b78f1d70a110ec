//! Shared subscriptions: one member in the whole cluster gets each message. [`umbel_core::share`] has the rule and decides
//! who is asked next; this asks.

mod receive;
mod remote_inflight;

use std::{sync::Arc, time::Duration};

use tokio::time::{self, Instant};
use umbel_core::{
    ids::NodeId,
    message::{Message, Qos},
    share::{Answer, Place, Search, Standing, Verdict},
    topic::Filter,
};
use umbel_storage::PeerError;

pub(crate) use self::remote_inflight::Lent;
use super::{
    Routing,
    router::Receiver,
    routes::{Found, Letter, WITHIN},
};
use crate::broker::{
    delivery::Delivery,
    mailbox::{Delivered, Mailbox},
    metrics::{self, Drop},
    peers::{
        Ask, Reply, Tell,
        routes::{self as words, Dest, Picked},
    },
    retry::Patience,
    ticket::{Outcome, Pending, start},
};

/// Before those who may have a member are asked again.
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// Where members are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum At {
    /// On this node.
    Here,
    Elsewhere(Dest),
}

/// Where the members of a group are, as far as is known.
struct Seen {
    places: Vec<Place<At>>,
    /// How many shards had gone from here when it was looked.
    losses: u64,
}

/// What became of offering a message to members of this node.
enum Given {
    /// One took it; durable when this is done.
    Taken(Pending),
    /// None has room.
    Full,
    /// There is none.
    Nobody,
}

impl Routing {
    /// Gives a message to one member of each group. What can be done at once is done before this returns. `otherwise` is what
    /// a group without members comes to: others may have the message.
    pub(super) fn share(
        self: &Arc<Self>,
        message: &Arc<Message>,
        filters: Vec<Filter>,
        patience: Patience,
        otherwise: Outcome,
    ) -> Pending {
        let mut all = Pending::Ready(otherwise);
        for filter in filters {
            let letter = self.letter(message, patience);
            if message.qos == Qos::AtMostOnce {
                all = all.and(Pending::Ready(self.share_at_most_once(&letter, &filter)));
                continue;
            }
            let routing = Arc::clone(self);
            all = all.and(start(Box::pin(async move {
                let outcome = routing.find_member(&letter, &filter).await;
                match outcome {
                    Outcome::NoMatch => return otherwise,
                    Outcome::Done => {},
                    Outcome::QuotaExceeded | Outcome::TooLarge => {
                        metrics::dropped(Drop::QueueFull, 1);
                        let is_told = patience == Patience::Never;
                        if !(is_told && routing.has_connected_member(&filter)) {
                            return Outcome::Done; // as with any subscriber whose queue is full
                        }
                    },
                    Outcome::Unavailable => metrics::dropped(Drop::NodeUnreachable, 1),
                }
                outcome
            })));
        }
        all
    }

    /// A node or shard that has not said yet what it wants gets every message, but may not pick members of groups on its own:
    /// those it tells of within a moment get theirs then.
    pub(super) fn share_unheard(
        self: &Arc<Self>,
        letter: &Letter,
        known: &[Filter],
        otherwise: Outcome,
    ) -> Pending {
        if letter.message.qos == Qos::AtMostOnce || self.routes.table().is_whole() {
            return Pending::Ready(otherwise);
        }
        let (routing, letter, known) = (Arc::clone(self), letter.clone(), known.to_vec());
        start(Box::pin(async move {
            let until = Instant::now() + Patience::Never.waits_for_owner();
            while !routing.routes.table().is_whole() && Instant::now() < until {
                time::sleep(AGAIN_AFTER).await;
            }
            let mut found = Found::default();
            routing
                .routes
                .table()
                .find(&letter.message.topic, &mut found);
            let mut late: Vec<_> = found.shared.into_iter().map(|found| found.filter).collect();
            late.sort_unstable();
            late.dedup();
            late.retain(|filter| !known.contains(filter));
            let shared = routing.share(&letter.message, late, letter.patience, otherwise);
            shared.outcome().await
        }))
    }

    /// Each group's message is one of its own, with a name of its own.
    fn letter(&self, message: &Arc<Message>, patience: Patience) -> Letter {
        Letter {
            id: self.routes.name(),
            message: Arc::clone(message),
            patience,
            lender: None,
        }
    }

    /// Nobody waits for an answer: the first that may have a connected member gets it.
    fn share_at_most_once(self: &Arc<Self>, letter: &Letter, filter: &Filter) -> Outcome {
        let mut search = Search::new(Qos::AtMostOnce);
        search.begin(
            &self.look_for_members(filter).places,
            self.router.next_turn(),
        );
        while let Some((at, worst)) = search.next_step() {
            let dest = match at {
                At::Here => match self.give_to_one(letter, filter, |_| true, worst) {
                    Given::Taken(_) => return Outcome::Done,
                    Given::Full | Given::Nobody => continue,
                },
                At::Elsewhere(dest) => dest,
            };
            let Some(node) = self.node_of(dest).filter(|_| worst == Standing::Free) else {
                continue;
            };
            let pick = Tell::Routes(words::Tell::Pick(letter.pick(filter, dest, false)));
            match self.common.peers.tell(node, pick) {
                Ok(()) => return Outcome::Done,
                Err(_unreachable) => metrics::dropped(Drop::NodeUnreachable, 1),
            }
        }
        Outcome::NoMatch
    }

    /// Finds another member for a message that one had not acknowledged when its session ended.
    pub(crate) async fn find_another(
        self: &Arc<Self>,
        message: &Arc<Message>,
        filter: &Filter,
    ) -> Outcome {
        let letter = self.letter(message, Patience::Never);
        self.find_member(&letter, filter).await
    }

    /// Gives a message to a member that is connected and has room now, if there is one; it waits with another meanwhile.
    pub(crate) async fn find_free(
        self: &Arc<Self>,
        message: &Arc<Message>,
        filter: &Filter,
    ) -> Outcome {
        let letter = self.letter(message, Patience::Never);
        let mut search = Search::new(message.qos);
        let places = self.look_for_members(filter).places;
        search.begin(&places, self.router.next_turn());
        while let Some(step) = search.next_step()
            && step.1 == Standing::Free
        {
            let answer = self.offer(&letter, filter, step).await;
            search.hear(step, answer);
        }
        match search.verdict() {
            Verdict::Taken => Outcome::Done,
            Verdict::NoMember | Verdict::Full | Verdict::Undecided => Outcome::NoMatch,
        }
    }

    /// Asks until a member has the message, there is none, or it took too long.
    async fn find_member(self: &Arc<Self>, letter: &Letter, filter: &Filter) -> Outcome {
        let until = Instant::now() + letter.patience.waits_for_owner();
        let mut changes = self.common.nodes.changes();
        let mut search = Search::new(letter.message.qos);
        loop {
            changes.mark_unchanged();
            let seen = self.look_for_members(filter);
            search.begin(&seen.places, self.router.next_turn());
            while let Some(step) = search.next_step() {
                let answer = self.offer(letter, filter, step).await;
                search.hear(step, answer);
            }
            let refusal = match search.verdict() {
                Verdict::Taken => return Outcome::Done,
                Verdict::NoMember if self.has_seen_all(&seen) => return Outcome::NoMatch,
                Verdict::NoMember | Verdict::Undecided => Outcome::Unavailable,
                Verdict::Full => Outcome::QuotaExceeded,
            };
            // nobody waits for a worker that is away, nor the cluster for one that is slow
            let is_room_near =
                || letter.patience != Patience::WhileBusy && self.has_connected_member(filter);
            let is_final = refusal == Outcome::QuotaExceeded && self.has_seen_all(&seen);
            if is_final && !is_room_near() || Instant::now() >= until {
                return refusal;
            }
            drop(time::timeout(AGAIN_AFTER, changes.changed()).await);
        }
    }

    fn look_for_members(&self, filter: &Filter) -> Seen {
        // the table first: a shard that comes here is in the router before it leaves the table
        let (mut places, losses) = {
            let table = self.routes.table();
            let members = table.members(filter).map(|(dest, connected)| Place {
                at: At::Elsewhere(dest),
                connected,
            });
            (members.collect::<Vec<_>>(), table.losses())
        };
        let is_free = |member: &Mailbox| member.standing() == Standing::Free;
        if let Some(connected) = self.router.count_members(filter, is_free) {
            places.push(Place {
                at: At::Here,
                connected,
            });
        }
        Seen { places, losses }
    }

    /// Whether a member may soon have room again.
    pub(crate) fn has_connected_member(&self, filter: &Filter) -> bool {
        let is_connected_elsewhere = {
            let table = self.routes.table();
            table.members(filter).any(|(_, connected)| connected > 0)
        };
        let connected = self.router.count_members(filter, Mailbox::is_connected);
        is_connected_elsewhere || connected.is_some_and(|connected| connected > 0)
    }

    /// Whether nobody can have been missed: a shard that went from here meanwhile may be in neither list.
    fn has_seen_all(&self, seen: &Seen) -> bool {
        let table = self.routes.table();
        table.losses() == seen.losses && table.is_whole()
    }

    fn node_of(&self, dest: Dest) -> Option<NodeId> {
        match dest {
            Dest::Node(node) => Some(node),
            Dest::Shard(shard) => self.common.nodes.owner(shard).map(|owner| owner.node),
        }
    }

    async fn offer(
        self: &Arc<Self>,
        letter: &Letter,
        filter: &Filter,
        (at, worst): (At, Standing),
    ) -> Answer {
        let dest = match at {
            At::Here => {
                return match self.give_to_one(letter, filter, |_| true, worst) {
                    Given::Taken(pending) => match pending.outcome().await {
                        Outcome::QuotaExceeded => Answer::NotNow, // its shard has no room, its queue has
                        outcome @ (Outcome::Done
                        | Outcome::NoMatch
                        | Outcome::TooLarge
                        | Outcome::Unavailable) => answer_of(outcome),
                    },
                    Given::Full => Answer::Full,
                    Given::Nobody => Answer::Nobody,
                };
            },
            At::Elsewhere(dest) => dest,
        };
        let Some(node) = self.node_of(dest) else {
            return Answer::NotNow;
        };
        let pick = letter.pick(filter, dest, worst == Standing::Away);
        if node == self.common.nodes.me() {
            // the shard came here meanwhile
            let picked = self.pick_for(node, pick).await;
            return picked.map_or(Answer::NotNow, |reply| judge(Ok(&Reply::Routes(reply))));
        }
        let is_lent = matches!(dest, Dest::Node(_));
        if is_lent {
            let copy = Delivery::copy_of(letter, Arc::new(filter.clone()).into());
            if !self.lend(node, letter.id, copy) {
                return Answer::Full;
            }
        }
        let asked = self
            .common
            .peers
            .ask(node, Ask::Routes(words::Ask::Pick(pick)), WITHIN);
        let answer = judge(asked.await.as_ref());
        if is_lent && answer != Answer::Taken {
            self.lent.forget(node, &[letter.id]);
        }
        answer
    }

    /// Gives a message to a member of this node, one that `holds` and is of this standing at least.
    fn give_to_one(
        self: &Arc<Self>,
        letter: &Letter,
        filter: &Filter,
        holds: impl Fn(&Mailbox) -> bool,
        worst: Standing,
    ) -> Given {
        if let Some(member) = self.router.free_member(filter, &holds)
            && let Given::Taken(pending) = self.give_member(letter, member)
        {
            return Given::Taken(pending);
        }
        if worst == Standing::Free {
            return Given::Nobody;
        }
        let mut full = None;
        for member in self.router.members(filter, &holds, worst) {
            let mailbox = Arc::clone(&member.mailbox);
            match self.give_member(letter, member) {
                Given::Taken(pending) => return Given::Taken(pending),
                Given::Full => full = Some(mailbox),
                Given::Nobody => {},
            }
        }
        let Some(member) = full else {
            return Given::Nobody;
        };
        self.common
            .has_no_room(member.client(), &letter.message.topic);
        Given::Full
    }

    fn give_member(self: &Arc<Self>, letter: &Letter, member: Receiver) -> Given {
        let mailbox = Arc::clone(&member.mailbox);
        let mut batch = self.batch(letter.patience);
        let mut delivery = self.delivery_for(&letter.message, member);
        let lender = letter.lender.map(|node| (node, letter.id));
        let is_acknowledged = delivery.qos > Qos::AtMostOnce;
        if let Some(share) = &mut delivery.share {
            share.lender = lender.filter(|_| is_acknowledged);
        }
        match batch.offer(&mailbox, delivery) {
            Delivered::Queued { .. } => {
                if !is_acknowledged {
                    self.give_back(lender.into_iter().collect()); // nobody will say that it has it
                }
                Given::Taken(Pending::Ready(Outcome::Done))
            },
            Delivered::ToStore { .. } | Delivered::Known(_) => Given::Taken(batch.commit()),
            Delivered::Full => Given::Full,
            Delivered::Absent => Given::Nobody,
        }
    }
}

/// What a member's queue, or its log, says of a message.
const fn answer_of(outcome: Outcome) -> Answer {
    match outcome {
        Outcome::Done | Outcome::NoMatch => Answer::Taken,
        Outcome::QuotaExceeded | Outcome::TooLarge => Answer::Full,
        Outcome::Unavailable => Answer::Unknown,
    }
}

/// What the answer of another node means.
fn judge(answer: Result<&Reply, &PeerError>) -> Answer {
    match answer {
        Ok(Reply::Routes(words::Reply::Picked(Picked::Nobody))) => Answer::Nobody,
        Ok(Reply::Routes(words::Reply::Picked(Picked::Taken(delivered)))) => {
            answer_of((*delivered).into())
        },
        Err(PeerError::Unknown(_)) => Answer::Unknown,
        Ok(Reply::Routes(_) | Reply::Home(_))
        | Err(PeerError::NotConnected(_) | PeerError::Busy(_) | PeerError::Refused { .. }) => {
            Answer::NotNow
        },
    }
}
