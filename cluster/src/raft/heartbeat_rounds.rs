//! Combines the heartbeats that repeat their predecessors into one request per peer.
//!
//! The peer remembers the last list of heartbeats, so an unchanged list travels as its hash. The
//! peer still checks each heartbeat against its group, and the owner extends only the leases of the
//! groups that accepted. A round therefore promises exactly what its single heartbeats would.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use umbel_core::ids::NodeId;

use crate::{
    clock::BootInstant,
    raft::{
        followers::Followers,
        mux::{LATE_RESPONSE_WINDOW, LeaseCredit, Mux},
        rpc::{Append, NO_GROUP, RaftRequest, RaftResponse},
    },
};

/// Heartbeats by group.
type List = Vec<(u64, Append)>;

/// Part of the wire format since 0.5.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RoundRequest {
    /// Only the sender computes it, so releases may use different functions.
    pub(super) hash: u64,
    /// Omitted if the receiver has responded to a list with this hash.
    pub(super) list: Option<List>,
}

/// The heartbeats of one tick for one peer.
#[derive(Default)]
pub(crate) struct Round {
    list: List,
    /// In the order of `list`.
    recipients: Vec<(u64, LeaseCredit, Arc<Followers>)>,
}

impl Round {
    pub(crate) fn push(
        &mut self,
        group: u64,
        heartbeat: Append,
        credit: LeaseCredit,
        followers: &Arc<Followers>,
    ) {
        self.list.push((group, heartbeat));
        self.recipients.push((group, credit, Arc::clone(followers)));
    }
}

/// The hash of the list that each peer is known to have.
#[derive(Clone, Default)]
pub(crate) struct RoundSender(Arc<Mutex<BTreeMap<NodeId, u64>>>);

impl RoundSender {
    /// A heartbeat without an acknowledgment makes its group fall back to openraft in the next tick.
    pub(crate) async fn send(self, mux: Arc<Mux>, to: NodeId, round: Round) {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&round.list);
        let is_known = self.0.lock().get(&to) == Some(&hash);
        let request = RaftRequest::HeartbeatRound(RoundRequest {
            hash,
            list: (!is_known).then_some(round.list),
        });

        let sent_at = BootInstant::now();
        let response = mux.call(to, NO_GROUP, &request, None, LATE_RESPONSE_WINDOW);
        let Ok(RaftResponse::HeartbeatRound { rejected }) = response.await else {
            self.0.lock().remove(&to);
            return;
        };
        self.0.lock().insert(to, hash);

        let sent_at = mux.lease_start(to, sent_at);
        for (group, credit, followers) in round.recipients {
            if !rejected.contains(&group) {
                credit.lease.record_ack(credit.leader, to.0, sent_at);
                followers.record_ack(to.0, credit.leader);
            }
        }
    }
}

/// The last list of each peer, with its hash.
#[derive(Default)]
pub(crate) struct RoundReceiver(Mutex<BTreeMap<NodeId, (u64, List)>>);

impl RoundReceiver {
    /// `accept` returns whether the group has accepted its heartbeat.
    pub(crate) fn receive(
        &self,
        from: NodeId,
        request: RoundRequest,
        accept: impl Fn(u64, &Append) -> bool,
    ) -> RaftResponse {
        let mut lists = self.0.lock();
        if let Some(list) = request.list {
            lists.insert(from, (request.hash, list));
        }
        let Some((_, list)) = lists.get(&from).filter(|(hash, _)| *hash == request.hash) else {
            return RaftResponse::Done(false);
        };

        let rejected = list
            .iter()
            .filter(|(group, heartbeat)| !accept(*group, heartbeat))
            .map(|(group, _)| *group);
        RaftResponse::HeartbeatRound {
            rejected: rejected.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::Vote;

    use super::*;

    #[test]
    fn a_hash_repeats_only_the_last_list_of_its_sender_and_each_group_decides_again() {
        let receiver = RoundReceiver::default();
        let heartbeat = Append::heartbeat(Vote::new_committed(3, 1), None, None);
        let receive = |from, hash, list, accepting_group| {
            let request = RoundRequest { hash, list };
            let response =
                receiver.receive(NodeId(from), request, |group, _| group == accepting_group);
            let RaftResponse::HeartbeatRound { rejected } = response else {
                return None;
            };
            Some(rejected)
        };

        let list = vec![(4, heartbeat.clone()), (5, heartbeat)];
        assert_eq!(receive(1, 7, Some(list), 4), Some(vec![5]));
        assert_eq!(receive(1, 7, None, 5), Some(vec![4]));
        assert_eq!(receive(1, 8, None, 5), None);
        assert_eq!(receive(2, 7, None, 5), None);
    }
}
