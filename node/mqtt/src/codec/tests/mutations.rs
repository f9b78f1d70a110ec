//! Deterministic fuzzing with a million mutated packets.

use std::collections::BTreeMap;

use super::{cat, packet, s};
use crate::{
    codec::{Decoded, Decoder},
    reason::ProtocolVersion,
};

const PACKETS: usize = 1_000_000;

/// An xorshift64 generator.
struct Xorshift(u64);

impl Xorshift {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 33).expect("31 bits") % bound
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let properties = cat(&[
        &[31, 0x01, 1, 0x02, 0, 0, 0, 9, 0x23, 0, 1],
        &[0x03],
        &s("text"),
        &[0x08],
        &s("a/b"),
        &[0x26],
        &s("k"),
        &s("v"),
    ]);
    vec![
        packet(
            0x10,
            &cat(&[
                &s("MQTT"),
                &[4, 0xC6, 0, 9],
                &s("id"),
                &s("w/t"),
                &s("m"),
                &s("user"),
                &s("pass"),
            ]),
        ),
        packet(
            0x10,
            &cat(&[
                &s("MQTT"),
                &[5, 0xC6, 0, 9],
                &[5, 0x11, 0, 0, 0, 9],
                &s("id"),
                &[0],
                &s("w/t"),
                &s("m"),
                &s("user"),
                &s("pass"),
            ]),
        ),
        packet(0x32, &cat(&[&s("some/topic"), &[0, 7], b"payload"])),
        packet(
            0x34,
            &cat(&[&s("some/topic"), &[0, 7], &properties, b"payload"]),
        ),
        packet(0x40, &[0, 1, 0x10, 5, 0x1F, 0, 2, b'o', b'k']),
        packet(0x62, &[0, 1]),
        packet(
            0x82,
            &cat(&[&[0, 1, 2, 0x0B, 1], &s("$share/g/a/+/#"), &[0x2D]]),
        ),
        packet(0x82, &cat(&[&[0, 1], &s("a/+/#"), &[1], &s("b"), &[2]])),
        packet(0xA2, &cat(&[&[0, 1, 0], &s("a/+"), &s("$share/g/#")])),
        packet(0xC0, &[]),
        packet(0xE0, &[0x04, 5, 0x11, 0, 0, 0, 1]),
        packet(
            0xF0,
            &cat(&[&[0x18, 10, 0x15], &s("m"), &[0x16], &s("abc")]),
        ),
    ]
}

/// Changes, drops or inserts one to three bytes. Fixes the length in three of four cases, so that
/// body parsing is reached.
fn mutate(seed: &[u8], rng: &mut Xorshift) -> Vec<u8> {
    let mut bytes = seed.to_vec();
    for _ in 0..=rng.below(3) {
        let offset = rng.below(bytes.len());
        let byte = u8::try_from(rng.below(256)).expect("a byte");
        match rng.below(4) {
            0 if bytes.len() > 2 => drop(bytes.remove(offset)),
            1 => bytes.insert(offset, byte),
            _ => bytes[offset] = byte,
        }
    }
    if rng.below(4) > 0 && bytes.len() > 2 {
        bytes = packet(bytes[0], &bytes[2..]);
    }
    bytes
}

#[test]
fn a_million_mutated_packets_are_decoded_or_rejected() {
    let decoders = [
        Decoder::new(8_192),
        Decoder::opened(ProtocolVersion::V31, 65_536),
        Decoder::opened(ProtocolVersion::V311, 65_536),
        Decoder::opened(ProtocolVersion::V5, 65_536),
    ];
    let (seeds, mut rng) = (seeds(), Xorshift(0x9E37_79B9_7F4A_7C15));
    let (mut decoded, mut incomplete, mut refused) = (0, 0, BTreeMap::new());
    for _ in 0..PACKETS {
        let bytes = mutate(&seeds[rng.below(seeds.len())], &mut rng);
        match decoders[rng.below(decoders.len())].decode(&bytes) {
            Ok(Decoded::Packet(_, len)) => {
                assert!(len <= bytes.len());
                decoded += 1;
            },
            Ok(Decoded::Incomplete {
                needed: needed_bytes,
            }) => {
                assert!(needed_bytes > bytes.len());
                incomplete += 1;
            },
            Err(malformed) => *refused.entry(malformed.cause).or_insert(0) += 1,
        }
    }
    // Check the coverage, so that a vacuous run fails.
    assert!(
        decoded > 10_000 && incomplete > 10_000,
        "{decoded} read, {incomplete} incomplete"
    );
    assert!(refused.len() >= 24, "causes reached: {refused:?}");
}
