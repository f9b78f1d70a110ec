//! The history of the cluster. It lies with whichever node owned a device at the time, so every node is asked, and the answers are
//! merged. A node that does not answer is named, never silently left out.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use umbel_actors::ports::BoxFuture;
use umbel_core::ids::NodeId;
use umbel_history::{Answer, Exceeded, Query};
use utoipa::ToSchema;

use crate::{
    Services,
    cluster::{ClusterService, rpc::NodeRpc},
    error::{Kind, ServiceError},
};

/// The metric by which heartbeats are counted: each has it, with the value 1.
pub const HEARTBEAT: &str = "$heartbeat";

/// A little more than a node gives itself for an answer. One that is down is not waited for.
const WITHIN: Duration = Duration::from_secs(20);

/// What the nodes of a cluster answered.
#[derive(Clone, Debug, Default)]
pub struct Gathered {
    /// All answers as one.
    pub answer: Answer,
    /// Nodes that did not answer.
    pub missing: BTreeSet<NodeId>,
    /// Nodes that could not read all of their files.
    pub damaged: BTreeSet<NodeId>,
}

/// The questions of one request, and what their answers lack.
pub struct Inquiry<'a> {
    services: &'a Services,
    pub gaps: Gaps,
}

impl<'a> Inquiry<'a> {
    pub fn new(services: &'a Services) -> Self {
        Self {
            services,
            gaps: Gaps::default(),
        }
    }

    /// `None` if the answer would be too large: ask for a part.
    pub async fn try_ask(&mut self, query: Query) -> Result<Option<Answer>, ServiceError> {
        let is_series = matches!(query, Query::Series { .. });
        let mut gathered = self.services.history.query(query).await;
        self.gaps.truncated |= is_series && gathered.answer.cut.take().is_some();
        let numbers = |nodes: BTreeSet<NodeId>| nodes.into_iter().map(|node| node.0);
        self.gaps.missing_nodes.extend(numbers(gathered.missing));
        self.gaps.damaged_nodes.extend(numbers(gathered.damaged));
        match gathered.answer.exceeded {
            None => Ok(Some(gathered.answer)),
            Some(Exceeded::Size) => Ok(None),
            Some(Exceeded::Time) => Err(ServiceError::new(Kind::Overloaded).with_detail(
                "the query timed out: use a shorter time range, fewer devices, or a step of whole hours",
            )),
        }
    }

    pub async fn ask(&mut self, query: Query) -> Result<Answer, ServiceError> {
        self.try_ask(query).await?.ok_or_else(too_large)
    }
}

pub fn too_large() -> ServiceError {
    let detail = "the response would be too large: use a shorter time range";
    ServiceError::invalid("query:from", "too-much", detail)
}

/// The data that is missing from a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = HistoryGaps)]
pub struct Gaps {
    /// Nodes that did not respond. Their data is missing from this response.
    pub missing_nodes: BTreeSet<u64>,
    /// Nodes that could not read all of their files. Their logs name the files.
    pub damaged_nodes: BTreeSet<u64>,
    /// Present and `true` if some metrics are omitted because a device has too many. You can request them by name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub truncated: bool,
}

impl Gaps {
    pub fn is_empty(&self) -> bool {
        self.missing_nodes.is_empty() && self.damaged_nodes.is_empty() && !self.truncated
    }
}

pub struct HistoryService {
    pub(crate) cluster: ClusterService,
}

impl HistoryService {
    pub(crate) const fn new(cluster: ClusterService) -> Self {
        Self { cluster }
    }

    /// What the histories of all nodes say.
    pub fn query(&self, query: Query) -> BoxFuture<'_, Gathered> {
        Box::pin(self.history_of_all(query))
    }

    async fn history_of_all(&self, query: Query) -> Gathered {
        let (me, map) = (
            self.cluster.0.nodes.me(),
            self.cluster.0.control_plane.map(),
        );
        // A gateway has none, so nothing is missing with it.
        let has_history = |node: &NodeId| {
            let known = map.nodes.get(node);
            known.is_none_or(|known| known.profile.roles.shards)
        };
        let peers = self.cluster.peer_ids().into_iter();
        let nodes = peers.filter(has_history).chain([me]).collect();
        let request = QueryHistory(Box::new(query.clone()));
        let replies = self.cluster.call_nodes(nodes, request, WITHIN).await;
        let mut all = Gathered::default();
        all.missing.extend(replies.missing);
        // The same order on every node, for the pages of a timeline.
        for (node, answer) in replies.by_node {
            all.damaged.extend(answer.is_damaged.then_some(node));
            all.answer.merge(*answer, &query);
        }
        all
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct QueryHistory(pub(crate) Box<Query>);

impl NodeRpc for QueryHistory {
    type Reply = Box<Answer>;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        let reply = cluster.0.history.answer(*self.0).await;
        Ok(Box::new(
            reply.ok_or("its history is starting or stopping")?,
        ))
    }
}
