//! The history of the cluster. It lies with whichever node owned a device at the time, so every node is asked, and the answers are
//! merged. A node that does not answer is named, never silently left out.

pub(crate) mod presence;
pub(crate) mod when;

use std::collections::BTreeSet;

use umbel_core::ids::NodeId;
use umbel_history::{Answer, Exceeded, Query};

use crate::{
    api::history::model::Gaps,
    port::Backend,
    problem::{Kind, Problem},
};

/// The metric by which heartbeats are counted: each has it, with the value 1.
pub const HEARTBEAT: &str = "$heartbeat";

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
pub(crate) struct Inquiry<'a> {
    backend: &'a dyn Backend,
    pub(crate) gaps: Gaps,
}

impl<'a> Inquiry<'a> {
    pub(crate) fn new(backend: &'a dyn Backend) -> Self {
        Self {
            backend,
            gaps: Gaps::default(),
        }
    }

    /// `None` if the answer would be too large: ask for a part.
    pub(crate) async fn try_ask(&mut self, query: Query) -> Result<Option<Answer>, Problem> {
        let is_series = matches!(query, Query::Series { .. });
        let mut gathered = self.backend.operator().history(query).await;
        self.gaps.truncated |= is_series && gathered.answer.cut.take().is_some();
        let numbers = |nodes: BTreeSet<NodeId>| nodes.into_iter().map(|node| node.0);
        self.gaps.missing_nodes.extend(numbers(gathered.missing));
        self.gaps.damaged_nodes.extend(numbers(gathered.damaged));
        match gathered.answer.exceeded {
            None => Ok(Some(gathered.answer)),
            Some(Exceeded::Size) => Ok(None),
            Some(Exceeded::Time) => Err(Problem::new(Kind::Overloaded).with_detail(
                "the query timed out: use a shorter time range, fewer devices, or a step of whole hours",
            )),
        }
    }

    pub(crate) async fn ask(&mut self, query: Query) -> Result<Answer, Problem> {
        self.try_ask(query).await?.ok_or_else(too_large)
    }
}

pub(crate) fn too_large() -> Problem {
    let detail = "the response would be too large: use a shorter time range";
    Problem::invalid("query:from", "too-much", detail)
}
