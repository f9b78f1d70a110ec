//! Raft RPC messages and their conversion to openraft's types.
//!
//! The wire types are separate so that an openraft upgrade cannot change the format. Entries use
//! their log encoding. Each message in a frame ([`super::mux`]) is encoded separately, so an
//! unknown message does not affect the others.

use bytes::Bytes;
use openraft::{
    CommittedLeaderId, LogId, Vote,
    raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse},
};
use serde::{Deserialize, Serialize};

use crate::{
    raft::{
        heartbeat_rounds::RoundRequest,
        types::{self, EntryId, Types},
    },
    wire::{self, WireError},
};

/// Group ID of requests that address the node itself.
pub(crate) const NO_GROUP: u64 = u64::MAX;

/// One message of a frame.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// Correlation ID, echoed in the response.
    pub(crate) id: u64,
    /// The target group. Unused in responses.
    pub(crate) group: u64,
    /// `true` if `body` is an [`RaftResponse`].
    pub(crate) is_response: bool,
    /// An encoded [`RaftRequest`] or [`RaftResponse`].
    pub(crate) body: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    /// `AppendEntries`. Without entries, a heartbeat.
    Append(Append),
    /// `RequestVote`.
    Vote {
        vote: WireVote,
        last: Option<WireLogId>,
    },
    /// Pre-vote. Changes no state.
    WouldVote { last: Option<WireLogId> },
    /// The leader gave up its lease, so the receiver may vote immediately.
    Release { vote: WireVote },
    /// Leadership transfer: the receiver should campaign immediately.
    TakeOver { vote: WireVote },
    /// Checks that the receiver owns the shard with a valid lease.
    CheckLease,
    /// Checks that the receiver could vote once it is promoted.
    Ready,
    /// Boot check, sent to [`NO_GROUP`]: the receiver's latest recorded boot, and the boot being
    /// addressed.
    Met {
        recorded_boot: Option<u64>,
        target_boot: u64,
    },
    /// Checks that the receiver has disk space for new commands.
    HasDiskSpace,
    /// The heartbeats of several groups, sent to [`NO_GROUP`]. Since 0.5.
    HeartbeatRound(RoundRequest),
}

/// A leader's entries.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Append {
    pub(crate) vote: WireVote,
    pub(crate) prev: Option<WireLogId>,
    pub(crate) commit: Option<WireLogId>,
    /// In their log encoding.
    pub(crate) entries: Vec<Bytes>,
}

/// The response to an [`RaftRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RaftResponse {
    /// Response to [`RaftRequest::Append`].
    Append(AppendResult),
    /// Response to [`RaftRequest::Vote`].
    Vote {
        vote: WireVote,
        granted: bool,
        last: Option<WireLogId>,
    },
    /// Response to [`RaftRequest::WouldVote`]. After a denial, `after_millis` suggests when to
    /// retry.
    WouldVote { is_granted: bool, after_millis: u32 },
    /// Response to all other requests.
    Done(bool),
    /// The node has no such group, or it does not run.
    NoGroup,
    /// The request could not be decoded.
    NotUnderstood,
    /// The groups that did not accept their heartbeats. An unknown list gets `Done(false)` instead.
    HeartbeatRound { rejected: Vec<u64> },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum AppendResult {
    All,
    UpTo(Option<WireLogId>),
    Conflict,
    HigherVote(WireVote),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct WireVote {
    term: u64,
    node: u64,
    committed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct WireLogId {
    term: u64,
    node: u64,
    index: u64,
}

impl From<Vote<u64>> for WireVote {
    fn from(vote: Vote<u64>) -> Self {
        Self {
            term: vote.leader_id.term,
            node: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<WireVote> for Vote<u64> {
    fn from(vote: WireVote) -> Self {
        if vote.committed {
            Self::new_committed(vote.term, vote.node)
        } else {
            Self::new(vote.term, vote.node)
        }
    }
}

impl From<EntryId> for WireLogId {
    fn from(id: EntryId) -> Self {
        Self {
            term: id.leader_id.term,
            node: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<WireLogId> for EntryId {
    fn from(id: WireLogId) -> Self {
        LogId::new(CommittedLeaderId::new(id.term, id.node), id.index)
    }
}

impl Append {
    /// Builds a heartbeat with the commit ID.
    pub(crate) fn heartbeat(
        vote: Vote<u64>,
        matched: Option<EntryId>,
        committed: Option<EntryId>,
    ) -> Self {
        Self {
            vote: vote.into(),
            prev: matched.map(WireLogId::from),
            commit: committed.map(WireLogId::from),
            entries: Vec::new(),
        }
    }

    pub(crate) fn from_request(request: &AppendEntriesRequest<Types>) -> Result<Self, String> {
        let entries = request.entries.iter().map(|entry| {
            types::encode_entry(entry)
                .map(Bytes::from)
                .map_err(|error| error.to_string())
        });
        Ok(Self {
            vote: request.vote.into(),
            prev: request.prev_log_id.map(WireLogId::from),
            commit: request.leader_commit.map(WireLogId::from),
            entries: entries.collect::<Result<_, _>>()?,
        })
    }

    /// Converts to openraft's request. An entry of a newer release is an error and must not be
    /// skipped.
    pub(crate) fn into_request(self) -> Result<AppendEntriesRequest<Types>, String> {
        let entries = self
            .entries
            .iter()
            .map(|bytes| types::decode_entry(bytes).map_err(|error| error.to_string()));
        Ok(AppendEntriesRequest {
            vote: self.vote.into(),
            prev_log_id: self.prev.map(EntryId::from),
            leader_commit: self.commit.map(EntryId::from),
            entries: entries.collect::<Result<_, _>>()?,
        })
    }
}

impl From<AppendEntriesResponse<u64>> for AppendResult {
    fn from(response: AppendEntriesResponse<u64>) -> Self {
        match response {
            AppendEntriesResponse::Success => Self::All,
            AppendEntriesResponse::PartialSuccess(matched) => {
                Self::UpTo(matched.map(WireLogId::from))
            },
            AppendEntriesResponse::Conflict => Self::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<AppendResult> for AppendEntriesResponse<u64> {
    fn from(result: AppendResult) -> Self {
        match result {
            AppendResult::All => Self::Success,
            AppendResult::UpTo(matched) => Self::PartialSuccess(matched.map(EntryId::from)),
            AppendResult::Conflict => Self::Conflict,
            AppendResult::HigherVote(vote) => Self::HigherVote(vote.into()),
        }
    }
}

pub(crate) fn vote_request(vote: WireVote, last_log_id: Option<WireLogId>) -> VoteRequest<u64> {
    VoteRequest::new(vote.into(), last_log_id.map(EntryId::from))
}

pub(crate) fn to_vote_response(response: &VoteResponse<u64>) -> RaftResponse {
    RaftResponse::Vote {
        vote: response.vote.into(),
        granted: response.vote_granted,
        last: response.last_log_id.map(WireLogId::from),
    }
}

/// Several envelopes in one frame.
pub(crate) fn encode_frame(envelopes: &[Envelope]) -> Bytes {
    wire::encode(&envelopes)
}

/// Reads a frame.
pub(crate) fn decode_frame(bytes: &[u8]) -> Result<Vec<Envelope>, WireError> {
    wire::decode(bytes)
}

#[cfg(test)]
mod tests;
