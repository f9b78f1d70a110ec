//! Valid packets of every type, and their random mutations.

use rand::{RngExt, rngs::StdRng};

/// Version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    /// 3.1.1
    V4,
    /// 5.0
    V5,
}

/// First byte and body of a valid packet.
type Packet = (u8, &'static [u8]);

const CONNECTS_4: [Packet; 2] = [
    (0x10, b"\x00\x04MQTT\x04\x02\x00\x3c\x00\x01a"),
    (
        0x10,
        b"\x00\x04MQTT\x04\xee\x00\x3c\x00\x01a\x00\x01w\x00\x03bye\x00\x01u\x00\x01p",
    ),
];
const CONNECTS_5: [Packet; 2] = [
    (0x10, b"\x00\x04MQTT\x05\x02\x00\x3c\x05\x11\x00\x00\x00\x0a\x00\x01a"),
    (
        0x10,
        b"\x00\x04MQTT\x05\xc6\x00\x3c\x08\x21\x00\x0a\x27\x00\x01\x00\x00\x00\x01a\x05\x18\x00\x00\x00\x01\x00\x01w\
          \x00\x03bye\x00\x01u\x00\x01p",
    ),
];
/// Client packets after CONNECT, and server-only packets.
const OTHER_PACKETS_4: [Packet; 15] = [
    (0x30, b"\x00\x03t/aab"),
    (0x32, b"\x00\x03t/a\x00\x01ab"),
    (0x3c, b"\x00\x03t/a\x00\x02"),
    (0x40, b"\x00\x01"),
    (0x50, b"\x00\x01"),
    (0x62, b"\x00\x02"),
    (0x70, b"\x00\x02"),
    (0x82, b"\x00\x03\x00\x03t/#\x01\x00\x03u/+\x00"),
    (0xa2, b"\x00\x04\x00\x03t/#"),
    (0xc0, b""),
    (0xe0, b""),
    (0x20, b"\x00\x00"),
    (0x90, b"\x00\x03\x01"),
    (0xb0, b"\x00\x04"),
    (0xd0, b""),
];
const OTHER_PACKETS_5: [Packet; 15] = [
    (0x30, b"\x00\x03t/a\x03\x23\x00\x01abc"),
    (
        0x32,
        b"\x00\x03t/a\x00\x01\x07\x01\x01\x02\x00\x00\x00\x09ab",
    ),
    (
        0x34,
        b"\x00\x03t/a\x00\x02\x10\x08\x00\x03r/a\x26\x00\x01k\x00\x01v\x09\x00\x00x",
    ),
    (0x40, b"\x00\x01\x10"),
    (0x50, b"\x00\x01\x00\x00"),
    (0x62, b"\x00\x02\x92\x00"),
    (0x70, b"\x00\x02"),
    (0x82, b"\x00\x03\x02\x0b\x01\x00\x03t/#\x2c"),
    (0x82, b"\x00\x05\x00\x00\x0c$share/g/t/#\x01"),
    (0xa2, b"\x00\x04\x00\x00\x03t/#"),
    (0xc0, b""),
    (0xe0, b"\x04\x05\x11\x00\x00\x00\x00"),
    (0xf0, b"\x18\x05\x15\x00\x02me"),
    (0x20, b"\x00\x00\x03\x21\x00\x0a"),
    (0x90, b"\x00\x03\x00\x01"),
];
/// Fuzzing dictionary of byte sequences that are significant to the protocol.
const DICTIONARY: [&[u8]; 12] = [
    b"\x00\x04MQTT",
    b"\x00\x06MQIsdp\x03",
    b"$aws/things/a/shadow/update",
    b"\x80\x80\x80\x80",
    b"\xff\xff\xff\x7f",
    b"\x00\x00",
    b"\xed\xa0\x80",
    b"\xc0\x80",
    b"\x26\x00\x01a\x00\x01b",
    b"\x23\xff\xff",
    b"+/#",
    b"\x00\x01\x00",
];

/// Builds a valid CONNECT with a clean session.
pub(super) fn connect(version: Version, client: &str) -> Vec<u8> {
    let mut body = b"\x00\x04MQTT".to_vec();
    body.extend(match version {
        Version::V4 => &b"\x04\x02\x00\x3c"[..],
        Version::V5 => &b"\x05\x02\x00\x3c\x00"[..],
    });
    body.push(0);
    body.push(u8::try_from(client.len()).unwrap_or(0));
    body.extend(client.as_bytes());
    framed(0x10, &body)
}

/// Returns a mutated CONNECT, or occasionally another mutated packet.
pub(super) fn mutated_connect(version: Version, rng: &mut StdRng) -> Vec<u8> {
    if rng.random_ratio(1, 8) {
        return mutated_packet(version, rng);
    }
    match version {
        Version::V4 => mutate_one_of(&CONNECTS_4, rng),
        Version::V5 => mutate_one_of(&CONNECTS_5, rng),
    }
}

/// Returns a mutated packet other than CONNECT.
pub(super) fn mutated_packet(version: Version, rng: &mut StdRng) -> Vec<u8> {
    match version {
        Version::V4 => mutate_one_of(&OTHER_PACKETS_4, rng),
        Version::V5 => mutate_one_of(&OTHER_PACKETS_5, rng),
    }
}

fn mutate_one_of(packets: &[Packet], rng: &mut StdRng) -> Vec<u8> {
    let Some((first_byte, body)) = packets.get(rng.random_range(0..packets.len())) else {
        return Vec::new();
    };
    let mut body = body.to_vec();
    for _ in 0..rng.random_range(1..=3) {
        mutate(&mut body, rng);
    }

    // Usually keep the length correct, to exercise the body parser and not only the framing.
    let mut packet = framed(*first_byte, &body);
    match rng.random_range(0..8) {
        0 => mutate(&mut packet, rng),
        1 => flip_random_bit(&mut packet, 0, rng),
        _ => {},
    }
    packet
}

fn mutate(bytes: &mut Vec<u8>, rng: &mut StdRng) {
    let index = rng.random_range(0..=bytes.len());
    match rng.random_range(0..6) {
        0 => flip_random_bit(bytes, index, rng),
        1 => bytes.truncate(index),
        2 => bytes.insert(index, rng.random()),
        3 => {
            let end = (index + rng.random_range(0..4)).min(bytes.len());
            bytes.drain(index..end);
        },
        4 => {
            let token = DICTIONARY.get(rng.random_range(0..DICTIONARY.len()));
            bytes.splice(
                index..index,
                token.into_iter().flat_map(|token| token.iter().copied()),
            );
        },
        _ => {
            if let Some(byte) = bytes.get_mut(index) {
                *byte = rng.random();
            }
        },
    }
}

fn flip_random_bit(bytes: &mut [u8], index: usize, rng: &mut StdRng) {
    if let Some(byte) = bytes.get_mut(index) {
        *byte ^= 1 << rng.random_range(0..8);
    }
}

/// A packet with this first byte and body.
pub(super) fn framed(first_byte: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first_byte];
    let mut remaining = body.len();
    loop {
        let low_bits = u8::try_from(remaining & 0x7f).unwrap_or_default();
        remaining >>= 7;
        packet.push(if remaining > 0 {
            low_bits | 0x80
        } else {
            low_bits
        });
        if remaining == 0 {
            break;
        }
    }
    packet.extend(body);
    packet
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn the_seed_determines_the_mutations() {
        let mutations = |seed| {
            let mut rng = StdRng::seed_from_u64(seed);
            (0..100)
                .map(|_| mutated_packet(Version::V5, &mut rng))
                .collect::<Vec<_>>()
        };
        assert_eq!(mutations(7), mutations(7));
        assert_ne!(mutations(7), mutations(8));
    }

    #[test]
    fn remaining_length_is_a_variable_byte_integer() {
        assert_eq!(framed(0xc0, b""), [0xc0, 0]);
        assert_eq!(framed(0x30, &[0; 200]).get(..3), Some(&[0x30, 0xc8, 1][..]));
    }
}
