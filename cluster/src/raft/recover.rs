//! Startup consistency checks of vote, log, state and snapshot.
//!
//! The log is the source of truth. The state can be rebuilt from a snapshot and the following
//! entries. If required entries were purged, the shard does not serve and reports what is missing.

use bincode::error::EncodeError;
use openraft::{EntryPayload, LogIdOptionExt as _, Vote};
use umbel_core::ids::ShardId;
use umbel_storage::{
    log::{GroupId, GroupLog, Meta, WriteCallback},
    snapshot::Snapshot,
    state::{AppliedMark, Digest, Health, State, StateError},
};

use crate::{
    codec::{self, CodecError},
    raft::{
        Damage,
        log_store::LogStore,
        state_machine::decode_writes,
        types::{self, Applied, EntryId},
    },
};

/// The state's last durable position, stored in the log to detect silent row loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    index: u64,
    digest: Digest,
}

impl Checkpoint {
    pub(crate) fn from_mark(mark: &AppliedMark) -> Self {
        Self {
            index: mark.index,
            digest: mark.digest,
        }
    }

    pub(crate) fn encode(self) -> Result<Vec<u8>, EncodeError> {
        codec::encode_meta((self.index, self.digest.0))
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (index, digest) = codec::decode_meta("checkpoint mark", bytes)?;
        Ok(Self {
            index,
            digest: Digest(digest),
        })
    }
}

/// The position from which a group resumes.
pub(crate) struct Recovered {
    pub(crate) applied: Applied,
    /// The shard's latest snapshot.
    pub(crate) snapshot: Option<Snapshot>,
}

/// Checks vote, log and state of a shard against each other, and rebuilds the state where that is needed.
///
/// Blocks: reads records, and restores a snapshot when there is damage.
pub(crate) fn recover(
    shard: ShardId,
    state: &dyn State,
    log: &dyn GroupLog,
    store: &LogStore,
) -> Result<Recovered, Damage> {
    check_vote(store)?;
    let snapshot = state
        .latest_snapshot(shard)
        .map_err(|error| Damage::new(format!("find the latest snapshot: {error}")));

    let check = inspect(shard, state, log, store)?;
    let applied = match check {
        StateCheck::Consistent(applied) => applied,
        StateCheck::Rebuild(reason) => {
            tracing::warn!(%shard, why = %reason, "rebuilding the shard's state from its snapshot and Raft log");
            rebuild(
                shard,
                state,
                store,
                snapshot.as_ref().map(Option::as_ref),
                &reason,
            )?
        },
    };

    // A snapshot that cannot be found is not needed when the state is sound: the next one replaces it.
    Ok(Recovered {
        applied,
        snapshot: snapshot.ok().flatten(),
    })
}

/// Offers the log to a state that has lost the end of its change log. Blocks.
pub(crate) fn refill(shard: ShardId, state: &dyn State, store: &LogStore) -> Result<(), Damage> {
    let indexes = store.purged().next_index()..store.last().next_index();
    let entries = indexes.map_while(|index| decode_writes(&store.entry(index).ok()?).ok());
    match state.refill(shard, &mut entries.flatten()) {
        // `recover` rebuilds a damaged shard.
        Ok(()) | Err(StateError::Damaged { .. }) => Ok(()),
        Err(error) => Err(Damage::from_state_error("refill the change log", &error)),
    }
}

/// Status of a received snapshot at startup.
pub(crate) enum InstallStatus {
    /// No installation is pending.
    Settled,
    /// The log contains the snapshot's last entry, which is therefore committed.
    Committed(EntryId),
    /// The installation was completed and the log purged. The log must be reopened.
    Installed,
}

/// Completes a snapshot installation that a crash interrupted. Only for clustered groups: a
/// standalone node receives no snapshots, so a log that ends before its snapshot has lost entries.
pub(crate) fn finish_install(
    shard: ShardId,
    state: &dyn State,
    log: &dyn GroupLog,
    store: &LogStore,
) -> Result<InstallStatus, Damage> {
    let Ok(Some(snapshot)) = state.latest_snapshot(shard) else {
        return Ok(InstallStatus::Settled);
    };
    let applied = Applied::decode(&snapshot.mark.meta)
        .map_err(|error| Damage::from_codec_error("snapshot", &error))?;
    let Some(id) = applied.id else {
        return Ok(InstallStatus::Settled);
    };

    if store
        .purged()
        .is_some_and(|purged| purged.index >= id.index)
    {
        return Ok(InstallStatus::Settled);
    }
    let log_has_index = store.last().is_some_and(|last| last.index >= id.index);
    if log_has_index && store.entry(id.index)?.log_id == id {
        return Ok(InstallStatus::Committed(id));
    }

    tracing::warn!(%shard, %id, "completing an interrupted snapshot installation");
    let is_state_behind = match state.health(shard) {
        Health::Damaged(_) => true,
        Health::Intact => state
            .applied(shard)
            .map_or(true, |mark| mark.index < id.index),
    };
    if is_state_behind {
        state
            .restore(&snapshot)
            .map_err(|error| Damage::from_state_error("finish a snapshot", &error))?;
    }
    clear(shard, log, id)?;
    Ok(InstallStatus::Installed)
}

/// Purges the log so that it continues after `id`.
fn clear(shard: ShardId, log: &dyn GroupLog, id: EntryId) -> Result<(), Damage> {
    let group = GroupId(u64::from(shard.0));
    let purge_index = log.range(group).end.saturating_sub(1).max(id.index);
    let purge_mark = types::encode_id(&id).map_err(|error| Damage::new(error.to_string()))?;
    write_blocking("clear the log", |on_done| {
        log.purge(group, purge_index, purge_mark.into(), on_done);
    })
}

fn write_blocking(
    operation: &'static str,
    write: impl FnOnce(WriteCallback),
) -> Result<(), Damage> {
    let (sender, receiver) = std::sync::mpsc::channel();
    // The receiver is gone if this thread has exited.
    write(Box::new(move |outcome| drop(sender.send(outcome))));
    match receiver.recv() {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(Damage::from_log_error(operation, &error)),
        Err(error) => Err(Damage::new(format!("{operation}: {error}"))),
    }
}

/// Resumes a sole voter from its applied state after the operator accepted the loss of the log's
/// tail. Other groups recover from their peers. Returns `true` if the log must be reopened.
pub(crate) fn accept_loss(
    node: u64,
    shard: ShardId,
    state: &dyn State,
    log: &dyn GroupLog,
    store: &LogStore,
) -> Result<bool, Damage> {
    if !log.is_loss_accepted() || state.health(shard) != Health::Intact {
        return Ok(false);
    }
    let mark = state.applied(shard).ok();
    let Some(applied) = mark.and_then(|mark| Applied::decode(&mark.meta).ok()) else {
        return Ok(false);
    };
    let is_beyond_log = |id: &EntryId| store.last().is_none_or(|last| last.index < id.index);
    let Some(id) = applied.id.filter(is_beyond_log) else {
        return Ok(false);
    };
    if !applied.members.membership().voter_ids().eq([node]) {
        return Ok(false);
    }

    tracing::warn!(%shard, %id, "the end of the Raft log is lost: the shard continues from its stored state");
    let group = GroupId(u64::from(shard.0));
    let vote = store.stored_vote()?.map(|vote| vote.leader_id);
    if vote.is_none_or(|vote| vote < id.leader_id) {
        let vote = types::encode_vote(&Vote::new(id.leader_id.term, node))
            .map_err(|error| Damage::new(error.to_string()))?;
        write_blocking("write the vote", |on_done| {
            log.set_meta(group, Meta::Vote, vote.into(), on_done);
        })?;
    }

    // The log may start only where a snapshot ends, because damaged rows are rebuilt from the
    // snapshot and other nodes start from it.
    let snapshot = state.snapshot(shard);
    let snapshot = snapshot.map_err(|error| Damage::from_state_error("take a snapshot", &error))?;
    let checkpoint = Checkpoint::from_mark(&snapshot.mark).encode();
    let checkpoint = checkpoint.map_err(|error| Damage::new(error.to_string()))?;
    write_blocking("write the checkpoint mark", |on_done| {
        log.set_meta(group, Meta::Checkpoint, checkpoint.into(), on_done);
    })?;

    clear(shard, log, id)?;
    Ok(true)
}

enum StateCheck {
    Consistent(Applied),
    Rebuild(String),
}

/// A vote is never behind the log: it was durable before the first entry of its term.
fn check_vote(store: &LogStore) -> Result<(), Damage> {
    let Some(last_log_id) = store.last() else {
        return Ok(());
    };

    let vote = store.stored_vote()?.map(|vote| vote.leader_id);
    // The entry a new group begins with is written before any vote.
    let is_first_entry = last_log_id.index == 0;
    if !is_first_entry && vote.is_none_or(|vote| vote < last_log_id.leader_id) {
        return Err(Damage::new(format!(
            "the vote ({}) is behind the last log entry ({last_log_id}): the log lost a vote",
            vote.map_or_else(|| "none".to_owned(), |vote| vote.to_string()),
        )));
    }
    Ok(())
}

fn inspect(
    shard: ShardId,
    state: &dyn State,
    log: &dyn GroupLog,
    store: &LogStore,
) -> Result<StateCheck, Damage> {
    if let Health::Damaged(detail) = state.health(shard) {
        return Ok(StateCheck::Rebuild(detail));
    }
    let mark = match state.applied(shard) {
        Ok(mark) => mark,
        Err(error) => return Ok(StateCheck::Rebuild(error.to_string())),
    };
    let applied = match Applied::decode(&mark.meta) {
        Ok(applied) => applied,
        Err(error) => return Ok(StateCheck::Rebuild(error.to_string())),
    };

    let checkpoint = log
        .meta(GroupId(u64::from(shard.0)), Meta::Checkpoint)
        .map(|bytes| Checkpoint::decode(&bytes))
        .transpose()
        .map_err(|error| Damage::from_codec_error("checkpoint mark", &error))?;
    // Compare only the index. The rows may include part of a later batch, which the state store
    // verifies itself.
    if let Some(checkpoint) = checkpoint.filter(|checkpoint| mark.index < checkpoint.index) {
        return Ok(StateCheck::Rebuild(format!(
            "the state is at {} with digest {}, though {} with digest {} was made durable",
            mark.index, mark.digest, checkpoint.index, checkpoint.digest
        )));
    }

    check_continuity(&applied, store)
}

/// Checks that the log continues where the state ends.
fn check_continuity(applied: &Applied, store: &LogStore) -> Result<StateCheck, Damage> {
    let purged_id = store.purged();
    let last_log_id = store.last();
    let next_index = applied.next_index();
    if purged_id.is_some_and(|purged_id| next_index <= purged_id.index) {
        return Ok(StateCheck::Rebuild(format!(
            "the state ends at {}, and the log has been purged up to {}",
            format_index(applied.id),
            format_index(purged_id)
        )));
    }

    let Some(id) = applied.id else {
        return Ok(StateCheck::Consistent(applied.clone()));
    };
    if last_log_id.is_none_or(|last_log_id| last_log_id.index < id.index) {
        // Entries are durable in the log before they are applied. A log that ends earlier has lost
        // acknowledged entries.
        return Err(Damage::new(format!(
            "the log ends at {}, but entries up to {} were applied: the log lost acknowledged entries",
            format_index(last_log_id),
            id.index
        )));
    }

    let logged_id = if purged_id == Some(id) {
        id
    } else {
        store.entry(id.index)?.log_id
    };
    if logged_id != id {
        return Ok(StateCheck::Rebuild(format!(
            "the state holds {id}, the log {logged_id}"
        )));
    }
    Ok(StateCheck::Consistent(applied.clone()))
}

fn rebuild(
    shard: ShardId,
    state: &dyn State,
    store: &LogStore,
    snapshot: Result<Option<&Snapshot>, &Damage>,
    reason: &str,
) -> Result<Applied, Damage> {
    let purged = store.purged();
    let failure = match restore(state, store, snapshot) {
        Ok(Some(applied)) => return Ok(applied),
        Ok(None) => "there is no snapshot".to_owned(),
        Err(damage) if damage.is_disk_full() => return Err(damage),
        Err(damage) => damage.to_string(),
    };

    let Some(purged) = purged else {
        // The log is complete, so replaying it rebuilds the whole state.
        tracing::warn!(%shard, %failure, "rebuilding the shard's state from the Raft log, without a snapshot");
        state
            .drop_shard(shard)
            .map_err(|error| Damage::from_state_error("drop the damaged state", &error))?;
        return Ok(Applied::default());
    };
    Err(Damage::new(format!(
        "state: {reason}; snapshot: {failure}; the log begins after {}, so earlier entries are missing",
        purged.index
    )))
}

/// Restores the snapshot if it exists and the log continues from it.
fn restore(
    state: &dyn State,
    store: &LogStore,
    snapshot: Result<Option<&Snapshot>, &Damage>,
) -> Result<Option<Applied>, Damage> {
    let Some(snapshot) = snapshot.map_err(Clone::clone)? else {
        return Ok(None);
    };

    let applied = Applied::decode(&snapshot.mark.meta)
        .map_err(|error| Damage::from_codec_error("snapshot", &error))?;
    match check_continuity(&applied, store)? {
        StateCheck::Consistent(_) => {},
        StateCheck::Rebuild(reason) => {
            return Err(Damage::new(format!("the snapshot is too old: {reason}")));
        },
    }

    state
        .restore(snapshot)
        .map_err(|error| Damage::from_state_error("restore a snapshot", &error))?;
    Ok(Some(applied))
}

/// Returns `true` if this node is the only voter in the last membership. Its whole log is then
/// committed, because no other node can overwrite an entry.
///
/// A standalone node that is not a member has another node's data. In a cluster, it may have been
/// removed or not yet know that it was added.
pub(crate) fn sole_voter(
    node: u64,
    applied: &Applied,
    store: &LogStore,
    has_peers: bool,
) -> Result<bool, Damage> {
    let end = store.last().map_or(0, |last| last.index + 1);
    let mut members = applied.members.membership().clone();
    for index in applied.next_index()..end {
        if let EntryPayload::Membership(newer) = store.entry(index)?.payload {
            members = newer;
        }
    }

    let nodes: Vec<u64> = members.nodes().map(|(node, _)| *node).collect();
    if !has_peers && !nodes.is_empty() && !nodes.contains(&node) {
        return Err(Damage::new(format!(
            "this is node {node}, but the group's members are {nodes:?}"
        )));
    }

    let mut voters = members.voter_ids();
    Ok(voters.next() == Some(node) && voters.next().is_none())
}

fn format_index(id: Option<EntryId>) -> String {
    id.map_or_else(|| "the beginning".to_owned(), |id| id.index.to_string())
}
