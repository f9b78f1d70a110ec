//! Batches of records from many devices, in arrival order. The writer's queue and the journal
//! frames use this format.

use std::collections::HashMap;

use super::varint::{Reader, VarintWrite as _};

/// One report or event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    /// Time of the measurement or event.
    pub(crate) at: u64,
    pub(crate) received: u64,
    /// Index of the layout: the names of the values, each terminated by a line feed. An event has
    /// no names.
    pub(crate) layout: usize,
    /// The encoded values or event.
    pub(crate) body: &'a [u8],
}

impl<'a> Record<'a> {
    /// Encodes the record. `previous_received` is the receive time of the preceding record, or 0 for the
    /// first.
    pub(crate) fn put(&self, out: &mut Vec<u8>, previous_received: u64) {
        out.put_size(self.layout);
        out.put_signed(self.received.wrapping_sub(previous_received).cast_signed());
        out.put_signed(self.received.wrapping_sub(self.at).cast_signed());
        out.put_bytes(self.body);
    }

    fn read(reader: &mut Reader<'a>, previous_received: u64) -> Option<Self> {
        let layout = reader.size()?;
        let received = previous_received.wrapping_add_signed(reader.signed()?);
        Some(Self {
            at: received.wrapping_sub(reader.signed()?.cast_unsigned()),
            received,
            layout,
            body: reader.bytes()?,
        })
    }

    /// Concatenates the records of one device.
    pub(crate) fn encode_all(records: &[Self]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut previous_received = 0;
        for record in records {
            record.put(&mut out, previous_received);
            previous_received = record.received;
        }
        out
    }

    /// Decodes the concatenated records of one device.
    pub(crate) fn decode_all(bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut reader = Reader(bytes);
        let mut previous_received = 0;
        std::iter::from_fn(move || {
            let record = Self::read(&mut reader, previous_received)?;
            previous_received = record.received;
            Some(record)
        })
    }
}

/// A batch under construction. Each layout is written once, after the first record that uses it.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    count: u64,
    layouts: HashMap<String, usize>,
    /// Cached layout of the last record. The next record usually has the same one.
    last_layout: (String, usize),
    last_received: u64,
}

impl Batch {
    pub(crate) fn push(&mut self, device: &str, times: (u64, u64), layout: &str, body: &[u8]) {
        let layout_count = self.layouts.len();
        if layout_count == 0 || self.last_layout.0 != layout {
            let layout_index = self.layouts.get(layout).copied().unwrap_or(layout_count);
            if layout_index == layout_count {
                self.layouts.insert(layout.to_owned(), layout_index);
            }
            layout.clone_into(&mut self.last_layout.0);
            self.last_layout.1 = layout_index;
        }

        let record = Record {
            at: times.0,
            received: times.1,
            layout: self.last_layout.1,
            body,
        };
        self.bytes.put_bytes(device.as_bytes());
        record.put(&mut self.bytes, self.last_received);
        if record.layout == layout_count {
            self.bytes.put_bytes(layout.as_bytes());
        }
        self.last_received = record.received;
        self.count += 1;
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) const fn count(&self) -> u64 {
        self.count
    }
}

/// Decodes a batch. Calls `intern` once per layout, and `visit` for each record with its device and
/// interned layout.
pub(crate) fn read<L>(
    bytes: &[u8],
    mut intern: impl FnMut(&str) -> L,
    mut visit: impl FnMut(&str, &L, Record<'_>),
) -> Option<()> {
    let mut reader = Reader(bytes);
    let mut layouts = Vec::new();
    let mut previous_received = 0;
    while !reader.is_empty() {
        let device = reader.text()?;
        let record = Record::read(&mut reader, previous_received)?;
        if record.layout == layouts.len() {
            layouts.push(intern(reader.text()?));
        }
        previous_received = record.received;
        visit(device, layouts.get(record.layout)?, record);
    }
    Some(())
}
