//! The lists of a linked site: each entry is an item, which the later write replaces as a whole.

use std::collections::BTreeMap;

use umbel_core::{
    json::members,
    lists::{ENTRIES_MAX, ENTRY_BYTES_MAX, check_id, check_name},
    sites::{Content, Item, Replica, Terms, content, reconcile},
    time::Timestamp,
};
use umbel_storage::table::{Table, Write};

use super::{
    owner::{Entries, Turn},
    rows::REVISION,
    rpc::{Changed, Entry, ListResponse},
};
use crate::{
    model::Refused,
    records::Rows,
    sites::rows::{Changes, walk},
};

/// The entries of all lists of a site that lie in a shard, removed ones included.
pub(crate) fn entries(rows: Rows<'_>, site: &str) -> Result<Vec<Item>, Refused> {
    let (prefix, mut entries) = (format!("{REVISION}{site}\0"), Vec::new());
    walk(rows, (Table::List, &prefix), None, |key, _| {
        let names = str::from_utf8(key)
            .ok()
            .and_then(|key| key.split_once('\0'));
        entries.extend(names.map(|(list, id)| Item::Entry(list.to_owned(), id.to_owned())));
        Ok(true)
    })?;
    Ok(entries)
}

/// The entry that members make, if a list can hold it.
fn entry(members_of_item: &Content) -> Option<Entry> {
    let is_fit =
        |entry: &Entry| entry.body.len() <= ENTRY_BYTES_MAX && members(&entry.body).is_ok();
    content::whole(members_of_item).filter(is_fit)
}

impl Turn<'_> {
    fn item(&self, id: &str) -> Item {
        Item::Entry(self.list.name.clone(), id.to_owned())
    }

    fn now(&self) -> Timestamp {
        self.shard.common.clock.wall()
    }

    /// What goes with a change that was made here.
    pub(super) fn tracked(&self, entries: &Entries) -> Result<Vec<Write>, Refused> {
        let Some(party) = self.shard.sites.party(Some(&self.list.site)) else {
            return Ok(Vec::new());
        };
        let mut changes = Changes::new(self.shard.rows(), &party, self.now());
        for (id, entry) in entries {
            let members = entry.as_ref().map(|entry| content::of_whole(entry, None));
            changes.observe(&self.item(id), members.as_ref())?;
        }
        Ok(changes.writes)
    }

    /// An entry as this end holds it.
    fn held(&self, id: &str) -> Result<Option<Content>, Refused> {
        let Some((revision, body)) = self.cached.manifest().revision(id).zip(self.body(id)?) else {
            return Ok(None);
        };
        let entry = revision
            .content
            .clone()
            .map(|content| Entry { content, body });
        Ok(entry.map(|entry| content::of_whole(&entry, Some(revision.at))))
    }

    /// Takes in what the other end has of some entries; of those without a replica only what this end has.
    pub(super) async fn sync(
        &mut self,
        theirs: BTreeMap<String, Option<Replica>>,
    ) -> Result<ListResponse, Refused> {
        let shard = self.shard;
        let party = shard.sites.party(Some(&self.list.site));
        let party = party.ok_or(Refused::Unavailable)?;
        let mut changes = Changes::new(shard.rows(), &party, self.now());
        let (mut entries, mut count) = (Entries::new(), self.cached.manifest().entries());
        for (id, theirs) in theirs {
            let (item, held) = (self.item(&id), self.held(&id)?);
            let Some(theirs) = theirs else {
                changes.observe(&item, held.as_ref())?;
                continue;
            };
            if check_id(&id)
                .and_then(|()| check_name(&self.list.name))
                .is_err()
            {
                continue;
            }
            let mut stored = changes.load(&item)?;
            stored.replica.observe(held.as_ref(), party.end, self.now());
            let has_room = held.is_some() || count < ENTRIES_MAX;
            let terms = Terms {
                end: party.end,
                now: self.now(),
                admits: &|_, _| has_room,
                fits: &|all| entry(all).is_some(),
            };
            let merged = reconcile(&stored.replica, &theirs, &terms);
            let wanted = merged.replica.content();
            if !content::is_same(held.as_ref(), wanted.as_ref()) {
                count = count + usize::from(wanted.is_some()) - usize::from(held.is_some());
                entries.insert(id, wanted.as_ref().and_then(entry));
            }
            let is_news = merged.replica != theirs;
            stored.replica = merged.replica;
            changes.clashed(&item, merged.clashes)?;
            changes.store(stored, is_news)?;
        }
        let contents = entries.iter();
        let contents =
            contents.map(|(id, one)| (id.clone(), one.as_ref().map(|one| one.content.clone())));
        let contents = contents.collect();
        self.commit(contents, (&entries, changes.writes), Changed::default())
            .await
    }
}
