//! Owner side of enrollment sync. A site's lists are stored in the shard of its name and have no
//! actors. A per-shard lock serializes changes.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::lists::{Content, ListId};
use umbel_storage::spawn_blocking;
use umbel_storage::table::Write;

use super::{
    cache::{CachedManifest, Manifests},
    rows,
    rpc::{Changed, Entry, ListOperation, ListResponse},
};
use crate::{
    metrics::LISTS_FULL,
    model::Refused,
    shard::{Shard, writer::WriteGuard},
};

pub(super) type Entries = BTreeMap<String, Option<Entry>>;

pub(super) fn find_lists_with_entry(
    shards: &[Arc<Shard>],
    id: &str,
) -> Result<Vec<ListId>, Refused> {
    let mut lists = Vec::new();
    for shard in shards {
        for list in rows::lists(shard.rows())? {
            lists.extend(rows::body(shard.rows(), &list, id)?.map(|_| list));
        }
    }
    Ok(lists)
}

pub(super) async fn handle_list_request(
    shard: &Arc<Shard>,
    list: ListId,
    operation: ListOperation,
) -> Result<ListResponse, Refused> {
    let mut writer = shard.lists.lock_cache(shard).await?;
    let cached = if let Some(cached) = writer.cache().take(&list) {
        cached
    } else {
        // A pending commit may change this list, and no version may be assigned twice.
        writer.resolve_in_doubt().await?;
        let shard = Arc::clone(shard);
        let list = list.clone();
        let load = move || {
            let mut cached = CachedManifest::default();
            cached.apply_edit(rows::load(shard.rows(), &list)?);
            Ok(cached)
        };
        spawn_blocking(load)
            .await
            .unwrap_or(Err(Refused::Stopping))?
    };

    let mut context = ListContext {
        shard,
        writer,
        list,
        cached,
    };
    let response = context.handle(operation).await;
    if response != Err(Refused::Unknown) {
        context.writer.cache().put(context.list, context.cached);
    }
    response
}

/// Context for one request to a list whose manifest is loaded.
pub(super) struct ListContext<'a> {
    pub(super) shard: &'a Shard,
    writer: WriteGuard<'a, Manifests>,
    pub(super) list: ListId,
    pub(super) cached: CachedManifest,
}

impl ListContext<'_> {
    async fn handle(&mut self, operation: ListOperation) -> Result<ListResponse, Refused> {
        let manifest = self.cached.manifest();
        let response = match operation {
            ListOperation::Change { entries, is_retry } => {
                return self.change(&entries, is_retry).await;
            },
            ListOperation::Sync(remote_replicas) => return self.sync(remote_replicas).await,
            ListOperation::Touch(id) => {
                let content = manifest.get(&id).cloned();
                return self
                    .commit(
                        [(id, content)].into(),
                        &Entries::new(),
                        Vec::new(),
                        Changed::default(),
                    )
                    .await;
            },
            ListOperation::Diff { since, model } => ListResponse::Diff((
                manifest.diff(since, model.as_deref()),
                self.cached.summary(model),
            )),
            ListOperation::Read(ids) => {
                let bodies = ids.iter().filter_map(|id| self.body(id).transpose());
                ListResponse::Read(bodies.collect::<Result<_, _>>()?)
            },
            ListOperation::Page { after, limit } => {
                let entries = manifest
                    .after(&after)
                    .filter(|(_, revision)| revision.content.is_some());
                let page = entries
                    .take(limit as usize)
                    .map(|(id, revision)| (id.clone(), revision.clone()));
                ListResponse::Page((page.collect(), self.cached.summary(None)))
            },
        };

        self.writer.ensure_term()?;
        Ok(response)
    }

    pub(super) fn body(&self, id: &str) -> Result<Option<String>, Refused> {
        rows::body(self.shard.rows(), &self.list, id)
    }

    async fn change(&mut self, entries: &Entries, is_retry: bool) -> Result<ListResponse, Refused> {
        let mut contents = BTreeMap::new();
        let mut changed = Changed::default();
        for (id, entry) in entries {
            let old_body = self.body(id)?;
            if old_body.as_ref() != entry.as_ref().map(|entry| &entry.body) {
                contents.insert(
                    id.clone(),
                    entry.as_ref().map(|entry| entry.content.clone()),
                );
            } else if !is_retry {
                // Skip an unchanged entry. On a retry it is still reported, because the first
                // attempt may have changed it.
                continue;
            }

            match (old_body, entry) {
                (_, None) => changed.removed.push(id.clone()),
                (None, Some(_)) => changed.added.push(id.clone()),
                (Some(_), Some(_)) => changed.replaced.push(id.clone()),
            }
        }

        let sync_writes = self.sync_writes_for(entries)?;
        self.commit(contents, entries, sync_writes, changed).await
    }

    /// `sync_writes` holds the site sync writes to commit with the change.
    pub(super) async fn commit(
        &mut self,
        contents: BTreeMap<String, Option<Content>>,
        entries: &Entries,
        sync_writes: Vec<Write>,
        changed: Changed,
    ) -> Result<ListResponse, Refused> {
        let shard = self.shard;
        let manifest = self.cached.manifest();
        let reject_full = |reason: String| {
            metrics::counter!(LISTS_FULL).increment(1);
            Ok(ListResponse::Changed(Err(reason)))
        };
        let edit = match manifest.edit(&contents, shard.common.clock.wall()) {
            Ok(edit) => edit,
            Err(reason) => return reject_full(reason.to_string()),
        };

        let version = edit.head.version;
        if edit.revisions.is_empty() {
            self.writer.commit(sync_writes).await?;
        } else if manifest.rows() == 0 && rows::lists(shard.rows())?.len() >= rows::LISTS_MAX {
            return reject_full(format!(
                "the sites of a shard have at most {} lists together",
                rows::LISTS_MAX
            ));
        } else {
            let mut writes = rows::writes(&self.list, &edit, |id| {
                Some(&entries.get(id)?.as_ref()?.body)
            })?;
            writes.extend(sync_writes);
            self.writer.commit(writes).await?;
            self.cached.apply_edit(edit);
        }
        Ok(ListResponse::Changed(Ok(Changed { version, ..changed })))
    }
}
