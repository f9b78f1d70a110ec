//! The backup file format: magic, a format byte, then frames. A frame consists of its kind (u8),
//! the length (u32, little endian) and CRC32 (u32) of its body, and the body. A file without the
//! end frame is invalid.

use std::io::{self, Read};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use thiserror::Error;
use umbel_core::events::FileId;

use super::passphrase::WrappedKey;

const MAGIC: &[u8; 4] = b"UMBB";
/// Format 2 allows the catalog to follow as the last shard.
const FORMAT: u8 = 2;
/// Format 3 adds the wrapped sealing key after the manifest.
const FORMAT_WITH_KEY: u8 = 3;
/// Format 4 adds history and media files after the catalog.
const FORMAT_WITH_FILES: u8 = 4;
/// Format 5 adds firmware files and [`Frame::Omitted`]. Format 6 is an [encrypted](super::encryption) backup.
const FORMAT_WITH_OMISSIONS: u8 = 5;
/// Larger than any frame that is written. A greater length indicates corruption.
const FRAME_BYTES_MAX: usize = 4 << 20;
/// Kind, length, checksum.
const FRAME_HEADER_BYTES: usize = 9;
/// The frame kind written by [`encode_abort_frame`].
const ABORT_FRAME_KIND: u8 = 7;

/// Backup metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The cluster ID, or `None` for a standalone node.
    pub cluster: Option<String>,
    pub shards: u16,
    /// The start of the backup, in Unix milliseconds.
    pub created_at: u64,
    /// The release that wrote the backup.
    pub release: String,
    #[serde(default, skip_serializing_if = "Extras::is_empty")]
    pub extras: Extras,
    /// The S3 archives that may exist for histories that are not in this backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history_archives: Vec<String>,
    /// Every node that recorded history. Empty before release 0.4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub histories: Vec<HistoryOrigin>,
    /// The release whose formats the rows have, if it is older than `release`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row_release: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryOrigin {
    pub node: u64,
    /// The time of its removal, in Unix milliseconds.
    pub removed_at: Option<u64>,
    /// Its history was lost before the backup.
    pub is_lost: bool,
    /// The name of its S3 archive, which may not exist.
    pub archive: Option<String>,
}

/// Data that a backup could not read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Omission {
    Shard(u16),
    /// Some or all history and media files of this node.
    Files(u64),
    /// The file of this artifact.
    Firmware(String),
}

/// The data that a backup contains besides the replicated data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    pub history: bool,
    pub media: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub firmware: bool,
}

impl Extras {
    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Starts a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileHeader {
    /// A file of the history that the node `origin` recorded.
    History {
        origin: u64,
        path: String,
    },
    /// A history file that its node could not read. It has no parts.
    Damaged {
        origin: u64,
        path: String,
    },
    Media(FileId),
    /// The file with this SHA-256.
    Firmware([u8; 32]),
}

/// The total size and the checksum of a sequence of parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    pub bytes: u64,
    pub crc32: u32,
}

impl Checksum {
    pub fn update(&mut self, part: &[u8]) {
        let mut crc = crc32fast::Hasher::new_with_initial(self.crc32);
        crc.update(part);
        self.crc32 = crc.finalize();
        self.bytes += part.len() as u64;
    }
}

/// Starts a shard's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardHeader {
    pub shard: u16,
    /// The last log index included in the snapshot.
    pub index: u64,
    /// The shard owner.
    pub node: u64,
}

/// Ends a shard's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardEnd {
    pub shard: u16,
    /// Total size of all parts.
    pub bytes: u64,
    /// Checksum of all its parts.
    pub crc32: u32,
}

/// The end of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// The number of shards in the file.
    pub shards: u16,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    Manifest(Manifest),
    /// The sealing key, encrypted with a passphrase.
    Key(WrappedKey),
    Shard(ShardHeader),
    Part(Vec<u8>),
    ShardEnd(ShardEnd),
    File(FileHeader),
    FileEnd(Checksum),
    /// Discards the parts since the last header: the shard starts over on a new owner, or the file was deleted.
    Abandoned,
    /// Takes the place of a shard or of files.
    Omitted(Omission),
    End(End),
}

#[derive(Debug, Error)]
pub enum FormatError {
    #[error("not a backup of Umbel")]
    Magic,
    #[error("written by a newer release (format {0})")]
    Format(u8),
    #[error("damaged at byte {at}: {detail}")]
    Damaged { at: u64, detail: String },
    #[error("it is truncated at byte {0}: the backup was not finished")]
    Truncated(u64),
    /// The cluster aborted the backup for this reason.
    #[error("no backup was made: {0}")]
    Aborted(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Returns the magic and the oldest format that can hold the backup.
pub fn encode_file_header(has_key: bool, extras: Extras, is_partial: bool) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.push(match (!extras.is_empty(), has_key) {
        _ if is_partial || extras.firmware => FORMAT_WITH_OMISSIONS,
        (true, _) => FORMAT_WITH_FILES,
        (false, true) => FORMAT_WITH_KEY,
        (false, false) => FORMAT,
    });
    bytes
}

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        let (kind, body) = match self {
            Self::Manifest(manifest) => (1, json_bytes(manifest)),
            Self::Shard(head) => (2, json_bytes(head)),
            Self::Part(bytes) => (3, bytes.clone()),
            Self::ShardEnd(end) => (4, json_bytes(end)),
            Self::Abandoned => (5, Vec::new()),
            Self::End(end) => (6, json_bytes(end)),
            Self::Key(key) => (8, json_bytes(key)),
            Self::File(header) => (9, json_bytes(header)),
            Self::FileEnd(checksum) => (10, json_bytes(checksum)),
            Self::Omitted(omission) => (11, json_bytes(omission)),
        };
        encode_frame(kind, &body)
    }
}

/// Encodes the final frame of an aborted backup, which carries the reason and replaces
/// [`Frame::End`]. Earlier releases report it as corruption.
pub fn encode_abort_frame(reason: &str) -> Vec<u8> {
    encode_frame(ABORT_FRAME_KIND, reason.as_bytes())
}

fn encode_frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FRAME_HEADER_BYTES + body.len());
    bytes.push(kind);
    // Bodies are far smaller than `u32::MAX`.
    bytes.extend(u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend(crc32fast::hash(body).to_le_bytes());
    bytes.extend(body);
    bytes
}

fn json_bytes(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain data serializes to JSON")
}

/// Reads a file frame by frame.
pub struct Reader<R> {
    input: R,
    offset: u64,
}

impl<R: Read> Reader<R> {
    /// Validates the file header.
    pub fn open(mut input: R) -> Result<Self, FormatError> {
        let mut file_header = [0; MAGIC.len() + 1];
        input
            .read_exact(&mut file_header)
            .map_err(|error| map_eof(error, FormatError::Magic))?;
        match file_header {
            [magic @ .., 1..=FORMAT_WITH_OMISSIONS] if magic == *MAGIC => Ok(Self {
                input,
                offset: file_header.len() as u64,
            }),
            [magic @ .., format] if magic == *MAGIC => Err(FormatError::Format(format)),
            _ => Err(FormatError::Magic),
        }
    }

    /// Reads the next frame. [`Frame::End`] is the last one.
    #[expect(
        clippy::should_implement_trait,
        reason = "the end of a backup is a frame, not `None`"
    )]
    pub fn next(&mut self) -> Result<Frame, FormatError> {
        let offset = self.offset;
        let damaged = |detail: String| FormatError::Damaged { at: offset, detail };

        let mut head = [0; FRAME_HEADER_BYTES];
        self.fill(&mut head)?;
        let [kind, a, b, c, d, crc @ ..] = head;
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(damaged(format!("a frame of {length} bytes")));
        }

        let mut body = vec![0; length];
        self.fill(&mut body)?;
        if crc32fast::hash(&body) != u32::from_le_bytes(crc) {
            return Err(damaged("the checksum does not match".to_owned()));
        }

        Ok(match kind {
            1 => Frame::Manifest(parse_json_body(offset, &body)?),
            2 => Frame::Shard(parse_json_body(offset, &body)?),
            3 => Frame::Part(body),
            4 => Frame::ShardEnd(parse_json_body(offset, &body)?),
            5 => Frame::Abandoned,
            6 => Frame::End(parse_json_body(offset, &body)?),
            ABORT_FRAME_KIND => {
                return Err(FormatError::Aborted(
                    String::from_utf8_lossy(&body).into_owned(),
                ));
            },
            8 => Frame::Key(parse_json_body(offset, &body)?),
            9 => Frame::File(parse_json_body(offset, &body)?),
            10 => Frame::FileEnd(parse_json_body(offset, &body)?),
            11 => Frame::Omitted(parse_json_body(offset, &body)?),
            other => return Err(damaged(format!("unknown kind {other}"))),
        })
    }

    pub fn is_at_end(&mut self) -> Result<bool, FormatError> {
        Ok(self.input.read(&mut [0])? == 0)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), FormatError> {
        self.input
            .read_exact(bytes)
            .map_err(|error| map_eof(error, FormatError::Truncated(self.offset)))?;
        self.offset += bytes.len() as u64;
        Ok(())
    }
}

/// Maps an unexpected EOF to `eof_error` and passes other I/O errors through.
fn map_eof(error: io::Error, eof_error: FormatError) -> FormatError {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        eof_error
    } else {
        error.into()
    }
}

fn parse_json_body<T: DeserializeOwned>(offset: u64, body: &[u8]) -> Result<T, FormatError> {
    serde_json::from_slice(body).map_err(|error| FormatError::Damaged {
        at: offset,
        detail: error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Vec<Frame> {
        vec![
            Frame::Manifest(Manifest {
                cluster: Some("00000000000000ab".to_owned()),
                shards: 1,
                created_at: 1_795_194_873_042,
                release: "0.1.0".to_owned(),
                extras: Extras::default(),
                history_archives: Vec::new(),
                histories: Vec::new(),
                row_release: None,
            }),
            Frame::Shard(ShardHeader {
                shard: 0,
                index: 17,
                node: 2,
            }),
            Frame::Part(vec![1, 2, 3]),
            Frame::Abandoned,
            Frame::ShardEnd(ShardEnd {
                shard: 0,
                bytes: 3,
                crc32: crc32fast::hash(&[1, 2, 3]),
            }),
            Frame::End(End { shards: 1 }),
        ]
    }

    fn file() -> Vec<u8> {
        let mut bytes = encode_file_header(false, Extras::default(), false);
        bytes.extend(sample().iter().flat_map(Frame::encode));
        bytes
    }

    fn frames(bytes: &[u8]) -> Result<Vec<Frame>, FormatError> {
        let mut reader = Reader::open(bytes)?;
        let mut frames = Vec::new();
        loop {
            let frame = reader.next()?;
            let is_end = matches!(frame, Frame::End(_));
            frames.push(frame);
            if is_end {
                return Ok(frames);
            }
        }
    }

    #[test]
    fn frames_round_trip() {
        assert_eq!(frames(&file()).unwrap(), sample());
    }

    #[test]
    fn an_aborted_backup_reports_the_reason() {
        let mut bytes = encode_file_header(false, Extras::default(), false);
        bytes.extend(encode_abort_frame("shard 3 has no leader"));
        let error = frames(&bytes).unwrap_err().to_string();
        assert_eq!(error, "no backup was made: shard 3 has no leader");
    }

    #[test]
    fn the_bytes_of_the_format_are_fixed() {
        let bytes = file();
        assert!(bytes.starts_with(b"UMBB\x02\x01"));
        let end = br#"{"shards":1}"#;
        assert!(bytes.ends_with(end));
        assert_eq!(
            crc32fast::hash(&bytes),
            0x5BF9_1CB3,
            "the format changed: raise FORMAT"
        );
    }

    #[test]
    fn a_file_with_a_key_uses_format_3() {
        let key = WrappedKey {
            salt: "a".to_owned(),
            key: "b".to_owned(),
        };
        let end = Frame::End(End { shards: 0 });
        let mut bytes = encode_file_header(true, Extras::default(), false);
        bytes.extend(Frame::Key(key.clone()).encode());
        bytes.extend(end.encode());
        assert!(bytes.starts_with(b"UMBB\x03\x08"));
        assert_eq!(frames(&bytes).unwrap(), [Frame::Key(key), end]);
    }

    #[test]
    fn the_frames_of_formats_4_and_5_are_fixed() {
        let extras = Extras {
            history: true,
            ..Extras::default()
        };
        assert_eq!(encode_file_header(true, extras, false), b"UMBB\x04");
        assert_eq!(encode_file_header(true, extras, true), b"UMBB\x05");
        for (kind, body) in [
            (9, r#"{"history":{"origin":2,"path":"a"}}"#),
            (9, r#"{"damaged":{"origin":2,"path":"a"}}"#),
            (9, r#"{"media":{"at":1,"nonce":2}}"#),
            (10, r#"{"bytes":1,"crc32":2}"#),
            (11, r#"{"shard":1}"#),
            (11, r#"{"files":1}"#),
            (11, r#"{"firmware":"a"}"#),
        ] {
            let frame = encode_frame(kind, body.as_bytes());
            let file = [b"UMBB\x04", &frame[..]].concat();
            assert_eq!(
                Reader::open(&file[..]).unwrap().next().unwrap().encode(),
                frame
            );
        }
    }

    #[test]
    fn a_file_of_format_1_is_read() {
        let mut bytes = file();
        bytes[4] = 1;
        assert_eq!(frames(&bytes).unwrap(), sample());
        bytes[4] = 7;
        assert!(matches!(frames(&bytes), Err(FormatError::Format(7))));
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let intact = file();
        for offset in 0..intact.len() {
            assert!(frames(&intact[..offset]).is_err(), "truncated at {offset}");
            let mut flipped = intact.clone();
            flipped[offset] ^= 0x10;
            assert!(frames(&flipped).is_err(), "flipped at {offset}");
        }
    }
}
