//! One question to the histories of all nodes.

use std::time::Duration;

use futures_util::future::join_all;
use umbel_core::{cluster::Release, ids::NodeId};
use umbel_history::Query;
use umbel_http::history::Gathered;

use super::{
    gather::Operations,
    service::{Answer, Ask},
};

/// A little more than a node gives itself for an answer. One that is down is not waited for.
const WITHIN: Duration = Duration::from_secs(20);

impl Operations {
    pub(super) async fn history_of_all(&self, query: Query) -> Gathered {
        let (me, map) = (self.0.nodes.me(), self.0.council.map());
        // A gateway has none, so nothing is missing with it.
        let has_history = |node: &NodeId| {
            let known = map.nodes.get(node);
            known.is_none_or(|known| known.profile.roles.shards)
        };
        let peers = self.0.nodes.peers().into_iter().map(|peer| peer.node);
        let mut nodes: Vec<_> = peers.filter(has_history).chain([me]).collect();
        // The same order on every node, for the pages of a timeline.
        nodes.sort_unstable();
        let may_ask = self.0.nodes.oldest_release() >= Release::V0_2;
        let asked = nodes.iter().copied().map(|node| {
            let ask = Ask::History(Box::new(query.clone()));
            async move {
                (may_ask || node == me).then_some(())?;
                self.ask_one(node, ask, WITHIN).await.ok()
            }
        });
        let answers = join_all(asked.collect::<Vec<_>>()).await;
        let mut all = Gathered::default();
        for (node, answer) in nodes.iter().zip(answers) {
            if let Some(Answer::History(answer)) = answer {
                all.damaged.extend(answer.is_damaged.then_some(node));
                all.answer.merge(*answer, &query);
            } else {
                all.missing.insert(*node);
            }
        }
        all
    }
}
