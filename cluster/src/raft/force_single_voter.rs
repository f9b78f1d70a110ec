//! Making one node the only voter of its groups, offline: what is left of a cluster whose majority is lost for good.
//!
//! The log gets one more entry, as if a leader of a later term had changed the members. At the next start the node finds
//! itself alone, takes every entry of its log for committed, and owns the group. That is unsafe as long as any other member
//! may run: it is for a new cluster only, which none of them can speak to.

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
    recover::{Received, finish_install, recover},
    types::{self, Entry},
};
use crate::{codec, error::StartError, identity};

/// What a node had of the shards of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claimed {
    /// Shards without a copy: they begin empty.
    pub missing: Vec<ShardId>,
    /// Shards whose copy had not caught up with its owner since it was begun.
    pub behind: Vec<ShardId>,
    /// Shards whose copy cannot be read, and why. They are as they were, and nobody serves them.
    pub damaged: Vec<(ShardId, String)>,
}

/// Why a group is not claimed.
enum Failed {
    /// Its copy cannot be read.
    Damaged(String),
    /// The log takes nothing, so no other group can be claimed either.
    Log(String),
}

impl From<Damage> for Failed {
    fn from(damage: Damage) -> Self {
        if damage.wants_room() {
            Self::Log(damage.to_string())
        } else {
            Self::Damaged(damage.to_string())
        }
    }
}

/// Looks whether this node has a sound copy of the cluster's map, without which the shards are of no use. Changes no more than
/// a start does.
pub fn find_map(log: &Arc<dyn GroupLog>, state: &dyn State, node: NodeId) -> Result<(), String> {
    let shard = ShardId::META;
    let group = GroupId(u64::from(shard.0));
    let open = || LogStore::open(group, node.0, Arc::clone(log), Arc::new(drop));
    let found = || {
        let mut store = open()?;
        if let Received::Installed = finish_install(shard, state, log.as_ref(), &store)? {
            store = open()?;
        }
        if store.last().is_none() {
            return Err(Damage::new("there is none".to_owned()));
        }
        recover(shard, state, log.as_ref(), &store)
    };
    found()
        .map(drop)
        .map_err(|damage| format!("this node has no intact replica of the cluster map: {damage}"))
}

/// Makes this node the only voter of every group it has a copy of. Again on the same data it changes nothing. The log must
/// not be in use otherwise, and [`find_map`] has to have found the map.
pub async fn claim_alone(
    log: &Arc<dyn GroupLog>,
    state: &dyn State,
    node: NodeId,
    shards: u16,
) -> Result<Claimed, StartError> {
    let mut claimed = Claimed::default();
    // The map comes first: without it nothing is to be changed.
    for shard in std::iter::once(ShardId::META).chain((0..shards).map(ShardId)) {
        let failed = |why| StartError::Task(format!("shard {shard}: {why}"));
        match claim(log, state, node, shard).await {
            Ok(Copy::None) => claimed.missing.push(shard),
            Ok(Copy::Behind) => claimed.behind.push(shard),
            Ok(Copy::Whole) => {},
            Err(Failed::Damaged(why)) if shard != ShardId::META => {
                claimed.damaged.push((shard, why));
            },
            Err(Failed::Damaged(why) | Failed::Log(why)) => return Err(failed(why)),
        }
    }
    // The numbers of the lost nodes are never given again, and none of them is to be waited for.
    let forgotten = identity::set_met(log.as_ref(), &std::collections::BTreeMap::new()).await;
    forgotten.map_err(StartError::IdentityUnknown)?;
    Ok(claimed)
}

fn failed(error: &dyn std::fmt::Display) -> Failed {
    Failed::Log(error.to_string())
}

enum Copy {
    None,
    Behind,
    Whole,
}

async fn claim(
    log: &Arc<dyn GroupLog>,
    state: &dyn State,
    node: NodeId,
    shard: ShardId,
) -> Result<Copy, Failed> {
    let group = GroupId(u64::from(shard.0));
    let open = || LogStore::open(group, node.0, Arc::clone(log), Arc::new(drop));
    let mut store = open()?;
    // A snapshot that was being installed is the newest this node has; the next start would put it over what is written from
    // here on.
    let received = finish_install(shard, state, log.as_ref(), &store);
    if matches!(received?, Received::Installed) {
        store = open()?;
    }
    let on_probation = match log.meta(group, Meta::Probation) {
        Some(bytes) => {
            let read = codec::decode_meta("probation", &bytes);
            read.map_err(|error| Failed::Damaged(error.to_string()))?
        },
        None => false,
    };
    let Some(last) = store.last() else {
        let remembered = probation::remember(log.as_ref(), shard, false).await;
        remembered.map_err(Failed::Log)?;
        return Ok(Copy::None);
    };
    let vote = store.stored_vote()?;
    let vote = vote.map_or(0, |vote| vote.leader_id.term);
    let term = vote.max(last.leader_id.term) + 1;
    let voted = types::encode_vote(&Vote::new(term, node.0)).map_err(|error| failed(&error))?;
    // A vote is never behind the log.
    let voted = identity::set(log.as_ref(), group, Meta::Vote, voted).await;
    voted.map_err(Failed::Log)?;
    let alone = Membership::new(vec![BTreeSet::from([node.0])], ());
    let entry = Entry {
        log_id: LogId::new(CommittedLeaderId::new(term, node.0), last.index + 1),
        payload: EntryPayload::Membership(alone),
    };
    let bytes = types::encode_entry(&entry).map_err(|error| failed(&error))?;
    let appended = append(log.as_ref(), group, last.index + 1, bytes.into()).await;
    appended.map_err(Failed::Log)?;
    if on_probation {
        let remembered = probation::remember(log.as_ref(), shard, false).await;
        remembered.map_err(Failed::Log)?;
        return Ok(Copy::Behind);
    }
    Ok(Copy::Whole)
}

async fn append(
    log: &dyn GroupLog,
    group: GroupId,
    index: u64,
    entry: Bytes,
) -> Result<(), String> {
    let (sender, receiver) = oneshot::channel();
    let done = Box::new(move |outcome| drop(sender.send(outcome)));
    log.append(group, vec![(index, entry)], done);
    match receiver.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}
