//! Sinks as all nodes have them together: each has a spool and dead letters of its own.

mod runner;

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    catalog::Name,
    ids::NodeId,
    sink::{DeadLetter, Status},
};

pub use self::runner::{SinkRunner, SinkSettings, check};
use crate::cluster::{Answer, Ask, ClusterService};

/// What the nodes said together.
#[derive(Debug)]
pub struct Gathered<T> {
    /// Of those that answered.
    pub found: T,
    /// Those that did not.
    pub missing: Vec<NodeId>,
}

const STATUS_WITHIN: Duration = Duration::from_secs(2);
/// Dead letters are read from a disk.
const DONE_WITHIN: Duration = Duration::from_secs(8);

/// A question about the sinks of a node. New ones go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SinkAsk {
    Statuses,
    DeadLetters { sink: Name, limit: u32 },
    Retry(Name),
    Delete(Name),
}

/// Its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SinkAnswer {
    Statuses(BTreeMap<Name, Status>),
    DeadLetters(Vec<DeadLetter>),
    Count(u64),
}

impl ClusterService {
    pub(crate) async fn answer_for_sinks(&self, ask: SinkAsk) -> Result<SinkAnswer, String> {
        let sinks = &self.0.sinks;
        Ok(match ask {
            SinkAsk::Statuses => SinkAnswer::Statuses(sinks.statuses()),
            SinkAsk::DeadLetters { sink, limit } => {
                let limit = usize::try_from(limit).unwrap_or(usize::MAX);
                SinkAnswer::DeadLetters(sinks.dead_letters(&sink, limit).await?)
            },
            SinkAsk::Retry(sink) => SinkAnswer::Count(sinks.retry_dead_letters(&sink).await?),
            SinkAsk::Delete(sink) => SinkAnswer::Count(sinks.delete_dead_letters(&sink).await?),
        })
    }
}

/// Reports on and controls the sinks of all nodes.
#[derive(Clone)]
pub struct SinkService {
    pub(crate) cluster: ClusterService,
}

impl SinkService {
    pub(crate) const fn new(cluster: ClusterService) -> Self {
        Self { cluster }
    }

    /// Asks every node, this one included, and adds the answers up.
    async fn gather<T: Default>(
        &self,
        ask: SinkAsk,
        within: Duration,
        add: impl Fn(&mut T, SinkAnswer),
    ) -> Gathered<T> {
        let (mut found, me) = (T::default(), self.cluster.0.nodes.me());
        // Without a catalog there are no sinks, and an older node would not know the question.
        if !self.cluster.has_catalog() {
            let missing = Vec::new();
            return Gathered { found, missing };
        }
        let of_others = Ask::Sinks(ask.clone());
        let here = tokio::time::timeout(within, self.cluster.answer_for_sinks(ask));
        let (mut answers, here) = tokio::join!(self.cluster.ask_all(&of_others, within), here);
        if let Ok(Ok(here)) = here {
            answers.insert(me, Answer::Sinks(here));
        }
        let peers = self
            .cluster
            .0
            .nodes
            .peers()
            .into_iter()
            .map(|peer| peer.node);
        let mut missing: Vec<_> = peers.chain([me]).collect();
        missing.retain(|node| !answers.contains_key(node));
        for answer in answers.into_values() {
            if let Answer::Sinks(answer) = answer {
                add(&mut found, answer);
            }
        }
        Gathered { found, missing }
    }

    fn count(&self, ask: SinkAsk) -> BoxFuture<'_, Gathered<u64>> {
        Box::pin(self.gather(ask, DONE_WITHIN, |all: &mut u64, answer| {
            if let SinkAnswer::Count(count) = answer {
                *all += count;
            }
        }))
    }

    /// How each is doing.
    pub fn statuses(&self) -> BoxFuture<'_, Gathered<BTreeMap<Name, Status>>> {
        let add = |all: &mut BTreeMap<Name, Status>, answer| {
            if let SinkAnswer::Statuses(some) = answer {
                for (name, status) in some {
                    all.entry(name).or_default().add(status);
                }
            }
        };
        Box::pin(self.gather(SinkAsk::Statuses, STATUS_WITHIN, add))
    }

    /// Tests the connection from this node. Returns the node's ID and a description of the result.
    pub fn test(&self, sink: Name) -> BoxFuture<'_, (NodeId, Result<String, String>)> {
        Box::pin(async move {
            (
                self.cluster.0.nodes.me(),
                self.cluster.0.sinks.test(&sink).await,
            )
        })
    }

    /// The oldest dead letters of one.
    pub fn dead_letters(
        &self,
        sink: Name,
        limit: usize,
    ) -> BoxFuture<'_, Gathered<Vec<DeadLetter>>> {
        let add = move |all: &mut Vec<DeadLetter>, answer| {
            if let SinkAnswer::DeadLetters(some) = answer {
                all.extend(some);
                all.sort_by_key(|letter| letter.at);
                all.truncate(limit);
            }
        };
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        Box::pin(self.gather(SinkAsk::DeadLetters { sink, limit }, DONE_WITHIN, add))
    }

    /// Puts them into the spools again, and tells how many.
    pub fn retry_dead_letters(&self, sink: Name) -> BoxFuture<'_, Gathered<u64>> {
        self.count(SinkAsk::Retry(sink))
    }

    /// Deletes them, and tells how many.
    pub fn delete_dead_letters(&self, sink: Name) -> BoxFuture<'_, Gathered<u64>> {
        self.count(SinkAsk::Delete(sink))
    }
}
