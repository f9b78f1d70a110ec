//! The rows of sites.
//!
//! | table | key | value |
//! | --- | --- | --- |
//! | `Replica` | `l`, site | its link, in the first shard |
//! | | `m`, site | its mark |
//! | | `h`, device | the site of a device that was deleted: its shadows stay, and are that site's |
//! | | `r`, site, 0, item | the replica |
//! | `Outbox` | site, 0, rank, time of the change, item | what is to be sent |
//! | `Conflict` | site, 0, position | the conflict |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use umbel_core::{
    ids::DeviceId,
    sites::{Clash, Conflict, Content, Item, Replica},
    time::Timestamp,
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use super::{rpc::Party, state::Mark};
use crate::{metrics::SITE_CONFLICTS, model::Refused, records::Rows};

const FORMAT: u8 = 1;
pub(crate) const LINK: &str = "l";
pub(super) const MARK: &str = "m";
/// Rows that are read at once.
pub(super) const PAGE: usize = 256;

/// The replica of an item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) item: Item,
    pub(crate) replica: Replica,
    /// The time in the key of its entry in the outbox, if it has one. It rises with each write of this row.
    pub(crate) queued: u64,
}

/// An entry of the outbox. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unsent {
    /// A device or an entry whose replicas may be older than it is.
    Review(Item),
    Item(Item),
    /// By position.
    Conflict(String),
    /// The record of a device that was taken from the site, under the key that it has as an item. No site can cause this entry.
    Moved(Item),
}

pub(crate) fn put(
    table: Table,
    key: impl Into<Vec<u8>>,
    value: &impl Serialize,
) -> Result<Write, Refused> {
    let value = codec::encode(FORMAT, value).map_err(|_large| Refused::TooLarge)?;
    Ok(Write::put(table, key, value))
}

pub(crate) fn decode<T: DeserializeOwned>(rows: Rows<'_>, value: &[u8]) -> Result<T, Refused> {
    codec::decode(FORMAT, value).map_err(|why| rows.unreadable(&why))
}

pub(crate) fn get<T: DeserializeOwned>(
    rows: Rows<'_>,
    table: Table,
    key: &str,
) -> Result<Option<T>, Refused> {
    let value = rows.get(table, key.as_bytes())?;
    value.map(|value| decode(rows, &value)).transpose()
}

/// Shows the rows with a prefix that come after a key, as long as more are wanted. Keys come without the prefix.
pub(crate) fn walk(
    rows: Rows<'_>,
    (table, prefix): (Table, &str),
    after: Option<&str>,
    mut wants_more: impl FnMut(&[u8], &[u8]) -> Result<bool, Refused>,
) -> Result<(), Refused> {
    let mut after = after.map(|after| format!("{prefix}{after}").into_bytes());
    // Many only look whether there is a first one.
    let mut limit = 8;
    loop {
        let mut page = rows.scan(table, prefix.as_bytes(), after.as_deref(), limit)?;
        for (key, value) in &page {
            if !wants_more(key.get(prefix.len()..).unwrap_or_default(), value)? {
                return Ok(());
            }
        }
        if page.len() < limit {
            return Ok(());
        }
        (after, limit) = (page.pop().map(|(key, _)| key), PAGE);
    }
}

/// All values of a kind of row, by site.
pub(crate) fn by_site<T: DeserializeOwned>(
    rows: Rows<'_>,
    kind: &str,
) -> Result<BTreeMap<String, T>, Refused> {
    let mut all = BTreeMap::new();
    walk(rows, (Table::Replica, kind), None, |site, value| {
        all.insert(
            String::from_utf8_lossy(site).into_owned(),
            decode(rows, value)?,
        );
        Ok(true)
    })?;
    Ok(all)
}

/// The sites that a shard follows.
pub(crate) fn marks(rows: Rows<'_>) -> Result<BTreeMap<String, Mark>, Refused> {
    by_site(rows, MARK)
}

pub(crate) fn home_key(device: &DeviceId) -> String {
    format!("h{device}")
}

/// How the keys of a site begin in the outbox and the log.
pub(super) fn of_site(site: &str) -> String {
    format!("{site}\0")
}

/// How the keys of the replicas of a site begin, or of those of one of its devices.
pub(crate) fn replicas(site: &str, device: Option<&DeviceId>) -> String {
    match device {
        Some(device) => format!("r{site}\0d{device}\0"),
        None => format!("r{site}\0"),
    }
}

pub(crate) fn item_key(item: &Item) -> String {
    match item {
        Item::Device(device) => format!("d{device}\0"),
        Item::Shadow(device, kind) => format!("d{device}\0s{}", kind.name().unwrap_or_default()),
        Item::Presence(device) => format!("d{device}\0p"),
        Item::Certificate(Some(device), id) => format!("d{device}\0c{id}"),
        Item::Ban(device) => format!("d{device}\0b"),
        Item::Certificate(None, id) => format!("c{id}"),
        Item::Entry(list, id) => format!("e{list}\0{id}"),
        Item::Resource(kind, name) => format!("k{kind}\0{name}"),
    }
}

impl Unsent {
    /// Reviews come first and records next: the other end has to know a device before anything else of it.
    fn key(&self, site: &str, at: u64) -> Vec<u8> {
        let (rank, name) = match self {
            Self::Review(item) => (0, item_key(item)),
            Self::Item(item @ Item::Device(_)) | Self::Moved(item) => (1, item_key(item)),
            Self::Item(item) => (2, item_key(item)),
            Self::Conflict(position) => (2, format!("x{position}")),
        };
        [
            of_site(site).as_bytes(),
            &[rank],
            &at.to_be_bytes(),
            name.as_bytes(),
        ]
        .concat()
    }

    pub(crate) fn queue(&self, site: &str, at: u64) -> Result<Write, Refused> {
        put(Table::Outbox, self.key(site, at), self)
    }

    /// When the entry of a key was queued.
    pub(super) fn time(key: &[u8]) -> Option<Timestamp> {
        let time = key.get(1..)?.first_chunk()?;
        Some(Timestamp::from_millis(u64::from_be_bytes(*time)))
    }
}

/// The writes of one commit for one site.
pub(crate) struct Changes<'a> {
    rows: Rows<'a>,
    party: &'a Party,
    now: Timestamp,
    pub(crate) writes: Vec<Write>,
}

impl<'a> Changes<'a> {
    pub(crate) const fn new(rows: Rows<'a>, party: &'a Party, now: Timestamp) -> Self {
        Self {
            rows,
            party,
            now,
            writes: Vec::new(),
        }
    }

    /// The replica of an item; that of one that never was, if there is no row.
    pub(crate) fn load(&self, item: &Item) -> Result<Stored, Refused> {
        let stored = get(self.rows, Table::Replica, &self.key(item))?;
        Ok(stored.unwrap_or_else(|| Stored {
            item: item.clone(),
            replica: Replica::default(),
            queued: 0,
        }))
    }

    fn key(&self, item: &Item) -> String {
        replicas(&self.party.site, None) + &item_key(item)
    }

    fn entry_key(&self, stored: &Stored) -> Vec<u8> {
        Unsent::Item(stored.item.clone()).key(&self.party.site, stored.queued)
    }

    /// Whether an item waits to be acknowledged.
    pub(crate) fn is_queued(&self, stored: &Stored) -> Result<bool, Refused> {
        Ok(self
            .rows
            .get(Table::Outbox, &self.entry_key(stored))?
            .is_some())
    }

    /// Of a device that is not the site's: whether it was, and the site has not acknowledged the move.
    pub(crate) fn is_leaving(&self, device: &DeviceId) -> Result<bool, Refused> {
        let stored = self.load(&Item::Device(device.clone()))?;
        let entry = self.rows.get(Table::Outbox, &self.entry_key(&stored))?;
        let entry: Option<Unsent> = entry.map(|one| decode(self.rows, &one)).transpose()?;
        // The replica is there until the device is reviewed.
        Ok(stored.replica.exists() || matches!(entry, Some(Unsent::Moved(_))))
    }

    /// The device of this record is not the site's, if it was.
    pub(crate) fn take_away(&mut self, record: &Item) -> Result<(), Refused> {
        let mut stored = self.load(record)?;
        if stored.replica.observe(None, self.party.end, self.now) {
            self.store_moved(stored)?;
        }
        Ok(())
    }

    /// Stores the replica of a record that the site is to delete because of a move.
    pub(crate) fn store_moved(&mut self, stored: Stored) -> Result<(), Refused> {
        let unsent = Unsent::Moved(stored.item.clone());
        self.store_with(stored, Some(&unsent))
    }

    /// Stores a replica; the other end is to get it, or has it.
    pub(crate) fn store(&mut self, stored: Stored, is_news: bool) -> Result<(), Refused> {
        let unsent = is_news.then(|| Unsent::Item(stored.item.clone()));
        self.store_with(stored, unsent.as_ref())
    }

    fn store_with(&mut self, mut stored: Stored, unsent: Option<&Unsent>) -> Result<(), Refused> {
        if stored.queued > 0 {
            let before = self.entry_key(&stored);
            self.writes.push(Write::delete(Table::Outbox, before));
        }
        stored.queued = self.now.millis().max(stored.queued + 1);
        if let Some(unsent) = unsent {
            self.writes
                .push(unsent.queue(&self.party.site, stored.queued)?);
        }
        let row = put(Table::Replica, self.key(&stored.item), &stored)?;
        self.writes.push(row);
        Ok(())
    }

    /// An item is so at this end.
    pub(crate) fn observe(
        &mut self,
        item: &Item,
        content: Option<&Content>,
    ) -> Result<(), Refused> {
        let mut stored = self.load(item)?;
        if stored.replica.observe(content, self.party.end, self.now) {
            self.store(stored, true)?;
        }
        Ok(())
    }

    /// Nothing is known of an item any more.
    pub(crate) fn forget(&mut self, item: &Item) {
        self.writes
            .push(Write::delete(Table::Replica, self.key(item)));
    }

    pub(crate) fn review(&mut self, item: Item) -> Result<(), Refused> {
        let entry = Unsent::Review(item).queue(&self.party.site, self.now.millis())?;
        self.writes.push(entry);
        Ok(())
    }

    /// Queues again all that has a replica, of one device or of the site. A replica that changes meanwhile is sent twice.
    pub(crate) fn resend(&mut self, device: Option<&DeviceId>) -> Result<(), Refused> {
        let (rows, party) = (self.rows, self.party);
        let prefix = replicas(&party.site, device);
        walk(rows, (Table::Replica, &prefix), None, |_, value| {
            let Stored { item, queued, .. } = decode(rows, value)?;
            // The cloud echoes presence, so that a restored site can correct what it no longer knows.
            if item.is_written_at(party.end) || matches!(item, Item::Presence(_)) {
                self.writes
                    .push(Unsent::Item(item).queue(&party.site, queued)?);
            }
            Ok(true)
        })
    }

    /// Enters what was lost here into the log of both ends.
    pub(crate) fn clashed(&mut self, item: &Item, clashes: Vec<Clash>) -> Result<(), Refused> {
        let now = self.now;
        let mut conflicts = clashes
            .into_iter()
            .map(|clash| Conflict::new(item, clash, now));
        conflicts.try_for_each(|conflict| self.log(&conflict, true))
    }

    pub(crate) fn log(&mut self, conflict: &Conflict, was_found_here: bool) -> Result<(), Refused> {
        let (site, position) = (&self.party.site, conflict.position());
        metrics::counter!(SITE_CONFLICTS).increment(1);
        let row = put(Table::Conflict, of_site(site) + &position, conflict)?;
        self.writes.push(row);
        if was_found_here {
            self.writes
                .push(Unsent::Conflict(position).queue(site, conflict.at.millis())?);
        }
        Ok(())
    }
}
