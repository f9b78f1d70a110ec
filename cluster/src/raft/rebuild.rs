//! Makes the last replica of a shard its only voter, for an online repair.
//!
//! The group is stopped meanwhile. The entries that raise the shadow versions precede the new
//! membership in the log, so the shard never serves an old version. After a crash, the rebuild
//! continues after the last raised shadow. A row that does not decode stays as it is, and fails only
//! its own device.

use std::{collections::BTreeSet, error::Error, sync::Arc};

use openraft::{CommittedLeaderId, EntryPayload, Membership, Vote};
use umbel_core::{
    cluster::{Loss, Rebuild},
    ids::ShardId,
    time::Timestamp,
};
use umbel_storage::{
    Table, Write,
    log::{GroupId, Meta},
    record::{DEFAULT_SHADOW_TOMBSTONE_KEY, decode_shadow},
    versions,
};

use super::{
    force_single_voter::append,
    group::{GroupDeps, probation::store_probation},
    log_store::LogStore,
    recover::{finish_install, recover},
    state_machine::decode_writes,
    types::{self, Entry, EntryId, Members, Payload, Types},
};
use crate::{
    codec::{self, Batch},
    identity,
};

/// Rows per read.
const PAGE_SIZE: usize = 64;
/// Size at which an entry is complete.
const ENTRY_BYTES: usize = 256 << 10;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The inputs of a rebuild.
#[derive(Clone, Debug)]
pub struct RebuildRequest {
    pub(crate) shard: ShardId,
    pub(crate) rebuild: Rebuild,
    /// Local shards whose versions are an estimate for those of lost shadows.
    pub(crate) reference_shards: Vec<ShardId>,
    pub(crate) cluster_created_at: Timestamp,
    pub(crate) now: Timestamp,
}

/// A replica whose group is stopped.
#[derive(Clone)]
pub(crate) struct Rebuilder {
    pub(crate) deps: GroupDeps,
    pub(crate) request: RebuildRequest,
}

impl Rebuilder {
    /// Returns the number of skipped versions.
    pub(crate) async fn run(&self) -> Result<u64> {
        let shard = self.request.shard;
        let node = self.deps.config.node.0;
        let log = self.deps.log.as_ref();
        // After a crash, this node must know of the ban before it meets a lost node.
        self.blocking(|rebuilder| {
            rebuilder.deps.state.flush();
            Ok(rebuilder.deps.state.checkpoint(ShardId::META)?)
        })
        .await?;

        let vote = self.open_log()?.stored_vote()?;
        let term = vote
            .map_or(0, |vote| vote.leader_id.term + 1)
            .max(self.request.rebuild.term);
        let vote = types::encode_vote(&Vote::new(term, node))?;
        identity::set(log, self.group(), Meta::Vote, vote).await?;

        let last_log_id = self.blocking(Self::apply_whole_log).await?;
        if last_log_id.is_none() {
            self.append(EntryId::default(), EntryPayload::Blank).await?;
        }
        let mut log_id = EntryId::new(
            CommittedLeaderId::new(term, node),
            last_log_id.map_or(1, |last_log_id| last_log_id.index + 1),
        );

        let versions_to_skip = self.blocking(Self::versions_to_skip).await?;
        let mut writes = match self.resume_key()? {
            Some(after) => {
                self.blocking(move |rebuilder| rebuilder.raise_shadows(&after, versions_to_skip))
                    .await?
            },
            None => vec![
                self.blocking(move |rebuilder| rebuilder.raise_floor(versions_to_skip))
                    .await?,
            ],
        };
        while let Some(after) = writes.last().map(|write| write.key.clone()) {
            let batch = Batch::encode(
                types::owner_term(log_id.leader_id),
                std::iter::once(writes.as_slice()),
            )?;
            self.append(log_id, EntryPayload::Normal(Payload(batch.into())))
                .await?;
            log_id.index += 1;
            writes = self
                .blocking(move |rebuilder| rebuilder.raise_shadows(&after, versions_to_skip))
                .await?;
        }

        store_probation(log, shard, false).await?;
        let membership = Membership::new(vec![BTreeSet::from([node])], ());
        self.append(log_id, EntryPayload::Membership(membership))
            .await?;
        Ok(versions_to_skip)
    }

    /// Also applies the entries whose commit is unknown here, because the lost leader may have
    /// acknowledged them. Returns the ID of the last entry.
    fn apply_whole_log(&self) -> Result<Option<EntryId>> {
        let shard = self.request.shard;
        let state = self.deps.state.as_ref();
        let log = self.deps.log.as_ref();
        state.begin_replay(shard);
        finish_install(shard, state, log, &self.open_log()?)?;
        let store = self.open_log()?;
        let mut applied = recover(shard, state, log, &store)?.applied;

        let unapplied = applied.next_index()..store.last().map_or(0, |last| last.index + 1);
        for index in unapplied {
            let entry = store.entry(index)?;
            let writes = decode_writes(&entry)?.unwrap_or_default();
            applied.id = Some(entry.log_id);
            if let EntryPayload::Membership(members) = entry.payload {
                applied.members = Members::new(applied.id, members);
            }
            state.apply(shard, index, &applied.encode()?, &writes)?;
        }
        Ok(store.last())
    }

    /// Returns the last key that an interrupted attempt has raised.
    fn resume_key(&self) -> Result<Option<Vec<u8>>> {
        let store = self.open_log()?;
        let is_from_rebuild = |id: &EntryId| {
            id.leader_id.term >= self.request.rebuild.term && store.purged() != Some(*id)
        };
        let Some(last_log_id) = store.last().filter(is_from_rebuild) else {
            return Ok(None);
        };
        let write = decode_writes(&store.entry(last_log_id.index)?)?
            .unwrap_or_default()
            .pop();
        Ok(write
            .filter(|write| write.table == Table::Shadow)
            .map(|write| write.key))
    }

    fn versions_to_skip(&self) -> Result<u64> {
        let request = &self.request;
        let mut last_change_at = request.cluster_created_at;
        if request.rebuild.loss == Loss::RecentWrites {
            for table in [Table::Shadow, Table::Device] {
                let changed_at =
                    |key: &[u8], row: &[u8]| versions::changed_at(table, key, row).ok();
                last_change_at =
                    last_change_at.max(self.maximum(request.shard, table, changed_at)?);
            }
            return Ok(versions::versions_to_skip(
                request.now.since(last_change_at),
            ));
        }

        // The replica may lack whole shadows, and the increases of earlier repairs. Other shards
        // show which versions were in use before a restore created this cluster.
        let highest_version = self.highest_version(&request.reference_shards);

        let skip_for_age = versions::versions_to_skip(request.now.since(last_change_at))
            * request.rebuild.generation();
        Ok(highest_version + skip_for_age.min(versions::SKIPPED_MAX))
    }

    fn highest_version(&self, shards: &[ShardId]) -> u64 {
        let version_of = |_: &[u8], row: &[u8]| Some(decode_shadow(row).ok()?.version);
        shards
            .iter()
            .filter_map(|shard| self.maximum(*shard, Table::Shadow, version_of).ok())
            .max()
            .unwrap_or(0)
    }

    /// Replaces an undecodable floor with the highest known version, because every new shadow needs it.
    fn raise_floor(&self, versions_to_skip: u64) -> Result<Write> {
        let shard = self.request.shard;
        let floor = self
            .deps
            .state
            .get(shard, Table::Shadow, DEFAULT_SHADOW_TOMBSTONE_KEY)?;
        Ok(versions::raise_floor(floor.as_deref(), versions_to_skip).or_else(|error| {
            tracing::warn!(%shard, %error, "cannot decode the first version of new shadows; the repair estimates it");
            let highest_version = self.highest_version(&[shard]).max(self.highest_version(&self.request.reference_shards));
            versions::raise_floor(None, highest_version.saturating_add(versions_to_skip))
        })?)
    }

    fn maximum<T: Ord + Default>(
        &self,
        shard: ShardId,
        table: Table,
        value_of: impl Fn(&[u8], &[u8]) -> Option<T>,
    ) -> Result<T> {
        let mut maximum = T::default();
        let mut after: Option<Vec<u8>> = None;

        loop {
            let page = self
                .deps
                .state
                .scan(shard, table, &[], after.as_deref(), PAGE_SIZE)?;
            if page.is_empty() {
                return Ok(maximum);
            }
            for (key, row) in page {
                maximum = maximum.max(value_of(&key, &row).unwrap_or_default());
                after = Some(key);
            }
        }
    }

    /// Returns the writes of one entry, for the shadows after a key.
    fn raise_shadows(&self, after: &[u8], versions_to_skip: u64) -> Result<Vec<Write>> {
        let mut writes: Vec<Write> = Vec::new();
        while codec::estimated_bytes(&writes) < ENTRY_BYTES {
            let after = writes.last().map_or(after, |write| write.key.as_slice());
            let page = self.deps.state.scan(
                self.request.shard,
                Table::Shadow,
                &[],
                Some(after),
                PAGE_SIZE,
            )?;
            if page.is_empty() {
                break;
            }

            let mut page_bytes = 0;
            for (key, row) in page {
                page_bytes += row.len();
                writes.push(self.raise_shadow(key, row, versions_to_skip));
                if page_bytes >= ENTRY_BYTES {
                    break;
                }
            }
        }
        Ok(writes)
    }

    /// Rewrites an undecodable row unchanged, because the last write is the cursor of the rebuild.
    fn raise_shadow(&self, key: Vec<u8>, row: Vec<u8>, versions_to_skip: u64) -> Write {
        versions::raise_shadow(&key, &row, versions_to_skip).unwrap_or_else(|error| {
            tracing::warn!(
                shard = %self.request.shard,
                key = %key.escape_ascii(),
                %error,
                "cannot decode a shadow; the repair leaves it unchanged"
            );
            Write::put(Table::Shadow, key, row)
        })
    }

    async fn append(&self, log_id: EntryId, payload: EntryPayload<Types>) -> Result<()> {
        let bytes = types::encode_entry(&Entry { log_id, payload })?;
        Ok(append(
            self.deps.log.as_ref(),
            self.group(),
            log_id.index,
            bytes.into(),
        )
        .await?)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let rebuilder = self.clone();
        umbel_storage::spawn_blocking(move || work(&rebuilder)).await?
    }

    fn open_log(&self) -> Result<LogStore> {
        let deps = &self.deps;
        Ok(LogStore::open(
            self.group(),
            deps.config.node.0,
            Arc::clone(&deps.log),
            Arc::clone(&deps.on_fatal),
        )?)
    }

    fn group(&self) -> GroupId {
        GroupId(u64::from(self.request.shard.0))
    }
}
