//! Records which durable sessions have a message, so that a retry skips them.
//!
//! Each proposal of queue rows includes one receipt row. The receipt outlives the acknowledged rows, and
//! the shard's next owner loads it. Receipts overwrite each other in a fixed number of slots, so they
//! need no expiry.
//!
//! A missing receipt can cause a duplicate, but a false one loses a message. A receipt therefore counts
//! only after its commit. After an unknown outcome, it is deleted together with its rows. Until one of
//! the two has committed, the receipt is in doubt: the next owner may load it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{ClientId, NodeId, ShardId, Term},
    message::Message,
    time::Timestamp,
    topic::Filter,
};
use umbel_storage::{Boot, ProposeError, Table, Write};

use super::{
    metrics::{self, DuplicateCause},
    peers::routes::MessageId,
    rows,
};

/// Receipts per shard. A new owner reads them all before it serves the shard.
const SLOTS: u16 = 2_048;
/// Sessions in the receipts of all shards, at 8 bytes each. Covers two broadcasts to a million devices.
const SESSIONS_MAX: usize = 1 << 21;
/// The source of the receipts of retained writes. No node has this ID.
const NO_GATEWAY: NodeId = NodeId(0);
/// The source of the receipts of messages that come from the queue of a shared subscription.
const GROUP_QUEUE: NodeId = NodeId(u64::MAX);
/// Bounds the cost of identifying a large retained message.
const HASHED_BYTES_MAX: usize = 256;

/// The identity of a message in the cluster. Part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// Orders origins by age, and distinguishes them if a restored cluster reuses the other fields.
    received_at: Timestamp,
    pub(crate) gateway: NodeId,
    pub(crate) id: MessageId,
}

impl Origin {
    pub(crate) const fn new(message: &Message, gateway: NodeId, id: MessageId) -> Self {
        Self {
            received_at: message.received_at,
            gateway,
            id,
        }
    }

    /// Identifies a retained write, which has no message ID, by its hash.
    pub(crate) fn for_retained(message: &Message) -> Self {
        let publisher = message.publisher.as_ref().map_or("", ClientId::as_str);
        let payload = message
            .payload
            .chunks(HASHED_BYTES_MAX)
            .next()
            .unwrap_or_default();
        let hash = fnv(&[message.topic.as_bytes(), publisher.as_bytes(), payload]);
        Self::new(
            message,
            NO_GATEWAY,
            MessageId {
                boot: Boot(0),
                count: hash,
            },
        )
    }

    /// Identifies a message of a group's queue, also across the owners of that queue.
    pub(crate) fn for_group(message: &Message, filter: &Filter, sequence: u64) -> Self {
        let id = MessageId {
            boot: Boot(fnv(&[filter.as_str().as_bytes()])),
            count: sequence,
        };
        Self::new(message, GROUP_QUEUE, id)
    }

    pub(crate) fn is_from_group(self) -> bool {
        self.gateway == GROUP_QUEUE
    }

    /// Identifies a session in this message's receipts. The seed keeps a collision from recurring.
    pub(crate) fn session_hash(self, client: &ClientId) -> u64 {
        client.stable_hash(self.id.count)
    }
}

/// FNV-1a, with a zero byte after each part.
fn fnv(parts: &[&[u8]]) -> u64 {
    let bytes = parts
        .iter()
        .flat_map(|part| part.iter().copied().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// The sessions that got a message in one proposal. Part of the stored format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeliveryReceipt {
    pub(crate) origin: Origin,
    /// The message needs several proposals in one shard.
    pub(crate) is_split: bool,
    /// See [`Origin::session_hash`].
    pub(crate) session_hashes: Vec<u64>,
}

impl DeliveryReceipt {
    const fn source(&self) -> Source {
        Source {
            gateway: self.origin.gateway,
            is_split: self.is_split,
        }
    }
}

/// A receipt and the number of its row.
#[derive(Debug)]
pub(crate) struct ReceiptRow {
    pub(crate) slot: u16,
    pub(crate) receipt: DeliveryReceipt,
}

impl ReceiptRow {
    pub(crate) const fn key(&self) -> ReceiptKey {
        (self.receipt.origin, self.slot)
    }
}

/// The origin and the slot of a receipt.
pub(crate) type ReceiptKey = (Origin, u16);

/// Sources share the limits fairly. Other traffic then evicts neither the last receipts of a gateway
/// whose link is down, nor those of a running broadcast.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    gateway: NodeId,
    is_split: bool,
}

#[derive(Default)]
struct Usage {
    /// Oldest first.
    keys: VecDeque<ReceiptKey>,
    session_count: usize,
}

struct Entry {
    session_count: usize,
    /// Empty until the commit, and for a loaded receipt.
    committed_sessions: Vec<u64>,
    is_in_doubt: bool,
}

#[derive(Default)]
struct ShardReceipts {
    /// The term in which the shard was loaded.
    term: Term,
    entries: BTreeMap<ReceiptKey, Entry>,
    /// The sessions of the loaded receipts. They outlive their slots, because new messages can reach
    /// this owner before the requests to the former owner time out.
    inherited_sessions: BTreeMap<ReceiptKey, Vec<u64>>,
    /// For each source, former owners may have evicted the receipts before this message.
    evicted_before: BTreeMap<Source, MessageId>,
    usage_by_source: BTreeMap<Source, Usage>,
    free_slots: VecDeque<u16>,
}

impl ShardReceipts {
    fn new(term: Term, mut stored: Vec<ReceiptRow>) -> Self {
        let used_slots: BTreeSet<u16> = stored.iter().map(|row| row.slot).collect();
        let mut receipts = Self {
            term,
            free_slots: (0..SLOTS)
                .filter(|slot| !used_slots.contains(slot))
                .collect(),
            ..Self::default()
        };

        stored.sort_unstable_by_key(ReceiptRow::key);
        for row in stored {
            receipts.insert(&row, false);
            receipts
                .inherited_sessions
                .insert(row.key(), row.receipt.session_hashes);
        }
        if receipts.free_slots.is_empty() {
            let max_key_count = receipts
                .usage_by_source
                .values()
                .map(|usage| usage.keys.len())
                .max();
            for (source, usage) in &receipts.usage_by_source {
                // Eviction keeps the largest sources at about the same size.
                if Some(usage.keys.len() + 2) >= max_key_count
                    && let Some((oldest, _)) = usage.keys.front()
                {
                    receipts.evicted_before.insert(*source, oldest.id);
                }
            }
        }
        receipts
    }

    fn insert(&mut self, row: &ReceiptRow, is_in_doubt: bool) {
        let entry = Entry {
            session_count: row.receipt.session_hashes.len(),
            committed_sessions: Vec::new(),
            is_in_doubt,
        };
        let usage = self
            .usage_by_source
            .entry(row.receipt.source())
            .or_default();
        usage.keys.push_back(row.key());
        usage.session_count += entry.session_count;
        self.entries.insert(row.key(), entry);
    }

    fn may_be_evicted(&self, receipt: &DeliveryReceipt) -> bool {
        ![NO_GATEWAY, GROUP_QUEUE].contains(&receipt.origin.gateway)
            && self
                .evicted_before
                .get(&receipt.source())
                .is_some_and(|evicted_before| receipt.origin.id < *evicted_before)
    }

    fn confirm(&mut self, row: ReceiptRow) {
        if let Some(entry) = self.entries.get_mut(&row.key()) {
            entry.committed_sessions = row.receipt.session_hashes;
            entry.is_in_doubt = false;
        }
    }

    /// Frees the slot of a rejected proposal, so that retries at a busy shard evict nothing.
    fn release(&mut self, row: &ReceiptRow) {
        if let Some(usage) = self.usage_by_source.get_mut(&row.receipt.source())
            && let Some(index) = usage.keys.iter().rposition(|key| *key == row.key())
            && let Some(entry) = self.entries.remove(&row.key())
        {
            usage.keys.remove(index);
            usage.session_count -= entry.session_count;
            self.free_slots.push_front(row.slot);
        }
    }

    /// Drops the oldest receipt of the largest source, and returns its slot.
    fn evict(&mut self, size: fn(&Usage) -> usize) -> Option<u16> {
        let usage = self
            .usage_by_source
            .values_mut()
            .max_by_key(|usage| size(usage))?;
        let (origin, slot) = usage.keys.pop_front()?;
        usage.session_count -= self.entries.remove(&(origin, slot))?.session_count;
        Some(slot)
    }

    fn session_count(&self) -> usize {
        self.usage_by_source
            .values()
            .map(|usage| usage.session_count)
            .sum()
    }
}

/// The recent receipts of this node's shards.
pub(crate) struct Receipts(Box<[Mutex<ShardReceipts>]>);

impl Receipts {
    pub(crate) fn new(shard_count: u16) -> Self {
        let empty_receipts = |_| Mutex::new(ShardReceipts::new(Term::default(), Vec::new()));
        Self((0..shard_count).map(empty_receipts).collect())
    }

    pub(crate) fn load(&self, shard: ShardId, term: Term, stored: Vec<ReceiptRow>) {
        if let Some(mut receipts) = self.lock(shard) {
            *receipts = ShardReceipts::new(term, stored);
        }
    }

    pub(crate) fn unload(&self, shard: ShardId) {
        if let Some(mut receipts) = self.lock(shard) {
            *receipts = ShardReceipts::default();
        }
    }

    /// Returns the hashes of the sessions for which the message is committed.
    pub(crate) fn sessions(&self, shard: ShardId, origin: Origin) -> BTreeSet<u64> {
        let Some(receipts) = self.lock(shard) else {
            return BTreeSet::new();
        };
        let keys = (origin, 0)..=(origin, u16::MAX);
        let inherited = receipts.inherited_sessions.range(keys.clone());
        receipts
            .entries
            .range(keys)
            .flat_map(|(_, entry)| &entry.committed_sessions)
            .chain(inherited.flat_map(|(_, sessions)| sessions))
            .copied()
            .collect()
    }

    /// Returns whether a session has the message, or `None` while a receipt for it is in doubt.
    pub(crate) fn is_stored(&self, shard: ShardId, origin: Origin) -> Option<bool> {
        let keys = (origin, 0)..=(origin, u16::MAX);
        let is_in_doubt = self
            .lock(shard)?
            .entries
            .range(keys)
            .any(|(_, entry)| entry.is_in_doubt);
        (!is_in_doubt).then(|| !self.sessions(shard, origin).is_empty())
    }

    /// Assigns a slot to the receipt of a proposal, and passes the changes of rows to `add_write`. Returns
    /// `None` if the shard is not loaded in this term.
    pub(crate) fn reserve(
        &self,
        shard: ShardId,
        term: Term,
        receipt: DeliveryReceipt,
        mut add_write: impl FnMut(Write),
    ) -> Option<ReceiptRow> {
        let mut receipts = self.lock(shard).filter(|receipts| receipts.term == term)?;
        metrics::possible_duplicates(
            DuplicateCause::WindowExceeded,
            receipts.may_be_evicted(&receipt).into(),
        );
        while receipts.session_count() > SESSIONS_MAX / self.0.len() {
            let slot = receipts.evict(|usage| usage.session_count)?;
            receipts.free_slots.push_back(slot);
            add_write(Write::delete(Table::Queue, rows::receipt_key(slot)));
        }

        let free_slot = receipts.free_slots.pop_front();
        let slot = free_slot.or_else(|| receipts.evict(|usage| usage.keys.len()))?;
        let row = ReceiptRow { slot, receipt };
        receipts.insert(&row, true);
        drop(receipts);

        add_write(rows::receipt(&row));
        Some(row)
    }

    /// Records the outcome of a receipt's proposal.
    pub(crate) fn settle(
        &self,
        shard: ShardId,
        term: Term,
        row: ReceiptRow,
        outcome: Result<(), ProposeError>,
    ) {
        let Some(mut receipts) = self.lock(shard).filter(|receipts| receipts.term == term) else {
            return;
        };
        match outcome {
            Ok(()) => receipts.confirm(row),
            // The slot stays reserved, because the deletion of its row follows later.
            Err(ProposeError::Unknown) => {},
            Err(_) => receipts.release(&row),
        }
    }

    /// Records that the deletion of a receipt with an unknown outcome has committed.
    pub(crate) fn confirm_deletion(&self, shard: ShardId, term: Term, key: ReceiptKey) {
        if let Some(mut receipts) = self.lock(shard).filter(|receipts| receipts.term == term)
            && let Some(entry) = receipts.entries.get_mut(&key)
        {
            entry.is_in_doubt = false;
        }
    }

    fn lock(&self, shard: ShardId) -> Option<MutexGuard<'_, ShardReceipts>> {
        self.0.get(usize::from(shard.0)).map(Mutex::lock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(0);

    fn origin(gateway: u64, count: u64) -> Origin {
        Origin {
            received_at: Timestamp::from_millis(1_000),
            gateway: NodeId(gateway),
            id: MessageId {
                boot: Boot(5),
                count,
            },
        }
    }

    fn propose(
        receipts: &Receipts,
        origin: Origin,
        sessions: u64,
        outcome: Result<(), ProposeError>,
    ) -> Vec<Write> {
        let receipt = DeliveryReceipt {
            origin,
            is_split: false,
            session_hashes: (0..sessions).collect(),
        };
        let mut writes = Vec::new();
        let row = receipts.reserve(SHARD, Term::default(), receipt, |write| writes.push(write));
        receipts.settle(SHARD, Term::default(), row.expect("loaded"), outcome);
        writes
    }

    #[test]
    fn the_stored_format_is_stable() {
        let bytes = hex::decode("01fbe80304050600020001").unwrap();
        let row = rows::decode_receipt(&[0, 0, 7], &bytes).unwrap();
        assert_eq!((row.slot, row.receipt.origin), (7, origin(4, 6)));
        assert_eq!(
            propose(&Receipts::new(1), origin(4, 6), 2, Ok(())),
            [Write::put(Table::Queue, [0, 0, 0], bytes)]
        );
    }

    #[test]
    fn a_busy_gateway_reuses_only_its_own_slots() {
        let receipts = Receipts::new(1);
        propose(&receipts, origin(1, 0), 1, Ok(()));
        for count in 0..5_000 {
            let writes = propose(&receipts, origin(2, count), 1, Ok(()));
            assert_eq!(writes.len(), 1);
            assert!(writes[0].key < rows::receipt_key(SLOTS));
        }
        assert_eq!(receipts.sessions(SHARD, origin(1, 0)).len(), 1);
        assert!(receipts.sessions(SHARD, origin(2, 0)).is_empty());
    }

    #[test]
    fn failed_proposals_neither_count_nor_evict() {
        let receipts = Receipts::new(1);
        propose(&receipts, origin(1, 0), 1, Ok(()));
        propose(&receipts, origin(1, 1), 1, Err(ProposeError::Unknown));
        for _ in 0..5_000 {
            propose(&receipts, origin(1, 1), 1, Err(ProposeError::Busy));
        }
        assert_eq!(receipts.sessions(SHARD, origin(1, 0)).len(), 1);
        assert!(receipts.sessions(SHARD, origin(1, 1)).is_empty());
    }

    #[test]
    fn a_new_owner_detects_a_message_from_before_a_full_window() {
        let receipt = |count: u16| DeliveryReceipt {
            origin: origin(1, count.into()),
            is_split: false,
            session_hashes: vec![7],
        };
        for slots in [10, SLOTS] {
            let stored = (0..slots).map(|slot| ReceiptRow {
                slot,
                receipt: receipt(slot + 1),
            });
            let loaded = ShardReceipts::new(Term::default(), stored.collect());
            assert_eq!(loaded.may_be_evicted(&receipt(0)), slots == SLOTS);
            assert!(!loaded.may_be_evicted(&receipt(5_000)));
        }
    }

    #[test]
    fn receipts_with_many_sessions_are_deleted_early() {
        let receipts = Receipts::new(64);
        propose(&receipts, origin(1, 0), 20_000, Ok(()));
        propose(&receipts, origin(1, 1), 20_000, Ok(()));
        let writes = propose(&receipts, origin(1, 2), 1, Ok(()));
        assert_eq!(writes[0], Write::delete(Table::Queue, rows::receipt_key(0)));
        assert_eq!(receipts.sessions(SHARD, origin(1, 1)).len(), 20_000);
    }

    #[test]
    fn new_messages_do_not_evict_the_receipts_of_the_former_owner() {
        let receipts = Receipts::new(1);
        let receipt = DeliveryReceipt {
            origin: origin(1, 0),
            is_split: false,
            session_hashes: vec![7],
        };
        receipts.load(
            SHARD,
            Term::default(),
            vec![ReceiptRow { slot: 0, receipt }],
        );
        for count in 1..5_000 {
            propose(&receipts, origin(1, count), 1, Ok(()));
        }
        assert_eq!(receipts.sessions(SHARD, origin(1, 0)), BTreeSet::from([7]));
    }
}
