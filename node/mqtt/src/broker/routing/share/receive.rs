//! A message that another node has for a member of this one.

use std::sync::Arc;

use umbel_actors::ports::BoxFuture;
use umbel_core::{
    cluster::Release,
    ids::NodeId,
    message::Qos,
    share::Standing,
    topic::{Filter, Limits},
};

use super::Given;
use crate::broker::{
    mailbox::Mailbox,
    peers::routes::{Delivered, Dest, Pick, Picked, Reply},
    retry::Patience,
    routing::{Routing, routes::Letter},
    ticket::Outcome,
};

impl Routing {
    /// Picks a member for another node.
    pub(in crate::broker) fn pick_for(
        self: &Arc<Self>,
        from: NodeId,
        pick: Pick,
    ) -> BoxFuture<'static, Result<Reply, String>> {
        let given = match self.pick_here(from, pick) {
            Ok(given) => given,
            Err(why) => return Box::pin(std::future::ready(Err(why))),
        };
        Box::pin(async move {
            Ok(Reply::Picked(match given {
                Given::Taken(pending) => match pending.outcome().await {
                    // said as an outcome, it would mean that the member's queue is full
                    Outcome::QuotaExceeded => return Err("the shard is at capacity".to_owned()),
                    outcome @ (Outcome::Done
                    | Outcome::NoMatch
                    | Outcome::TooLarge
                    | Outcome::Unavailable) => Picked::Taken(outcome.into()),
                },
                Given::Full => Picked::Taken(Delivered::QuotaExceeded),
                Given::Nobody => Picked::Nobody,
            }))
        })
    }

    fn pick_here(self: &Arc<Self>, from: NodeId, pick: Pick) -> Result<Given, String> {
        let filter =
            Filter::parse(&pick.filter, &Limits::default()).map_err(|error| error.to_string())?;
        let worst = self.worst_for(&pick);
        let letter = Letter {
            id: pick.id,
            message: pick.message,
            patience: Patience::of(pick.is_patient),
            lender: matches!(pick.dest, Dest::Node(_)).then_some(from),
        };
        if let Dest::Shard(shard) = pick.dest
            && !self.is_served(&self.routes.homes(), shard)
        {
            return Err("the shard is not on this node".to_owned());
        }
        let is_named = letter.message.qos > Qos::AtMostOnce;
        let name = (from, pick.id, false);
        let known = self.routes.recent.outcome(pick.dest, &name);
        if let Some(known) = known.filter(|_| is_named) {
            return Ok(Given::Taken(known));
        }
        let holds = |member: &Mailbox| match pick.dest {
            Dest::Node(_) => !member.is_home(),
            Dest::Shard(shard) => member.is_home() && member.shard() == shard,
        };
        let given = self.give_to_one(&letter, &filter, holds, worst);
        if let Given::Taken(taken) = &given
            && is_named
        {
            self.routes.recent.remember(pick.dest, name, taken.clone());
        }
        Ok(given)
    }

    /// Which members the asking node means. The first release takes the answer that nobody is there for the last word: it
    /// gets a connected member also if its window is full, and so does a message that nobody asks for again.
    fn worst_for(&self, pick: &Pick) -> Standing {
        let is_final = pick.message.qos == Qos::AtMostOnce
            || self.common.nodes.oldest_release() < Release::V0_2;
        match (pick.absent_too, is_final) {
            (true, _) => Standing::Away,
            (false, true) => Standing::Busy,
            (false, false) => Standing::Free,
        }
    }
}

impl Letter {
    pub(super) fn pick(&self, filter: &Filter, dest: Dest, absent_too: bool) -> Pick {
        Pick {
            id: self.id,
            message: Arc::clone(&self.message),
            filter: filter.as_str().to_owned(),
            dest,
            absent_too,
            is_patient: self.patience == Patience::WhileBusy,
        }
    }
}
