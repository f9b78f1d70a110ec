//! Unacknowledged messages: one slab for all clients, with a linked list per client.

use super::clock::Micros;

const NONE: u32 = u32::MAX;

/// A message that awaits its acknowledgment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingAck {
    /// Index of the sending activity.
    pub(super) activity: u8,
    /// Sequence number within the activity.
    pub(super) number: u32,
    /// Scheduled send time.
    pub(super) due: Micros,
}

struct Entry {
    id: u16,
    pending_ack: PendingAck,
    next: u32,
}

pub(super) struct Pending {
    entries: Vec<Entry>,
    /// Head of the free list.
    free_head: u32,
    /// Head of each client's list.
    heads: Vec<u32>,
}

impl Pending {
    pub(super) fn new(clients: usize) -> Self {
        Self {
            entries: Vec::new(),
            free_head: NONE,
            heads: vec![NONE; clients],
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.heads.iter().all(|head| *head == NONE)
    }

    /// Counts a client's unacknowledged messages.
    pub(super) fn count(&self, client: u32) -> usize {
        let mut index = self.heads[client as usize];
        let mut count = 0;
        while index != NONE {
            count += 1;
            index = self.entries[index as usize].next;
        }
        count
    }

    pub(super) fn add(&mut self, client: u32, id: u16, pending_ack: PendingAck) {
        let next = self.heads[client as usize];
        let entry = Entry {
            id,
            pending_ack,
            next,
        };
        let index = if self.free_head == NONE {
            self.entries.push(entry);
            self.entries.len() as u32 - 1
        } else {
            let index = self.free_head;
            self.free_head = self.entries[index as usize].next;
            self.entries[index as usize] = entry;
            index
        };
        self.heads[client as usize] = index;
    }

    /// Removes the entry for a packet ID.
    pub(super) fn take(&mut self, client: u32, id: u16) -> Option<PendingAck> {
        let mut previous = NONE;
        let mut index = self.heads[client as usize];
        while index != NONE && self.entries[index as usize].id != id {
            previous = index;
            index = self.entries[index as usize].next;
        }
        self.unlink(client, previous, index)
    }

    /// Removes any one of a client's entries.
    pub(super) fn take_any(&mut self, client: u32) -> Option<PendingAck> {
        self.unlink(client, NONE, self.heads[client as usize])
    }

    fn unlink(&mut self, client: u32, previous: u32, index: u32) -> Option<PendingAck> {
        if index == NONE {
            return None;
        }
        let Entry {
            pending_ack, next, ..
        } = self.entries[index as usize];
        if previous == NONE {
            self.heads[client as usize] = next;
        } else {
            self.entries[previous as usize].next = next;
        }

        self.entries[index as usize].next = self.free_head;
        self.free_head = index;
        Some(pending_ack)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn promise(number: u32) -> PendingAck {
        PendingAck {
            activity: 0,
            number,
            due: 0,
        }
    }

    #[test]
    fn acknowledgements_find_their_message_in_any_order() {
        let mut pending = Pending::new(2);
        for (client, id) in [(0, 1), (1, 1), (0, 2), (0, 3)] {
            pending.add(client, id, promise(u32::from(id) + client * 100));
        }
        assert_eq!(pending.take(0, 2), Some(promise(2)));
        assert_eq!(pending.take(0, 2), None);
        assert_eq!(pending.take(1, 1), Some(promise(101)));
        assert_eq!((pending.count(0), pending.count(1)), (2, 0));
        pending.add(1, 9, promise(9));
        assert_eq!(pending.entries.len(), 4, "slots are reused");
        assert_eq!(pending.take(0, 1), Some(promise(1)));
        assert_eq!(pending.take_any(0), Some(promise(3)));
        assert_eq!(pending.take_any(0), None);
        assert!(!pending.is_empty());
        pending.take(1, 9);
        assert!(pending.is_empty());
    }
}
