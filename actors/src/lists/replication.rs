//! Syncs the lists of a linked site. Each entry is one item, and the last write wins.

use std::collections::BTreeMap;

use umbel_core::{
    json::members,
    lists::{ENTRIES_MAX, ENTRY_BYTES_MAX, check_id, check_name},
    sites::{Content, MergeConstraints, Replica, SyncItem, content, reconcile},
    time::Timestamp,
};
use umbel_storage::table::{Table, Write};

use super::{
    owner::{Entries, ListContext},
    rows::REVISION,
    rpc::{Changed, Entry, ListResponse},
};
use crate::{
    model::Refused,
    records::Rows,
    sites::rows::{SiteWrites, scan_while},
};

/// The entries of all of a site's lists that are stored in a shard, including removed entries.
pub(crate) fn entries(rows: Rows<'_>, site: &str) -> Result<Vec<SyncItem>, Refused> {
    let prefix = format!("{REVISION}{site}\0");
    let mut entries = Vec::new();
    scan_while(rows, Table::List, &prefix, None, |key, _| {
        let names = str::from_utf8(key)
            .ok()
            .and_then(|key| key.split_once('\0'));
        entries.extend(names.map(|(list, id)| SyncItem::Entry(list.to_owned(), id.to_owned())));
        Ok(true)
    })?;
    Ok(entries)
}

/// Converts an item's fields to an entry, if it is valid for a list.
fn entry(fields: &Content) -> Option<Entry> {
    let is_valid =
        |entry: &Entry| entry.body.len() <= ENTRY_BYTES_MAX && members(&entry.body).is_ok();
    content::decode_value(fields).filter(is_valid)
}

impl ListContext<'_> {
    fn sync_item(&self, id: &str) -> SyncItem {
        SyncItem::Entry(self.list.name.clone(), id.to_owned())
    }

    fn now(&self) -> Timestamp {
        self.shard.common.clock.wall()
    }

    /// Builds the site sync writes for a local change.
    pub(super) fn sync_writes_for(&self, entries: &Entries) -> Result<Vec<Write>, Refused> {
        let Some(link) = self.shard.sites.linked_site(Some(&self.list.site)) else {
            return Ok(Vec::new());
        };
        let mut site_writes = SiteWrites::new(self.shard.rows(), &link, self.now());
        for (id, entry) in entries {
            let fields = entry
                .as_ref()
                .map(|entry| content::encode_value(entry, None));
            site_writes.observe(&self.sync_item(id), fields.as_ref())?;
        }
        Ok(site_writes.writes)
    }

    /// The local content of an entry.
    fn entry_content(&self, id: &str) -> Result<Option<Content>, Refused> {
        let Some((revision, body)) = self.cached.manifest().revision(id).zip(self.body(id)?) else {
            return Ok(None);
        };
        let entry = revision
            .content
            .clone()
            .map(|content| Entry { content, body });
        Ok(entry.map(|entry| content::encode_value(&entry, Some(revision.at))))
    }

    /// Merges remote replicas. For an entry without one, only records the local content.
    pub(super) async fn sync(
        &mut self,
        remote: BTreeMap<String, Option<Replica>>,
    ) -> Result<ListResponse, Refused> {
        let shard = self.shard;
        let link = shard.sites.linked_site(Some(&self.list.site));
        let link = link.ok_or(Refused::Unavailable)?;

        let mut site_writes = SiteWrites::new(shard.rows(), &link, self.now());
        let mut entries = Entries::new();
        let mut entry_count = self.cached.manifest().entries();
        for (id, remote) in remote {
            let item = self.sync_item(&id);
            let local_content = self.entry_content(&id)?;
            let Some(remote) = remote else {
                site_writes.observe(&item, local_content.as_ref())?;
                continue;
            };
            if check_id(&id)
                .and_then(|()| check_name(&self.list.name))
                .is_err()
            {
                continue;
            }

            let mut stored = site_writes.load(&item)?;
            stored
                .replica
                .observe(local_content.as_ref(), link.side, self.now());
            let has_room = local_content.is_some() || entry_count < ENTRIES_MAX;
            let constraints = MergeConstraints {
                side: link.side,
                now: self.now(),
                may_write: &|_, _| has_room,
                is_valid: &|fields| entry(fields).is_some(),
            };
            let merged = reconcile(&stored.replica, &remote, &constraints);

            let merged_content = merged.replica.content();
            if !content::has_same_values(local_content.as_ref(), merged_content.as_ref()) {
                entry_count = entry_count + usize::from(merged_content.is_some())
                    - usize::from(local_content.is_some());
                entries.insert(id, merged_content.as_ref().and_then(entry));
            }

            let must_send = merged.replica != remote;
            stored.replica = merged.replica;
            site_writes.log_conflicts(&item, merged.conflicts)?;
            site_writes.store(stored, must_send)?;
        }

        let contents = entries.iter();
        let contents = contents.map(|(id, entry)| {
            (
                id.clone(),
                entry.as_ref().map(|entry| entry.content.clone()),
            )
        });
        let contents = contents.collect();
        self.commit(contents, &entries, site_writes.writes, Changed::default())
            .await
    }
}
