//! Link handshake after TLS: node IDs, protocol versions and boot.
//!
//! The dialer sends a hello, and the acceptor replies with a welcome or a rejection. Both start
//! with a magic and a length. New fields are only appended, and readers ignore trailing bytes.

use std::{net::SocketAddr, time::Duration};

use bytes::{Buf, BufMut, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use umbel_core::ids::NodeId;
use umbel_storage::nodes::Boot;

use crate::link::Service;

/// The versions of the link that this release speaks.
pub(super) const VERSIONS: Versions = Versions { min: 1, max: 1 };

const MAGIC: [u8; 8] = *b"umbel-lk";
/// Upper bound on the size of a hello message in any release.
const HELLO_BYTES_MAX: usize = 4096;

/// A range of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    pub(super) min: u16,
    pub(super) max: u16,
}

impl Versions {
    /// Returns the newest version that both sides support.
    pub(super) fn negotiate(self, other: Self) -> Option<u16> {
        let newest = self.max.min(other.max);
        (newest >= self.min.max(other.min)).then_some(newest)
    }

    /// Reads the version range of a hello, even if the rest cannot be decoded.
    pub(super) fn peek(mut hello: &[u8]) -> Option<Self> {
        Some(Self {
            min: hello.try_get_u16_le().ok()?,
            max: hello.try_get_u16_le().ok()?,
        })
    }
}

/// One of the connections to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Lane {
    /// Small, urgent Raft and control messages. Failure detection uses this lane.
    Control = 1,
    /// Device and user requests.
    Work = 2,
    /// Large transfers.
    Bulk = 3,
}

impl Lane {
    pub(super) const ALL: [Self; 3] = [Self::Control, Self::Work, Self::Bulk];

    pub(super) fn for_service(service: Service) -> Self {
        match service {
            Service::Raft | Service::Control => Self::Control,
            Service::Fleet | Service::Broker | Service::Operator => Self::Work,
            Service::Bulk => Self::Bulk,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Work => "work",
            Self::Bulk => "bulk",
        }
    }
}

/// The dialer's handshake message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) versions: Versions,
    pub(super) cluster_id: String,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) boot: Boot,
    /// Random value, generated once per process.
    pub(super) nonce: u64,
    pub(super) lane: Lane,
    pub(super) software_version: String,
    /// The dialer's listen address. Since 0.2.0.
    pub(super) address: Option<SocketAddr>,
    /// Time for which the dialer withholds votes after hearing from a leader. Since 0.2.0.
    pub(super) election_timeout: Option<Duration>,
}

/// The acceptor's response to a hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Welcome(Welcome),
    Refused {
        reason: String,
        /// The dialer was permanently removed from the cluster.
        is_removed: bool,
    },
}

/// The response that accepts a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Welcome {
    pub(super) version: u16,
    pub(super) boot: Boot,
    pub(super) nonce: u64,
    /// Maximum in-flight requests per service.
    pub(super) requests_max: u32,
    pub(super) software_version: String,
}

impl Hello {
    pub(super) fn encode(&self) -> Vec<u8> {
        packet(|out| {
            out.put_u16_le(self.versions.min);
            out.put_u16_le(self.versions.max);
            put_text(out, &self.cluster_id);
            out.put_u64_le(self.from.0);
            out.put_u64_le(self.to.0);
            out.put_u64_le(self.boot.0);
            out.put_u64_le(self.nonce);
            out.put_u8(self.lane as u8);
            put_text(out, &self.software_version);

            let address = self.address.map(|address| address.to_string());
            if address.is_some() || self.election_timeout.is_some() {
                put_text(out, &address.unwrap_or_default());
            }
            if let Some(timeout) = self.election_timeout {
                out.put_u32_le(u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX));
            }
        })
    }

    /// Returns `None` for malformed input.
    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        let mut hello = Self {
            versions: Versions {
                min: bytes.try_get_u16_le().ok()?,
                max: bytes.try_get_u16_le().ok()?,
            },
            cluster_id: get_text(&mut bytes)?,
            from: NodeId(bytes.try_get_u64_le().ok()?),
            to: NodeId(bytes.try_get_u64_le().ok()?),
            boot: Boot(bytes.try_get_u64_le().ok()?),
            nonce: bytes.try_get_u64_le().ok()?,
            lane: {
                let lane = bytes.try_get_u8().ok()?;
                Lane::ALL
                    .into_iter()
                    .find(|candidate| *candidate as u8 == lane)?
            },
            software_version: get_text(&mut bytes)?,
            address: None,
            election_timeout: None,
        };

        if let Some(address) = get_text(&mut bytes) {
            hello.address = address.parse().ok();
            let millis = bytes.try_get_u32_le().ok();
            hello.election_timeout = millis.map(|millis| Duration::from_millis(millis.into()));
        }
        Some(hello)
    }
}

impl Reply {
    pub(super) fn encode(&self) -> Vec<u8> {
        packet(|out| match self {
            Self::Welcome(hello_reply) => {
                out.put_u8(1);
                out.put_u16_le(hello_reply.version);
                out.put_u64_le(hello_reply.boot.0);
                out.put_u64_le(hello_reply.nonce);
                out.put_u32_le(hello_reply.requests_max);
                // Reserved. Release 0.1.0 reads a disk rollback flag here, which the rollback guard
                // has replaced.
                out.put_u8(0);
                put_text(out, &hello_reply.software_version);
            },
            Self::Refused { reason, is_removed } => {
                out.put_u8(0);
                put_text(out, reason);
                out.put_u8((*is_removed).into());
            },
        })
    }

    /// Returns `None` for malformed input.
    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        match bytes.try_get_u8().ok()? {
            0 => Some(Self::Refused {
                reason: get_text(&mut bytes)?,
                // Older releases omit this flag.
                is_removed: bytes.try_get_u8().is_ok_and(|flag| flag != 0),
            }),
            1 => Some(Self::Welcome(Welcome {
                version: bytes.try_get_u16_le().ok()?,
                boot: Boot(bytes.try_get_u64_le().ok()?),
                nonce: bytes.try_get_u64_le().ok()?,
                requests_max: bytes.try_get_u32_le().ok()?,
                software_version: {
                    bytes.try_get_u8().ok()?;
                    get_text(&mut bytes)?
                },
            })),
            _ => None,
        }
    }
}

/// Reads one handshake packet. Returns `None` if the magic or length is invalid.
pub(super) async fn read(reader: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Option<Bytes>> {
    let mut magic = [0; MAGIC.len()];
    reader.read_exact(&mut magic).await?;
    if magic != MAGIC {
        return Ok(None);
    }

    let length = usize::from(reader.read_u16_le().await?);
    if length > HELLO_BYTES_MAX {
        return Ok(None);
    }

    let mut bytes = vec![0; length];
    reader.read_exact(&mut bytes).await?;
    Ok(Some(bytes.into()))
}

/// Writes one packet.
pub(super) async fn write(
    writer: &mut (impl AsyncWrite + Unpin),
    packet: &[u8],
) -> std::io::Result<()> {
    writer.write_all(packet).await?;
    writer.flush().await
}

fn packet(write_fields: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut body = Vec::new();
    write_fields(&mut body);
    let mut bytes = MAGIC.to_vec();
    bytes.put_u16_le(u16::try_from(body.len()).unwrap_or(u16::MAX));
    bytes.extend_from_slice(&body);
    bytes
}

/// Writes a length-prefixed string, truncated to 255 bytes.
fn put_text(out: &mut Vec<u8>, text: &str) {
    let end = text.floor_char_boundary(usize::from(u8::MAX));
    let text = text.get(..end).unwrap_or_default();
    out.put_u8(u8::try_from(text.len()).unwrap_or_default());
    out.extend_from_slice(text.as_bytes());
}

fn get_text(bytes: &mut Bytes) -> Option<String> {
    let length = usize::from(bytes.try_get_u8().ok()?);
    if bytes.len() < length {
        return None;
    }
    String::from_utf8(bytes.split_to(length).to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn hello() -> Hello {
        Hello {
            versions: VERSIONS,
            cluster_id: "house".into(),
            from: NodeId(1),
            to: NodeId(2),
            boot: Boot(3),
            nonce: 4,
            lane: Lane::Bulk,
            software_version: "0.1.0".into(),
            address: None,
            election_timeout: None,
        }
    }

    fn welcome() -> Reply {
        Reply::Welcome(Welcome {
            version: 1,
            boot: Boot(9),
            nonce: 8,
            requests_max: 1024,
            software_version: "0.2.0".into(),
        })
    }

    async fn body(packet: Vec<u8>) -> Bytes {
        read(&mut packet.as_slice()).await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn handshake_round_trips_and_ignores_appended_fields() {
        let refused = |is_removed| Reply::Refused {
            reason: "w".repeat(255),
            is_removed,
        };
        for extra_bytes in [&[][..], b"newer"] {
            let mut bytes = body(hello().encode()).await.to_vec();
            bytes.extend_from_slice(extra_bytes);
            assert_eq!(Hello::decode(bytes.into()), Some(hello()));
            let mut bytes = body(welcome().encode()).await.to_vec();
            bytes.extend_from_slice(extra_bytes);
            assert_eq!(Reply::decode(bytes.into()), Some(welcome()));
        }
        for is_removed in [false, true] {
            let long = Reply::Refused {
                reason: "w".repeat(400),
                is_removed,
            };
            let bytes = body(long.encode()).await;
            assert_eq!(
                Reply::decode(bytes.clone()),
                Some(refused(is_removed)),
                "cut"
            );
            let older = bytes.slice(..bytes.len() - 1);
            assert_eq!(
                Reply::decode(older),
                Some(refused(false)),
                "the flag defaults to false"
            );
        }
    }

    #[tokio::test]
    async fn new_hello_fields_follow_those_of_older_releases() {
        let address = Some("[::1]:7400".parse().unwrap());
        let timeout = Some(Duration::from_millis(900));
        for (address, election_timeout, golden) in [
            (address, None, b"\x0a[::1]:7400".as_slice()),
            (None, timeout, b"\0\x84\x03\0\0"),
            (address, timeout, b"\x0a[::1]:7400\x84\x03\0\0"),
        ] {
            let extended = Hello {
                address,
                election_timeout,
                ..hello()
            };
            let (older, newer) = (body(hello().encode()).await, body(extended.encode()).await);
            assert_eq!(newer, [&older, golden].concat());
            assert_eq!(Hello::decode(newer), Some(extended));
        }
    }

    /// The exact bytes that release 0.1.0 uses.
    #[test]
    fn handshake_wire_format_is_stable() {
        let hello_hex = concat!(
            "756d62656c2d6c6b3100",
            "0100010005686f757365",
            "0100000000000000020000000000000003000000000000000400000000000000",
            "0305302e312e30"
        );
        assert_eq!(hex::encode(hello().encode()), hello_hex);

        let welcome_hex = concat!(
            "756d62656c2d6c6b1e00",
            "010100090000000000000008000000000000000004000000",
            "05302e322e30"
        );
        assert_eq!(hex::encode(welcome().encode()), welcome_hex);
    }

    #[test]
    fn the_newest_common_version_is_selected() {
        let range = |min, max| Versions { min, max };
        assert_eq!(range(1, 1).negotiate(range(1, 2)), Some(1));
        assert_eq!(range(2, 3).negotiate(range(1, 2)), Some(2));
        assert_eq!(range(2, 3).negotiate(range(2, 7)), Some(3));
        assert_eq!(range(3, 4).negotiate(range(1, 2)), None);
        assert_eq!(range(1, 2).negotiate(range(3, 4)), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..96)) {
            let bytes = Bytes::from(bytes);
            drop(Hello::decode(bytes.clone()));
            drop(Reply::decode(bytes));
        }
    }
}
