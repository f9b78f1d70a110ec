//! Fuzzes the decoding of stored records.

use std::fmt::Debug;

use serde::{Serialize, de::DeserializeOwned};
use umbel_core::{
    alerts::Alert,
    certificates::Certificate,
    changes::{ChangeRecord, history},
    device::{Binding, Customers, DeviceRecord},
    events::Event,
    message::Message,
    rollouts::execution::Execution,
    shadow::{Shadow, StoredShadow},
    streams::{LatestState, States},
};
use umbel_storage::{Write, codec};

/// The storage key that a checksum covers.
const KEY: &[u8] = b"device-1";

/// The first byte selects the record type. Invariants: a decoded value survives a round trip, and
/// `verify_checksum` accepts only the output of `add_checksum`.
pub fn run(data: &[u8]) -> bool {
    let Some((kind, bytes)) = data.split_first() else {
        return false;
    };
    match kind % 16 {
        0 => check_round_trip::<DeviceRecord>(bytes).is_some(),
        1 => match check_round_trip::<StoredShadow>(bytes) {
            // An invalid shadow may still decode. It must then be rejected, not served.
            Some(stored) => Shadow::from_stored(&stored).is_ok(),
            None => false,
        },
        2 => check_round_trip::<Message>(bytes).is_some(),
        3 => check_round_trip::<Vec<Write>>(bytes).is_some(),
        4 => check_round_trip::<(String, Vec<u8>, Option<u64>)>(bytes).is_some(),
        5 => check_checksum(bytes),
        6 => check_round_trip::<Binding>(bytes).is_some(),
        7 => check_round_trip::<Customers>(bytes).is_some(),
        8 => check_round_trip::<States>(bytes).is_some(),
        9 => check_round_trip::<LatestState>(bytes).is_some(),
        10 => check_round_trip::<Event>(bytes).is_some(),
        11 => check_round_trip::<Certificate>(bytes).is_some(),
        12 => check_round_trip::<Execution>(bytes).is_some(),
        13 => check_round_trip::<Alert>(bytes).is_some(),
        14 => check_round_trip::<history::Entry>(bytes).is_some(),
        _ => check_round_trip::<ChangeRecord>(bytes).is_some(),
    }
}

fn check_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    bytes: &[u8],
) -> Option<T> {
    let (format, body) = codec::split_format(bytes).ok()?;
    let value: T = codec::decode_body(body).ok()?;
    let again = codec::encode(format, &value).expect("a decoded value is within the size limit");
    assert_eq!(codec::decode::<T>(format, &again).as_ref(), Ok(&value));
    Some(value)
}

fn check_checksum(bytes: &[u8]) -> bool {
    let Ok(value) = codec::verify_checksum(KEY, bytes) else {
        return false;
    };
    assert_eq!(codec::add_checksum(KEY, value), bytes);
    assert!(
        codec::verify_checksum(b"device-2", bytes).is_err(),
        "the value was accepted under another key"
    );
    true
}
