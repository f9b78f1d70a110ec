use super::*;
use crate::gossip::keys::Key;

const CLUSTER: &str = "one";
const NOW: Duration = Duration::ZERO;

fn key(id: u32) -> Key {
    Key {
        id,
        secret: [u8::try_from(id).unwrap(); 32],
    }
}

fn keys(current: u32, also: &[u32]) -> Keys {
    Keys::new(key(current), also.iter().map(|id| key(*id)).collect())
}

fn cipher(node: u64, boot: u64, keys: Keys) -> PacketCipher {
    PacketCipher::new(CLUSTER, NodeId(node), Boot(boot), keys).unwrap()
}

fn open(seal: &mut PacketCipher, packet: &[u8]) -> Result<Vec<u8>, PacketError> {
    let mut packet = packet.to_vec();
    seal.decrypt(&mut packet, NOW)
        .map(|(_, _, content)| content.to_vec())
}

#[test]
fn a_packet_is_accepted_only_once() {
    let (mut sending_cipher, mut receiving_cipher) =
        (cipher(1, 7, keys(1, &[])), cipher(2, 3, keys(1, &[])));
    let packet = sending_cipher.encrypt(b"hello").unwrap();
    let mut buffer = packet.clone();
    let (sender, boot, content) = receiving_cipher.decrypt(&mut buffer, NOW).unwrap();
    assert_eq!((sender, boot, content), (NodeId(1), Boot(7), &b"hello"[..]));
    assert_eq!(
        open(&mut receiving_cipher, &packet),
        Err(PacketError::Replayed)
    );
}

#[test]
fn a_change_of_any_byte_is_refused() {
    let (mut sender, mut receiver) = (cipher(1, 7, keys(1, &[])), cipher(2, 3, keys(1, &[])));
    let packet = sender.encrypt(b"hello").unwrap();
    for offset in 0..packet.len() {
        let mut changed = packet.clone();
        changed[offset] ^= 1;
        assert!(open(&mut receiver, &changed).is_err(), "byte {offset}");
    }
    for length in 0..packet.len() {
        assert!(
            open(&mut receiver, &packet[..length]).is_err(),
            "{length} bytes"
        );
    }
    let longer = [&packet[..], b"x"].concat();
    assert_eq!(open(&mut receiver, &longer), Err(PacketError::Forged));
    assert!(
        receiver.senders.is_empty(),
        "a rejected packet changed the state"
    );
    assert!(open(&mut receiver, &packet).is_ok());
}

#[test]
fn another_cluster_is_refused_even_under_the_same_key() {
    let mut other = PacketCipher::new("two", NodeId(1), Boot(7), keys(1, &[])).unwrap();
    let mut two = cipher(2, 3, keys(1, &[]));
    let mut packet = other.encrypt(b"hello").unwrap();
    assert_eq!(open(&mut two, &packet), Err(PacketError::Cluster));
    // A patched cluster tag still fails authentication.
    packet[5..9].copy_from_slice(&cluster_tag(CLUSTER).to_be_bytes());
    assert_eq!(open(&mut two, &packet), Err(PacketError::Forged));
}

#[test]
fn an_earlier_boot_is_rejected_after_a_later_one() {
    let mut receiver = cipher(2, 3, keys(1, &[]));
    let (mut old, mut new) = (cipher(1, 7, keys(1, &[])), cipher(1, 8, keys(1, &[])));
    assert!(open(&mut receiver, &old.encrypt(b"a").unwrap()).is_ok());
    assert!(open(&mut receiver, &new.encrypt(b"b").unwrap()).is_ok());
    assert_eq!(
        open(&mut receiver, &old.encrypt(b"c").unwrap()),
        Err(PacketError::Stale)
    );
    // A boot number that repeats after a disk rollback is distinguished from the original.
    let mut rolled_back = cipher(1, 8, keys(1, &[]));
    assert_eq!(
        open(&mut receiver, &rolled_back.encrypt(b"d").unwrap()),
        Err(PacketError::Stale)
    );
}

#[test]
fn key_rotation_loses_no_packets() {
    let (mut first, mut second) = (cipher(1, 7, keys(1, &[])), cipher(2, 3, keys(1, &[])));
    for (first_keys, second_keys) in [
        (keys(1, &[2]), keys(1, &[])),
        (keys(1, &[2]), keys(1, &[2])),
        (keys(2, &[1]), keys(1, &[2])),
        (keys(2, &[1]), keys(2, &[1])),
        (keys(2, &[]), keys(2, &[1])),
        (keys(2, &[]), keys(2, &[])),
    ] {
        first.set_keys(first_keys);
        second.set_keys(second_keys);
        let (request, response) = (first.encrypt(b"a").unwrap(), second.encrypt(b"b").unwrap());
        assert!(open(&mut second, &request).is_ok());
        assert!(open(&mut first, &response).is_ok());
    }
    let mut outdated = cipher(3, 1, keys(1, &[]));
    assert_eq!(
        open(&mut second, &outdated.encrypt(b"x").unwrap()),
        Err(PacketError::Key)
    );
}

#[test]
fn senders_are_bounded_and_the_silent_one_is_forgotten() {
    let mut two = cipher(2, 3, keys(1, &[]));
    for n in 0..=SENDERS_MAX as u64 {
        let mut packet = cipher(n + 10, 1, keys(1, &[])).encrypt(b"x").unwrap();
        assert!(two.decrypt(&mut packet, Duration::from_millis(n)).is_ok());
    }
    assert_eq!(two.senders.len(), SENDERS_MAX);
    assert!(!two.senders.contains_key(&NodeId(10)));
}
