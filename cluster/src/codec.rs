//! On-disk format of log entries.
//!
//! There are two nested formats, each with a format byte. Raft needs the *entry* (log ID and kind).
//! The *batch* inside it is decoded only when applied. An unknown format is an explicit error and
//! is never skipped. Release N reads what N−1 wrote, but not the reverse.
//!
//! The disk types are separate from the in-memory types, so that changing a field of [`Write`] does
//! not change the format.

use bincode::{
    Decode, Encode,
    de::Decoder,
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use thiserror::Error;
use umbel_storage::{Operation, Table, Write};

/// Format of an entry of the log.
const ENTRY_FORMAT: u8 = 1;
/// Format of the batch inside an entry.
const BATCH_FORMAT: u8 = 1;
/// Format of the small records beside the log: votes, log ids, memberships.
const META_FORMAT: u8 = 1;

/// Maximum size that a decoded record may declare. An entry holds one batch of at most
/// `Limits::batch_bytes_max + Limits::command_bytes_max`, see [`crate::config::Limits`].
pub(crate) const RECORD_BYTES_MAX: usize = 32 << 20;

/// Overhead per write, in memory and on disk. Keeps a command of many tiny writes within
/// [`RECORD_BYTES_MAX`].
pub(crate) const WRITE_OVERHEAD_BYTES: usize = 64;

/// Overhead per entry, and an upper estimate for a metadata record.
const ENTRY_OVERHEAD_BYTES: usize = 64;

const CONFIG: bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    bincode::config::Limit<RECORD_BYTES_MAX>,
> = bincode::config::standard().with_limit::<RECORD_BYTES_MAX>();

/// A log record that cannot be decoded.
#[derive(Debug, Error)]
pub(crate) enum CodecError {
    /// The input is empty: the format byte is missing.
    #[error("the {subject} is empty")]
    Empty { subject: &'static str },
    /// Written by a newer release, or not by Umbel.
    #[error("the {subject} has format {found}, but this release reads formats up to {supported}")]
    Format {
        subject: &'static str,
        /// The format byte found.
        found: u8,
        /// The newest format this release reads.
        supported: u8,
    },
    /// The format is known, the content is damaged.
    #[error("the {subject} cannot be decoded: {source}")]
    Content {
        subject: &'static str,
        source: DecodeError,
    },
    /// The record has trailing bytes.
    #[error("the {subject} has {extra_bytes} bytes too many")]
    Trailing {
        subject: &'static str,
        extra_bytes: usize,
    },
}

/// Commands proposed together. Each is an atomic list of writes.
///
/// If the batch is applied under a term other than `term`, every replica rejects all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    /// The term in which the proposers owned the shard.
    pub(crate) term: u64,
    /// The writes of each command, in the order of the proposals.
    pub(crate) commands: Vec<Vec<Write>>,
}

impl Batch {
    /// Encodes a batch from borrowed commands.
    pub(crate) fn encode<'a>(
        term: u64,
        commands: impl Iterator<Item = &'a [Write]>,
    ) -> Result<Vec<u8>, EncodeError> {
        let commands: Vec<Rows<'_>> = commands.map(Rows).collect();
        let capacity = commands
            .iter()
            .map(|Rows(writes)| estimated_bytes(writes))
            .sum();
        encode(BATCH_FORMAT, capacity, (term, commands))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (term, commands): (u64, Vec<Vec<Row>>) = decode("batch", BATCH_FORMAT, bytes)?;
        let commands = commands
            .into_iter()
            .map(|rows| rows.into_iter().map(|Row(write)| write).collect())
            .collect();
        Ok(Self { term, commands })
    }
}

/// Size of a command as counted against the queue and batch limits.
pub(crate) fn estimated_bytes(writes: &[Write]) -> usize {
    writes.iter().fold(WRITE_OVERHEAD_BYTES, |sum, write| {
        let value_bytes = match &write.operation {
            Operation::Put(value_bytes) => value_bytes.len(),
            Operation::Delete | Operation::DeletePrefix => 0,
        };
        sum.saturating_add(WRITE_OVERHEAD_BYTES + write.key.len() + value_bytes)
    })
}

/// An entry of the log, as it is on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredEntry {
    pub(crate) id: StoredLogId,
    pub(crate) body: StoredBody,
}

/// A place in the log: (term, node) of the leader that proposed it, and the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredLogId {
    /// The leader's term.
    pub(crate) term: u64,
    /// The leader.
    pub(crate) node: u64,
    pub(crate) index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoredBody {
    /// The no-op entry of a new leader.
    Blank,
    /// An encoded [`Batch`].
    Batch(Vec<u8>),
    /// A membership change.
    Membership(StoredMembers),
}

/// The voters (one set, or two while they change) and all nodes, learners included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredMembers {
    /// Sets of voters.
    pub(crate) voters: Vec<Vec<u64>>,
    /// Every node.
    pub(crate) nodes: Vec<u64>,
}

const BODY_BLANK: u8 = 0;
const BODY_BATCH: u8 = 1;
const BODY_MEMBERSHIP: u8 = 2;

impl StoredEntry {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        let body_bytes = match &self.body {
            StoredBody::Batch(batch) => batch.len(),
            StoredBody::Blank | StoredBody::Membership(_) => 0,
        };
        encode(ENTRY_FORMAT, ENTRY_OVERHEAD_BYTES + body_bytes, self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode("entry", ENTRY_FORMAT, bytes)
    }
}

/// Encodes a metadata record.
pub(crate) fn encode_meta(value: impl Encode) -> Result<Vec<u8>, EncodeError> {
    encode(META_FORMAT, ENTRY_OVERHEAD_BYTES, value)
}

/// Decodes a metadata record.
pub(crate) fn decode_meta<T: Decode<()>>(
    label: &'static str,
    bytes: &[u8],
) -> Result<T, CodecError> {
    decode(label, META_FORMAT, bytes)
}

/// `capacity` is a capacity hint that avoids reallocations.
fn encode(format: u8, capacity: usize, value: impl Encode) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::with_capacity(capacity);
    bytes.push(format);
    bincode::encode_into_std_write(value, &mut bytes, CONFIG)?;
    Ok(bytes)
}

fn decode<T: Decode<()>>(
    label: &'static str,
    expected_format: u8,
    bytes: &[u8],
) -> Result<T, CodecError> {
    let (&actual_format, body) = bytes
        .split_first()
        .ok_or(CodecError::Empty { subject: label })?;
    if actual_format != expected_format {
        return Err(CodecError::Format {
            subject: label,
            found: actual_format,
            supported: expected_format,
        });
    }
    let (value, consumed_bytes) =
        bincode::decode_from_slice(body, CONFIG).map_err(|source| CodecError::Content {
            subject: label,
            source,
        })?;
    match body.len().saturating_sub(consumed_bytes) {
        0 => Ok(value),
        trailing_bytes => Err(CodecError::Trailing {
            subject: label,
            extra_bytes: trailing_bytes,
        }),
    }
}

/// The writes of one command, borrowed for encoding.
struct Rows<'a>(&'a [Write]);

/// One write, owned after decoding.
struct Row(Write);

const OPERATION_PUT: u8 = 0;
const OPERATION_DELETE: u8 = 1;
const OPERATION_DELETE_PREFIX: u8 = 2;

impl Encode for Rows<'_> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        // A `usize` is a varint of at most `u64`: the same bytes as the length of a `Vec`.
        self.0.len().encode(encoder)?;
        for write in self.0 {
            (write.table as u8).encode(encoder)?;
            write.key.encode(encoder)?;
            match &write.operation {
                Operation::Put(value) => {
                    OPERATION_PUT.encode(encoder)?;
                    value.encode(encoder)?;
                },
                Operation::Delete => OPERATION_DELETE.encode(encoder)?,
                Operation::DeletePrefix => OPERATION_DELETE_PREFIX.encode(encoder)?,
            }
        }
        Ok(())
    }
}

impl<C> Decode<C> for Row {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let table = table(u8::decode(decoder)?)?;
        let key = Vec::<u8>::decode(decoder)?;
        let operation = match u8::decode(decoder)? {
            OPERATION_PUT => Operation::Put(Vec::<u8>::decode(decoder)?),
            OPERATION_DELETE => Operation::Delete,
            OPERATION_DELETE_PREFIX => Operation::DeletePrefix,
            other => {
                return Err(DecodeError::OtherString(format!(
                    "unknown operation {other}"
                )));
            },
        };

        Ok(Self(Write {
            table,
            key,
            operation,
        }))
    }
}

/// The table of a number on disk. Numbers are never reused, so an unknown one is from a newer release.
fn table(number: u8) -> Result<Table, DecodeError> {
    Table::from_number(number)
        .ok_or_else(|| DecodeError::OtherString(format!("unknown table {number}")))
}

impl Encode for StoredEntry {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.id.encode(encoder)?;
        match &self.body {
            StoredBody::Blank => BODY_BLANK.encode(encoder),
            StoredBody::Batch(bytes) => {
                BODY_BATCH.encode(encoder)?;
                bytes.encode(encoder)
            },
            StoredBody::Membership(members) => {
                BODY_MEMBERSHIP.encode(encoder)?;
                members.encode(encoder)
            },
        }
    }
}

impl<C> Decode<C> for StoredEntry {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let id = StoredLogId::decode(decoder)?;
        let body = match u8::decode(decoder)? {
            BODY_BLANK => StoredBody::Blank,
            BODY_BATCH => StoredBody::Batch(Vec::<u8>::decode(decoder)?),
            BODY_MEMBERSHIP => StoredBody::Membership(StoredMembers::decode(decoder)?),
            other => return Err(DecodeError::OtherString(format!("unknown kind {other}"))),
        };
        Ok(Self { id, body })
    }
}

impl Encode for StoredLogId {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.term, self.node, self.index).encode(encoder)
    }
}

impl<C> Decode<C> for StoredLogId {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (term, node, index) = Decode::decode(decoder)?;
        Ok(Self { term, node, index })
    }
}

impl Encode for StoredMembers {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.voters.encode(encoder)?;
        self.nodes.encode(encoder)
    }
}

impl<C> Decode<C> for StoredMembers {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Self {
            voters: Decode::decode(decoder)?,
            nodes: Decode::decode(decoder)?,
        })
    }
}

#[cfg(test)]
mod tests;
