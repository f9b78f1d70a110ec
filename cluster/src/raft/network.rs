//! openraft's network adapter. Each call becomes an [`RaftRequest`] on the peer's lane.
//!
//! On a standalone node, every target is unreachable.

use std::{error::Error, fmt, future::Future, sync::Arc, time::Duration};

use metrics::counter;
use openraft::{
    EmptyNode, Snapshot, Vote,
    error::{
        Fatal, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
    },
    network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
    },
};
use umbel_core::ids::NodeId;
use umbel_storage::log::GroupId;

use super::{probe, snapshot_transfer};
use crate::{
    metrics as names,
    raft::{
        followers::{Followers, Heartbeat},
        lease::Lease,
        mux::{CallError, LeaseCredit, Mux},
        rpc::{Append, AppendResult, RaftRequest, RaftResponse, WireLogId},
        types::{EntryId, Types},
    },
};

/// Retry delays for an unreachable peer. The first is short, for brief link failures.
const BACKOFF: [Duration; 4] = [
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(150),
    Duration::from_millis(200),
];

/// Creates the peer clients of one group.
#[derive(Clone)]
pub(crate) struct Network {
    group: u64,
    /// `None` on a standalone node.
    mux: Option<Arc<Mux>>,
    /// Extended by acknowledgments.
    lease: Arc<Lease>,
    /// Used to skip redundant messages.
    followers: Arc<Followers>,
}

impl Network {
    pub(crate) fn new(
        group: GroupId,
        mux: Option<&Arc<Mux>>,
        lease: &Arc<Lease>,
        followers: &Arc<Followers>,
    ) -> Self {
        Self {
            group: group.0,
            mux: mux.map(Arc::clone),
            lease: Arc::clone(lease),
            followers: Arc::clone(followers),
        }
    }
}

/// One peer of a group.
pub(crate) struct Peer {
    to: NodeId,
    network: Network,
}

/// There is no link to the node of that id.
#[derive(Debug)]
struct NoLink(NodeId);

impl fmt::Display for NoLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this node has no link to node {}", self.0)
    }
}

impl Error for NoLink {}

type RpcResult<T> = Result<T, RPCError<u64, EmptyNode, RaftError<u64>>>;

fn failed<E: Error>(error: CallError) -> RPCError<u64, EmptyNode, E> {
    match error {
        CallError::NotConnected
        | CallError::NoGroup
        | CallError::UnexpectedResponse
        | CallError::Busy => Unreachable::new(&error).into(),
        CallError::Timeout => NetworkError::new(&error).into(),
    }
}

impl Peer {
    async fn append(
        &self,
        request: AppendEntriesRequest<Types>,
        option: &RPCOption,
    ) -> RpcResult<AppendEntriesResponse<u64>> {
        let followers = &self.network.followers;
        let leader = request.vote.leader_id;
        if followers.try_defer(self.to.0, &request) {
            return Ok(AppendEntriesResponse::Success);
        }

        let credit = request.vote.committed.then(|| LeaseCredit {
            lease: Arc::clone(&self.network.lease),
            leader,
        });
        let last_log_id = request.entries.last().map(|entry| entry.log_id);
        let heartbeat = Heartbeat {
            matched: last_log_id.or(request.prev_log_id),
            committed: request.leader_commit,
        };

        let raft_request = Append::from_request(&request)
            .map(RaftRequest::Append)
            .map_err(|error| NetworkError::new(&fmt_error(error)))?;
        let RaftResponse::Append(result) = self.call(&raft_request, credit, option).await? else {
            return Err(failed(CallError::UnexpectedResponse));
        };
        if matches!(result, AppendResult::All) {
            followers.record_append(self.to.0, leader, heartbeat);
        }
        Ok(result.into())
    }

    async fn call(
        &self,
        request: &RaftRequest,
        credit: Option<LeaseCredit>,
        option: &RPCOption,
    ) -> RpcResult<RaftResponse> {
        let Some(mux) = &self.network.mux else {
            return Err(Unreachable::new(&NoLink(self.to)).into());
        };
        mux.call(
            self.to,
            self.network.group,
            request,
            credit,
            option.hard_ttl(),
        )
        .await
        .map_err(failed)
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Peer {
        Peer {
            to: NodeId(target),
            network: self.clone(),
        }
    }
}

impl RaftNetwork<Types> for Peer {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<u64>> {
        let Some(probed_id) = probe::probed_id(&request) else {
            return self.append(request, &option).await;
        };

        let at_start = self.append(probe::has_entry(&request, request.prev_log_id), &option);
        let at_probe = self.append(probe::has_entry(&request, Some(probed_id)), &option);
        let (at_start, at_probe) = tokio::join!(at_start, at_probe);
        Ok(match (at_start?, at_probe?) {
            (AppendEntriesResponse::Success, AppendEntriesResponse::Conflict) => {
                AppendEntriesResponse::PartialSuccess(request.prev_log_id)
            },
            (AppendEntriesResponse::Success, response) | (response, _) => response,
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<u64>> {
        let raft_request = RaftRequest::Vote {
            vote: request.vote.into(),
            last: request.last_log_id.map(WireLogId::from),
        };

        // Votes count only from peers that passed the rollback check.
        let is_verified = |mux: &Arc<Mux>| mux.verified_peers().is_verified(self.to);
        if !self.network.mux.as_ref().is_some_and(is_verified) {
            return Err(Unreachable::new(&NoLink(self.to)).into());
        }

        let RaftResponse::Vote {
            vote,
            granted,
            last: last_log_id,
        } = self.call(&raft_request, None, &option).await?
        else {
            return Err(failed(CallError::UnexpectedResponse));
        };
        Ok(VoteResponse::new(
            Vote::from(vote),
            last_log_id.map(EntryId::from),
            granted,
        ))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        let Some(mux) = &self.network.mux else {
            return Err(Unreachable::new(&NoLink(self.to)).into());
        };

        let transfer = snapshot_transfer::send(
            Arc::clone(mux.transport()),
            self.to,
            self.network.group,
            vote,
            snapshot,
        );
        tokio::select! {
            sent = count_transfer(transfer) => sent.map_err(|lost| StreamingError::Unreachable(Unreachable::new(&fmt_error(lost)))),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    fn backoff(&self) -> Backoff {
        let last_delay = BACKOFF.last().copied().unwrap_or_default();
        Backoff::new(BACKOFF.into_iter().chain(std::iter::repeat(last_delay)))
    }
}

/// Counts the result of a snapshot transfer.
async fn count_transfer<T>(transfer: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let outcome = transfer.await;
    let result = if outcome.is_ok() { "done" } else { "failed" };
    counter!(names::SNAPSHOTS_SENT, "result" => result).increment(1);
    outcome
}

fn fmt_error(detail: String) -> std::io::Error {
    std::io::Error::other(detail)
}
