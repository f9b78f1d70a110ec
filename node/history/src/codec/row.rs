//! The row envelope and the dictionary of metric names.

use std::{collections::HashMap, sync::Arc};

use super::varint::{Reader, VarintWrite as _};

/// Maximum names in a file's dictionary. Further names are stored inline in each row, so a device
/// with unbounded names enlarges only its own rows.
const NAMES_MAX: usize = 4_096;

/// A row with a checksum. SQLite detects corruption only in its own structures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row<'a> {
    pub(crate) device: &'a str,
    /// Origin of the data: the last journal file for a chunk, the day file for hourly values.
    pub(crate) source: u64,
    pub(crate) body: &'a [u8],
}

impl<'a> Row<'a> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.device.len() + self.body.len() + 16);
        out.put_bytes(self.device.as_bytes());
        out.put_unsigned(self.source);
        out.extend_from_slice(self.body);
        let checksum = crc32fast::hash(&out);
        out.extend_from_slice(&checksum.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (content, checksum) = bytes.split_last_chunk()?;
        let mut reader = Reader(content);
        (crc32fast::hash(content) == u32::from_le_bytes(*checksum)).then_some(())?;
        Some(Self {
            device: reader.text()?,
            source: reader.unsigned()?,
            body: reader.0,
        })
    }
}

/// The names of metrics in one file, numbered from 1.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dictionary {
    names: Vec<Arc<str>>,
    numbers: HashMap<Arc<str>, usize>,
}

impl Dictionary {
    pub(crate) fn names(&self) -> &[Arc<str>] {
        &self.names
    }

    pub(crate) fn add(&mut self, name: &str) -> usize {
        let name: Arc<str> = name.into();
        self.names.push(Arc::clone(&name));
        self.numbers.insert(name, self.names.len());
        self.names.len()
    }

    /// Writes the number of a name, or 0 and the name.
    pub(crate) fn put(&mut self, out: &mut Vec<u8>, name: &str) {
        match self.numbers.get(name).copied() {
            Some(number) => out.put_size(number),
            None if self.names.len() < NAMES_MAX => out.put_size(self.add(name)),
            None => {
                out.put_size(0);
                out.put_bytes(name.as_bytes());
            },
        }
    }

    pub(crate) fn read<'a>(&'a self, reader: &mut Reader<'a>) -> Option<&'a str> {
        match reader.size()? {
            0 => reader.text(),
            number => self.names.get(number - 1).map(AsRef::as_ref),
        }
    }
}
