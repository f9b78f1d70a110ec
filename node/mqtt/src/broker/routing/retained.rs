//! Retained messages: storage holds them, memory knows which there are.
//!
//! The index is changed when a write is proposed, and repaired from storage when the proposal fails: so the bounds count
//! what is on its way. Until a message is committed the index holds it too: a client that subscribes in between was not
//! there when it was routed, and storage does not have it yet.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::time::Instant;
use umbel_core::{
    ids::{ClientId, ShardId},
    message::Message,
    time::Timestamp,
    topic::{Filter, RetainedIndex, ScanLimit},
};
use umbel_storage::{Ledger, Receipt, Refusal, Table, Write};

use super::{
    retained_quota::{Amount, Full, Usage, holder},
    writers::Writers,
};
use crate::broker::{delivery::cost, lifetime::Moment, rows};

/// Topics looked at in one step of a scan, matching or not: a wildcard may look at many and find none.
const SCAN_STEPS: usize = 2_000;

/// Topics looked at in one pass of the sweep.
const SWEEP_STEPS: usize = 5_000;

/// Most expired messages removed at a time: each is a proposal, made while publishers of retained messages wait.
const PURGE_MAX: usize = 256;

#[derive(Debug)]
struct Entry {
    /// Which write made it: a failed older write must not undo a newer one.
    version: u64,
    bytes: u64,
    expires_at: Option<Timestamp>,
    /// The message, while storage does not have it. Bounded by what storage lets wait.
    on_its_way: Option<Arc<Message>>,
    /// The client whose quota the message uses.
    holder: Option<ClientId>,
}

impl Entry {
    /// The entry of a committed message.
    fn of(message: &Message, version: u64) -> Self {
        Self {
            version,
            bytes: cost(message) as u64,
            expires_at: message.expires_at,
            on_its_way: None,
            holder: holder(message),
        }
    }
}

#[derive(Debug)]
struct Inner {
    index: RetainedIndex<Entry>,
    bytes: u64,
    version: u64,
    /// Expired messages are looked for at most this often when a bound is hit.
    purged_at: Timestamp,
    writers: Writers,
    usage: Usage,
}

/// Bounds on the retained messages of this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota {
    pub(crate) node: Amount,
    pub(crate) client: Amount,
}

/// See the module.
pub(crate) struct Retained {
    ledger: Arc<dyn Ledger>,
    quota: Quota,
    /// Whether another node may own a topic next, which has to know through which connection it was written.
    names_writers: bool,
    inner: RwLock<Inner>,
}

/// A write on its way to storage.
pub(crate) struct Change {
    pub(crate) receipt: Receipt,
    pub(crate) topic: String,
    version: u64,
}

impl Retained {
    pub(crate) fn new(ledger: Arc<dyn Ledger>, quota: Quota, names_writers: bool) -> Self {
        let inner = Inner {
            index: RetainedIndex::new(),
            bytes: 0,
            version: 0,
            purged_at: Timestamp::default(),
            writers: Writers::new(),
            usage: Usage::default(),
        };
        Self {
            ledger,
            quota,
            names_writers,
            inner: RwLock::new(inner),
        }
    }

    /// How many, and how many bytes.
    pub(crate) fn totals(&self) -> (usize, u64) {
        let inner = self.inner.read();
        (inner.index.len(), inner.bytes)
    }

    /// Keeps a message in place of the one before, or with an empty payload removes that one (MQTT-3.3.1-6).
    /// Proposals are made under the lock, so that storage sees them in the order the index did.
    pub(crate) fn change(&self, message: &Message) -> Result<Change, Full> {
        let mut inner = self.inner.write();
        if inner.writers.is_late(message) {
            // as if it had come in time: the newer one has replaced it
            return Ok(Change {
                receipt: Receipt::ready(Ok(())),
                topic: message.topic.clone(),
                version: 0,
            });
        }
        if message.payload.is_empty() {
            inner.remove(&message.topic);
        } else {
            self.make_room(&mut inner, message)?;
            let entry = Entry {
                on_its_way: Some(Arc::new(message.clone())),
                ..Entry::of(message, inner.version + 1)
            };
            inner.insert(&message.topic, entry);
        }
        let write = self.row(message);
        inner.version += 1;
        inner.writers.note(message, Instant::now());
        let shard = self.shard(&message.topic);
        let receipt = match self.ledger.term(shard) {
            Some(term) => self.ledger.propose(shard, term, vec![write]),
            None => Receipt::ready(Err(Refusal::NotOwner)),
        };
        Ok(Change {
            receipt,
            topic: message.topic.clone(),
            version: inner.version,
        })
    }

    /// A change was refused: the index says again what storage says.
    pub(crate) fn undo(&self, topic: &str, version: u64) {
        let mut inner = self.inner.write();
        if inner.is_replaced(topic, version) {
            return;
        }
        inner.remove(topic);
        if let Some(message) = self.read(topic) {
            inner.insert(topic, Entry::of(&message, version));
        }
    }

    /// Whether a newer message has taken the place of the one that this change was to bring.
    pub(crate) fn is_replaced(&self, topic: &str, version: u64) -> bool {
        self.inner.read().is_replaced(topic, version)
    }

    /// A change was committed: storage has it.
    pub(crate) fn settle(&self, topic: &str, version: u64) {
        let mut inner = self.inner.write();
        let entry = inner.index.get_mut(topic);
        if let Some(entry) = entry.filter(|entry| entry.version == version) {
            entry.on_its_way = None;
        }
    }

    fn row(&self, message: &Message) -> Write {
        let topic = message.topic.as_bytes();
        match message.came_through().filter(|_| self.names_writers) {
            Some(epoch) => {
                let row = rows::encode_written(message, epoch);
                Write::put(Table::Retained, topic, row)
            },
            None if message.payload.is_empty() => Write::delete(Table::Retained, topic),
            None => Write::put(Table::Retained, topic, rows::encode_retained(message)),
        }
    }

    /// Puts back what a restart, or a new owner, found. False if it only says that a topic was cleared.
    pub(crate) fn restore(&self, message: &Message, now: Timestamp) -> bool {
        let mut inner = self.inner.write();
        let age = now.since(message.received_at);
        inner.writers.found(message, age, Instant::now());
        if message.payload.is_empty() {
            return false;
        }
        inner.insert(&message.topic, Entry::of(message, 0));
        true
    }

    /// The topics of a shard are another node's now.
    pub(crate) fn lose(&self, shard: ShardId) {
        let shards = self.ledger.shards();
        let mut inner = self.inner.write();
        let gone = inner
            .index
            .remove_if(|topic, _| ShardId::of(topic, shards) == shard);
        for entry in gone {
            inner.release(&entry);
        }
    }

    /// What a new subscriber of a topic gets: the latest message, also if it is not committed yet. As to those who were
    /// there when it was published, it is only its publisher who is not told before the commit.
    pub(crate) fn latest(&self, topic: &str, moment: Moment) -> Option<Message> {
        let latest = self.inner.read().index.get(topic)?.on_its_way.clone();
        let latest = match latest {
            Some(message) => Some(Arc::unwrap_or_clone(message)),
            None => self.read(topic),
        };
        latest.filter(|message| !moment.is_after(message))
    }

    /// The retained message of a topic as it is committed, if it is worth delivering.
    pub(crate) fn get(&self, topic: &str, moment: Moment) -> Option<Message> {
        self.inner.read().index.get(topic)?;
        self.read(topic).filter(|message| !moment.is_after(message))
    }

    /// Topics with a retained message that match, in order, and where to go on if there may be more.
    pub(crate) fn topics(
        &self,
        filter: &Filter,
        after: Option<&str>,
        limit: usize,
        now: Timestamp,
    ) -> (Vec<String>, Option<String>) {
        let mut topics = Vec::new();
        let inner = self.inner.read();
        let scan = ScanLimit {
            matches: limit,
            steps: SCAN_STEPS,
        };
        let resume = inner.index.scan(filter, after, scan, |topic, entry| {
            if entry.expires_at.is_none_or(|at| at > now) {
                topics.push(topic.to_owned());
            }
        });
        (topics, resume.map(str::to_owned))
    }

    /// A page of the topics that use the quota of a client, and the start of the next page.
    pub(crate) fn held_by(
        &self,
        client: &ClientId,
        after: Option<&str>,
    ) -> (Vec<String>, Option<String>) {
        let (inner, mut topics) = (self.inner.read(), Vec::new());
        let all = Filter::parse("#", &umbel_core::topic::Limits::default());
        let Some(all) = all.ok().filter(|_| inner.usage.has(client)) else {
            return (topics, None);
        };
        let limit = ScanLimit {
            matches: usize::MAX,
            steps: SCAN_STEPS,
        };
        let next = inner.index.scan(&all, after, limit, |topic, entry| {
            if entry.holder.as_ref() == Some(client) {
                topics.push(topic.to_owned());
            }
        });
        (topics, next.map(str::to_owned))
    }

    /// Removes expired messages behind a topic. Says where to go on, if that was not all, and how many had to stay for now.
    pub(crate) fn sweep(&self, after: Option<&str>, now: Timestamp) -> (Option<String>, usize) {
        self.forget_cleared();
        let Ok(all) = Filter::parse("#", &umbel_core::topic::Limits::default()) else {
            return (None, 0);
        };
        let limit = ScanLimit {
            matches: usize::MAX,
            steps: SWEEP_STEPS,
        };
        let mut expired = Vec::new();
        let next = {
            let inner = self.inner.read();
            let next = inner.index.scan(&all, after, limit, |topic, entry| {
                if entry.expires_at.is_some_and(|at| at <= now) {
                    expired.push(topic.to_owned());
                }
            });
            next.map(str::to_owned)
        };
        if expired.is_empty() {
            return (next, 0);
        }
        let rest = expired.split_off(expired.len().min(PURGE_MAX));
        self.remove_expired(&mut self.inner.write(), expired, now);
        let after = if rest.is_empty() {
            next
        } else {
            after.map(str::to_owned).or_else(|| Some(String::new()))
        };
        (after, rest.len())
    }

    /// Removes the rows of cleared topics that no late message can come for any more.
    fn forget_cleared(&self) {
        let now = Instant::now();
        if !self.inner.read().writers.may_forget(now) {
            return;
        }
        let mut inner = self.inner.write();
        for topic in inner.writers.forget(PURGE_MAX, now) {
            let shard = self.shard(&topic);
            let term = self.ledger.term(shard);
            // what was written since has taken the row's place
            if let Some(term) = term.filter(|_| inner.index.get(&topic).is_none()) {
                let write = Write::delete(Table::Retained, topic.into_bytes());
                drop(self.ledger.propose(shard, term, vec![write]));
            }
        }
    }

    fn make_room(&self, inner: &mut Inner, message: &Message) -> Result<(), Full> {
        if self.fits(inner, message).is_ok() {
            return Ok(());
        }
        let now = message.received_at;
        if now.since(inner.purged_at).as_secs() >= 1 {
            inner.purged_at = now;
            self.purge(inner, now);
        }
        self.fits(inner, message)
    }

    fn fits(&self, inner: &Inner, message: &Message) -> Result<(), Full> {
        let (before, bytes) = (inner.index.get(&message.topic), cost(message) as u64);
        let count = inner.index.len() + usize::from(before.is_none());
        let total = inner.bytes - before.map_or(0, |entry| entry.bytes) + bytes;
        if count > self.quota.node.messages || total > self.quota.node.bytes {
            return Err(Full::Node);
        }
        let Some(holder) = holder(message) else {
            return Ok(());
        };
        let own = before.filter(|entry| entry.holder.as_ref() == Some(&holder));
        let sizes = (bytes, own.map(|entry| entry.bytes));
        inner.usage.admit(&holder, sizes, self.quota.client)
    }

    /// Removes what expired, as far as it goes at once.
    fn purge(&self, inner: &mut Inner, now: Timestamp) {
        let mut expired = Vec::new();
        if let Ok(all) = Filter::parse("#", &umbel_core::topic::Limits::default()) {
            let limit = ScanLimit {
                matches: usize::MAX,
                steps: usize::MAX,
            };
            inner.index.scan(&all, None, limit, |topic, entry| {
                if entry.expires_at.is_some_and(|at| at <= now) {
                    expired.push(topic.to_owned());
                }
            });
        }
        expired.truncate(PURGE_MAX);
        self.remove_expired(inner, expired, now);
    }

    /// A deletion that is refused leaves a row behind that nobody is shown; the next start or the next message of its topic
    /// removes it.
    fn remove_expired(&self, inner: &mut Inner, topics: Vec<String>, now: Timestamp) {
        for topic in topics {
            let expires_at = inner.index.get(&topic).and_then(|entry| entry.expires_at);
            let is_still_so = expires_at.is_some_and(|at| at <= now);
            let term = self.ledger.term(self.shard(&topic));
            if let Some(term) = term.filter(|_| is_still_so) {
                inner.remove(&topic);
                let shard = self.shard(&topic);
                let write = Write::delete(Table::Retained, topic.into_bytes());
                drop(self.ledger.propose(shard, term, vec![write]));
            }
        }
    }

    fn read(&self, topic: &str) -> Option<Message> {
        match self
            .ledger
            .get(self.shard(topic), Table::Retained, topic.as_bytes())
        {
            Ok(row) => rows::decode_retained(&row?)
                .inspect_err(|error| tracing::warn!(%error, "cannot decode a retained message"))
                .ok()
                .filter(|message| !message.payload.is_empty()),
            Err(error) => {
                tracing::warn!(%error, "cannot read a retained message");
                None
            },
        }
    }

    fn shard(&self, topic: &str) -> ShardId {
        ShardId::of(topic, self.ledger.shards())
    }
}

impl Change {
    /// What [`Retained::undo`] needs.
    pub(crate) fn into_parts(self) -> (Receipt, String, u64) {
        (self.receipt, self.topic, self.version)
    }
}

impl Inner {
    fn is_replaced(&self, topic: &str, version: u64) -> bool {
        let entry = self.index.get(topic);
        entry.is_some_and(|entry| entry.version > version)
    }

    fn insert(&mut self, topic: &str, mut entry: Entry) {
        self.remove(topic);
        entry.holder = entry.holder.map(|id| self.usage.add(id, entry.bytes));
        self.bytes += entry.bytes;
        self.index.insert(topic, entry);
    }

    fn remove(&mut self, topic: &str) {
        if let Some(gone) = self.index.remove(topic) {
            self.release(&gone);
        }
    }

    fn release(&mut self, entry: &Entry) {
        self.bytes -= entry.bytes;
        if let Some(holder) = &entry.holder {
            self.usage.remove(holder, entry.bytes);
        }
    }
}
