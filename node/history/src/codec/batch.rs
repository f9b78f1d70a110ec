//! Records of many devices, in the order of their arrival: what waits for the writer, and what a frame of the journal holds.

use std::collections::HashMap;

use super::varint::{Put as _, Reader};

/// One report or event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    /// When it was measured, or happened.
    pub(crate) at: u64,
    pub(crate) received: u64,
    /// The number of its layout: the names of its values, each ended by a line feed. An event has none.
    pub(crate) layout: usize,
    /// Its values, or the event.
    pub(crate) body: &'a [u8],
}

impl<'a> Record<'a> {
    /// `previous` is when the record before it was received; 0 for the first.
    pub(crate) fn put(&self, out: &mut Vec<u8>, previous: u64) {
        out.put_size(self.layout);
        out.put_signed(self.received.wrapping_sub(previous).cast_signed());
        out.put_signed(self.received.wrapping_sub(self.at).cast_signed());
        out.put_bytes(self.body);
    }

    fn read(reader: &mut Reader<'a>, previous: u64) -> Option<Self> {
        let layout = reader.size()?;
        let received = previous.wrapping_add_signed(reader.signed()?);
        Some(Self {
            at: received.wrapping_sub(reader.signed()?.cast_unsigned()),
            received,
            layout,
            body: reader.bytes()?,
        })
    }

    /// The records of one device, as they were put one after the other.
    pub(crate) fn all(bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        let (mut reader, mut previous) = (Reader(bytes), 0);
        std::iter::from_fn(move || {
            let record = Self::read(&mut reader, previous)?;
            previous = record.received;
            Some(record)
        })
    }
}

/// A batch that is being filled. Each layout is spelled out once, behind the first record that has it.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    count: u64,
    layouts: HashMap<String, usize>,
    /// That of the last record, which the next one has as a rule.
    last_layout: (String, usize),
    last_received: u64,
}

impl Batch {
    pub(crate) fn push(&mut self, device: &str, times: (u64, u64), layout: &str, body: &[u8]) {
        let known = self.layouts.len();
        if known == 0 || self.last_layout.0 != layout {
            let number = self.layouts.get(layout).copied().unwrap_or(known);
            if number == known {
                self.layouts.insert(layout.to_owned(), number);
            }
            layout.clone_into(&mut self.last_layout.0);
            self.last_layout.1 = number;
        }
        let record = Record {
            at: times.0,
            received: times.1,
            layout: self.last_layout.1,
            body,
        };
        self.bytes.put_bytes(device.as_bytes());
        record.put(&mut self.bytes, self.last_received);
        if record.layout == known {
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

/// Reads a batch. `intern` is given each layout once; `visit` each record with its device and what was made of its layout.
pub(crate) fn read<L>(
    bytes: &[u8],
    mut intern: impl FnMut(&str) -> L,
    mut visit: impl FnMut(&str, &L, Record<'_>),
) -> Option<()> {
    let (mut reader, mut layouts, mut previous) = (Reader(bytes), Vec::new(), 0);
    while !reader.is_empty() {
        let device = reader.text()?;
        let record = Record::read(&mut reader, previous)?;
        if record.layout == layouts.len() {
            layouts.push(intern(reader.text()?));
        }
        previous = record.received;
        visit(device, layouts.get(record.layout)?, record);
    }
    Some(())
}
