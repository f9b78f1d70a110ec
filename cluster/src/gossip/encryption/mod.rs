//! Authenticated encryption of gossip packets. foca trusts its input, so any UDP sender could
//! otherwise declare nodes dead.
//!
//! `format (1) | key id (4) | cluster tag (4) | sender (8) | boot (8) | salt (8) | number (8) | ciphertext | tag (16)`
//!
//! Each process derives its own key from the cluster key, the cluster ID, its node ID, its boot and
//! a random salt. The packet number is the nonce. A nonce thus never repeats under a key, even if a
//! disk rollback repeats a boot. The whole header is associated data.

use std::{collections::BTreeMap, time::Duration};

use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf,
    rand::{SecureRandom, SystemRandom},
};
use umbel_core::ids::NodeId;
use umbel_storage::nodes::Boot;

use super::{keys::Keys, replay::ReplayWindow};

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = 41;
const TAG_BYTES: usize = 16;
/// Bytes that encryption adds to a packet.
pub(super) const OVERHEAD: usize = HEADER_BYTES + TAG_BYTES;
/// Maximum tracked senders, well above any cluster size. The least recently heard is evicted.
const SENDERS_MAX: usize = 1024;

/// The reason why a packet was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(super) enum PacketError {
    /// Shorter or longer than any packet.
    Size,
    /// Unsupported format.
    Format,
    /// Sent by another cluster.
    Cluster,
    /// Unknown or retired key.
    Key,
    /// Authentication failed.
    Forged,
    /// From this node's own id.
    Mirrored,
    /// A replayed packet, or one older than the replay window.
    Replayed,
    /// Sent by a superseded boot of the peer, or addressed to an earlier boot of this node.
    Stale,
    /// Authentic but malformed.
    Content,
}

impl PacketError {
    pub(super) const ALL: [Self; 9] = [
        Self::Size,
        Self::Format,
        Self::Cluster,
        Self::Key,
        Self::Forged,
        Self::Mirrored,
        Self::Replayed,
        Self::Stale,
        Self::Content,
    ];

    /// The metric label.
    pub(super) fn name(self) -> &'static str {
        self.into()
    }
}

/// Identifies one process of a sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SenderInstance {
    boot: Boot,
    salt: u64,
}

/// Anti-replay state of a sender.
struct Sender {
    instance: SenderInstance,
    window: ReplayWindow,
    last_seen: Duration,
}

/// Encrypts outgoing packets and decrypts incoming ones.
pub(super) struct PacketCipher {
    cluster_id: String,
    node_id: NodeId,
    instance: SenderInstance,
    keys: Keys,
    own_key: (u32, LessSafeKey),
    packet_number: u64,
    senders: BTreeMap<NodeId, Sender>,
}

/// The system RNG failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the system's random number generator failed")]
pub struct RngError;

impl PacketCipher {
    pub(super) fn new(
        cluster_id: &str,
        node_id: NodeId,
        boot: Boot,
        keys: Keys,
    ) -> Result<Self, RngError> {
        let mut salt = [0; 8];
        SystemRandom::new()
            .fill(&mut salt)
            .map_err(|_unspecified| RngError)?;

        let instance = SenderInstance {
            boot,
            salt: u64::from_be_bytes(salt),
        };
        let key = own_key(cluster_id, node_id, instance, &keys).ok_or(RngError)?;

        Ok(Self {
            cluster_id: cluster_id.to_owned(),
            node_id,
            instance,
            keys,
            own_key: key,
            packet_number: 0,
            senders: BTreeMap::new(),
        })
    }

    /// Replaces the keys. The packet counter continues, so returning to an old key reuses no nonce.
    pub(super) fn set_keys(&mut self, keys: Keys) {
        if let Some(key) = own_key(&self.cluster_id, self.node_id, self.instance, &keys) {
            self.own_key = key;
            self.keys = keys;
        }
    }

    /// Encrypts `content` into a packet. Returns `None` after 2^64 packets.
    pub(super) fn encrypt(&mut self, content: &[u8]) -> Option<Vec<u8>> {
        self.packet_number = self.packet_number.checked_add(1)?;
        let header = PacketHeader {
            key_id: self.own_key.0,
            cluster_tag: cluster_tag(&self.cluster_id),
            sender: self.node_id,
            instance: self.instance,
            packet_number: self.packet_number,
        }
        .bytes();

        let mut body = content.to_vec();
        let aad = Aad::from(self.associated_data(&header));
        self.own_key
            .1
            .seal_in_place_append_tag(nonce(self.packet_number), aad, &mut body)
            .ok()?;

        let mut packet = header;
        packet.append(&mut body);
        Some(packet)
    }

    /// Authenticates and decrypts a packet. Returns the sender and the content.
    pub(super) fn decrypt<'p>(
        &mut self,
        packet: &'p mut [u8],
        now: Duration,
    ) -> Result<(NodeId, Boot, &'p [u8]), PacketError> {
        if packet.len() < OVERHEAD {
            return Err(PacketError::Size);
        }
        let (header_bytes, body) = packet.split_at_mut(HEADER_BYTES);
        let header = PacketHeader::parse(header_bytes)?;
        if header.cluster_tag != cluster_tag(&self.cluster_id) {
            return Err(PacketError::Cluster);
        }

        let secret = self
            .keys
            .secret_for(header.key_id)
            .ok_or(PacketError::Key)?;
        let key = derive_key(&self.cluster_id, header.sender, header.instance, secret)
            .ok_or(PacketError::Key)?;
        let aad = Aad::from(self.associated_data(header_bytes));
        let content = key
            .open_in_place(nonce(header.packet_number), aad, body)
            .map_err(|_unspecified| PacketError::Forged)?;

        // The header is authenticated from here on.
        if header.sender == self.node_id {
            return Err(PacketError::Mirrored);
        }
        self.check_replay(&header, now)?;
        Ok((header.sender, header.instance.boot, content))
    }

    fn check_replay(&mut self, header: &PacketHeader, now: Duration) -> Result<(), PacketError> {
        let new_sender = || Sender {
            instance: header.instance,
            window: ReplayWindow::default(),
            last_seen: now,
        };
        if !self.senders.contains_key(&header.sender) && self.senders.len() >= SENDERS_MAX {
            let least_recent = self
                .senders
                .iter()
                .min_by_key(|(_, sender)| sender.last_seen);
            if let Some(node) = least_recent.map(|(node, _)| *node) {
                self.senders.remove(&node);
            }
        }

        let sender = self.senders.entry(header.sender).or_insert_with(new_sender);
        if header.instance.boot > sender.instance.boot {
            *sender = new_sender();
        } else if header.instance != sender.instance {
            return Err(PacketError::Stale);
        }

        if !sender.window.is_fresh(header.packet_number) {
            return Err(PacketError::Replayed);
        }
        sender.window.accept(header.packet_number);
        sender.last_seen = now;
        Ok(())
    }

    fn associated_data(&self, header: &[u8]) -> Vec<u8> {
        [header, self.cluster_id.as_bytes()].concat()
    }
}

/// The plaintext packet header.
struct PacketHeader {
    key_id: u32,
    cluster_tag: u32,
    sender: NodeId,
    instance: SenderInstance,
    packet_number: u64,
}

impl PacketHeader {
    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.push(FORMAT);
        bytes.extend(self.key_id.to_be_bytes());
        bytes.extend(self.cluster_tag.to_be_bytes());
        bytes.extend(self.sender.0.to_be_bytes());
        bytes.extend(self.instance.boot.0.to_be_bytes());
        bytes.extend(self.instance.salt.to_be_bytes());
        bytes.extend(self.packet_number.to_be_bytes());
        bytes
    }

    fn parse(mut bytes: &[u8]) -> Result<Self, PacketError> {
        let [format] = take_array(&mut bytes)?;
        if format != FORMAT {
            return Err(PacketError::Format);
        }

        Ok(Self {
            key_id: u32::from_be_bytes(take_array(&mut bytes)?),
            cluster_tag: u32::from_be_bytes(take_array(&mut bytes)?),
            sender: NodeId(u64::from_be_bytes(take_array(&mut bytes)?)),
            instance: SenderInstance {
                boot: Boot(u64::from_be_bytes(take_array(&mut bytes)?)),
                salt: u64::from_be_bytes(take_array(&mut bytes)?),
            },
            packet_number: u64::from_be_bytes(take_array(&mut bytes)?),
        })
    }
}

fn take_array<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], PacketError> {
    let (array, rest) = bytes.split_first_chunk().ok_or(PacketError::Size)?;
    *bytes = rest;
    Ok(*array)
}

/// Distinguishes clusters for metrics. Authentication uses the full ID.
fn cluster_tag(cluster_id: &str) -> u32 {
    crc32fast::hash(cluster_id.as_bytes())
}

fn nonce(packet_number: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    let (_, low_bytes) = bytes.split_at_mut(NONCE_LEN - 8);
    low_bytes.copy_from_slice(&packet_number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

fn own_key(
    cluster_id: &str,
    node_id: NodeId,
    instance: SenderInstance,
    keys: &Keys,
) -> Option<(u32, LessSafeKey)> {
    let (id, secret) = keys.current();
    Some((id, derive_key(cluster_id, node_id, instance, secret)?))
}

fn derive_key(
    cluster_id: &str,
    sender: NodeId,
    instance: SenderInstance,
    secret: &[u8],
) -> Option<LessSafeKey> {
    let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"umbel gossip 1");
    let node = sender.0.to_be_bytes();
    let boot = instance.boot.0.to_be_bytes();
    let info = [
        &node[..],
        &boot,
        &instance.salt.to_be_bytes(),
        cluster_id.as_bytes(),
    ];

    let key = salt.extract(secret);
    let key = key.expand(&info, &CHACHA20_POLY1305).ok()?;
    Some(LessSafeKey::new(UnboundKey::from(key)))
}

#[cfg(test)]
mod tests;
