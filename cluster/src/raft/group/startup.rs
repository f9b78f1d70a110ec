//! Opens and verifies a group's stored data before the group starts.

use std::sync::Arc;

use tokio::sync::watch;
use umbel_core::ids::ShardId;
use umbel_storage::{
    log::{GroupId, GroupLog, Meta},
    state::State,
};

use crate::{
    codec,
    raft::{
        Damage, Fatal,
        log_store::LogStore,
        machine::Machine,
        recover::{self, InstallStatus},
    },
};

/// Inputs for opening a group.
pub(super) struct OpenParams {
    pub(super) shard: ShardId,
    pub(super) node: u64,
    pub(super) log: Arc<dyn GroupLog>,
    pub(super) state: Arc<dyn State>,
    pub(super) on_fatal: Fatal,
    pub(super) has_peers: bool,
    pub(super) applied_tx: watch::Sender<u64>,
}

/// The recovered state of a group.
pub(super) struct OpenedGroup {
    pub(super) store: LogStore,
    pub(super) machine: Machine,
    /// A vote is stored, so the group may have had a leader.
    pub(super) had_leader: bool,
    pub(super) is_on_probation: bool,
    pub(super) is_sole_voter: bool,
}

impl OpenParams {
    /// Blocks: reads records, and restores a snapshot where that is needed.
    pub(super) fn open(self) -> Result<OpenedGroup, Damage> {
        let mut store = self.log_store()?;
        let shard = self.shard;
        let state = self.state.as_ref();
        let log = self.log.as_ref();
        state.begin_replay(shard);
        recover::refill(shard, state, &store)?;

        if self.has_peers {
            match recover::finish_install(shard, state, log, &store)? {
                InstallStatus::Settled => {},
                InstallStatus::Committed(id) => store.mark_committed_up_to(id),
                InstallStatus::Installed => store = self.log_store()?,
            }
        }
        if recover::accept_loss(self.node, shard, state, log, &store)? {
            store = self.log_store()?;
        }

        let recovered = recover::recover(shard, state, log, &store)?;
        // A sole voter on probation may have lost the entries that added other voters.
        let is_on_probation = self.has_peers && self.is_on_probation()?;
        let is_sole_voter =
            recover::sole_voter(self.node, &recovered.applied, &store, self.has_peers)?
                && !is_on_probation;
        if is_sole_voter {
            store.trust_whole_log();
        }

        let machine = Machine::new(
            shard,
            self.state,
            store.common(),
            recovered.applied,
            recovered.snapshot,
            self.applied_tx,
        )?;
        Ok(OpenedGroup {
            had_leader: store.stored_vote()?.is_some(),
            is_on_probation,
            store,
            machine,
            is_sole_voter,
        })
    }

    fn is_on_probation(&self) -> Result<bool, Damage> {
        let id = GroupId(u64::from(self.shard.0));
        let stored = self.log.meta(id, Meta::Probation);
        stored.map_or(Ok(false), |bytes| {
            codec::decode_meta("probation", &bytes)
                .map_err(|error| Damage::from_codec_error("probation", &error))
        })
    }

    fn log_store(&self) -> Result<LogStore, Damage> {
        let id = GroupId(u64::from(self.shard.0));
        LogStore::open(
            id,
            self.node,
            Arc::clone(&self.log),
            Arc::clone(&self.on_fatal),
        )
    }
}
