//! Offline recovery after a permanent quorum loss: makes one node the only voter of its groups.
//!
//! A membership entry with a later term is appended to each log. At the next start, the node
//! commits its whole log and owns the group. This is unsafe if an old member can take part, so it
//! is used only for a new cluster that they cannot contact.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use openraft::{CommittedLeaderId, EntryPayload, LogId, Membership, Vote};
use tokio::sync::oneshot;
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::{
    log::{GroupId, GroupLog, Meta},
    state::State,
};

use super::{
    Damage,
    group::probation,
    log_store::LogStore,
    recover::{InstallStatus, finish_install, recover},
    types::{self, Entry},
};
use crate::{codec, error::StartError, identity};

/// The shards that could not be fully recovered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Shards without a local replica. They start empty.
    pub missing: Vec<ShardId>,
    /// Shards whose replica had not yet caught up with its owner.
    pub lagging: Vec<ShardId>,
    /// Unreadable replicas and their errors. They are left unchanged and are not served.
    pub damaged: Vec<(ShardId, String)>,
}

enum ClaimError {
    /// The replica is unreadable.
    Damaged(String),
    /// The log rejects writes, so no other group can be claimed either.
    Log(String),
}

impl From<Damage> for ClaimError {
    fn from(damage: Damage) -> Self {
        if damage.is_disk_full() {
            Self::Log(damage.to_string())
        } else {
            Self::Damaged(damage.to_string())
        }
    }
}

/// Checks that this node has an intact replica of the cluster map, which recovery requires. Changes
/// no more than a normal start.
pub fn check_map_replica(
    log: &Arc<dyn GroupLog>,
    state: &dyn State,
    node: NodeId,
) -> Result<(), String> {
    let shard = ShardId::META;
    let group = GroupId(u64::from(shard.0));
    let open_store = || LogStore::open(group, node.0, Arc::clone(log), Arc::new(drop));

    let try_recover = || {
        let mut store = open_store()?;
        if let InstallStatus::Installed = finish_install(shard, state, log.as_ref(), &store)? {
            store = open_store()?;
        }
        if store.last().is_none() {
            return Err(Damage::new("there is none".to_owned()));
        }
        recover(shard, state, log.as_ref(), &store)
    };
    try_recover()
        .map(drop)
        .map_err(|damage| format!("this node has no intact replica of the cluster map: {damage}"))
}

/// Lists the shards that a recovery from this node would leave empty.
pub fn missing_shards(log: &dyn GroupLog, shard_count: u16) -> Vec<ShardId> {
    let is_missing = |shard: &u16| {
        let group = GroupId(u64::from(*shard));
        log.range(group).is_empty() && log.meta(group, Meta::Purged).is_none()
    };
    (0..shard_count).filter(is_missing).map(ShardId).collect()
}

/// Makes this node the only voter of every local group. Safe to repeat. Requires exclusive use of
/// the log and a successful [`check_map_replica`].
pub async fn force_sole_voter(
    log: &Arc<dyn GroupLog>,
    state: &dyn State,
    node: NodeId,
    shard_count: u16,
) -> Result<RecoveryReport, StartError> {
    let mut report = RecoveryReport::default();
    // Claim the meta group first, so that its failure changes nothing.
    for shard in std::iter::once(ShardId::META).chain((0..shard_count).map(ShardId)) {
        let start_error = |reason| StartError::Task(format!("shard {shard}: {reason}"));
        match make_sole_voter(log, state, node, shard).await {
            Ok(ReplicaCondition::None) => report.missing.push(shard),
            Ok(ReplicaCondition::Behind) => report.lagging.push(shard),
            Ok(ReplicaCondition::Complete) => {},
            Err(ClaimError::Damaged(reason)) if shard != ShardId::META => {
                report.damaged.push((shard, reason));
            },
            Err(ClaimError::Damaged(reason) | ClaimError::Log(reason)) => {
                return Err(start_error(reason));
            },
        }
    }

    // Drop the boots of the lost nodes. Their IDs are never reused.
    let result = identity::store_peer_boots(log.as_ref(), &std::collections::BTreeMap::new()).await;
    result.map_err(StartError::IdentityUnknown)?;
    Ok(report)
}

fn failed(error: &dyn std::fmt::Display) -> ClaimError {
    ClaimError::Log(error.to_string())
}

enum ReplicaCondition {
    None,
    Behind,
    Complete,
}

async fn make_sole_voter(
    log: &Arc<dyn GroupLog>,
    state: &dyn State,
    node: NodeId,
    shard: ShardId,
) -> Result<ReplicaCondition, ClaimError> {
    let group = GroupId(u64::from(shard.0));
    let open_store = || LogStore::open(group, node.0, Arc::clone(log), Arc::new(drop));
    let mut store = open_store()?;
    // Finish an interrupted snapshot install now. Otherwise the next start would overwrite the
    // entry written below.
    let install_status = finish_install(shard, state, log.as_ref(), &store);
    if matches!(install_status?, InstallStatus::Installed) {
        store = open_store()?;
    }

    let is_on_probation = match log.meta(group, Meta::Probation) {
        Some(bytes) => {
            let decoded = codec::decode_meta("probation", &bytes);
            decoded.map_err(|error| ClaimError::Damaged(error.to_string()))?
        },
        None => false,
    };
    let Some(last_log_id) = store.last() else {
        let store_result = probation::store_probation(log.as_ref(), shard, false).await;
        store_result.map_err(ClaimError::Log)?;
        return Ok(ReplicaCondition::None);
    };

    let vote = store.stored_vote()?;
    let vote = vote.map_or(0, |vote| vote.leader_id.term);
    let term = vote.max(last_log_id.leader_id.term) + 1;
    let vote_write =
        types::encode_vote(&Vote::new(term, node.0)).map_err(|error| failed(&error))?;
    // A vote is never behind the log.
    let vote_write = identity::set(log.as_ref(), group, Meta::Vote, vote_write).await;
    vote_write.map_err(ClaimError::Log)?;

    let membership = Membership::new(vec![BTreeSet::from([node.0])], ());
    let entry = Entry {
        log_id: LogId::new(CommittedLeaderId::new(term, node.0), last_log_id.index + 1),
        payload: EntryPayload::Membership(membership),
    };
    let bytes = types::encode_entry(&entry).map_err(|error| failed(&error))?;
    let append_result = append(log.as_ref(), group, last_log_id.index + 1, bytes.into()).await;
    append_result.map_err(ClaimError::Log)?;

    if is_on_probation {
        let store_result = probation::store_probation(log.as_ref(), shard, false).await;
        store_result.map_err(ClaimError::Log)?;
        return Ok(ReplicaCondition::Behind);
    }
    Ok(ReplicaCondition::Complete)
}

pub(super) async fn append(
    log: &dyn GroupLog,
    group: GroupId,
    index: u64,
    entry: Bytes,
) -> Result<(), String> {
    let (sender, receiver) = oneshot::channel();
    let on_done = Box::new(move |outcome| drop(sender.send(outcome)));
    log.append(group, vec![(index, entry)], on_done);
    match receiver.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}
