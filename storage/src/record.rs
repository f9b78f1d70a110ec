//! Storage formats of device and shadow records.
//!
//! The record types in `core` contain only strings, numbers and enums, so a format is a format byte
//! plus their bincode encoding. The golden samples below pin each format. A change that breaks a
//! sample needs a new format and a migration in [`decode_device`] or [`decode_shadow`]. The broker
//! follows the same rule for subscriptions, queues and retained messages.

mod connection;
mod v1;

use umbel_core::{device::DeviceRecord, shadow::StoredShadow};

pub(crate) use self::connection::ConnectionRow;
pub use self::connection::{DeviceRows, WriteError};
use crate::codec::{self, CodecError};

/// Current client record format. Format 2 added the session's gateway.
const DEVICE: u8 = 2;
/// Previous format, read but no longer written.
const DEVICE_1: u8 = 1;
/// Same layout as [`DEVICE`], for a client that has never authenticated. Since 0.2.
const DEVICE_UNPROVEN: u8 = 3;
/// A record with large attributes, which a [`ConnectionRow`] may update. Since 0.5.
const DEVICE_REGISTRATION: u8 = 4;
/// Format of a stored shadow.
const SHADOW: u8 = 1;

/// Key in [`Table::Shadow`](crate::Table::Shadow) of the default for shadows without a row: a
/// tombstone that never expires, with the shard's [version floor](crate::versions). Only restored and
/// repaired shards have it. It equals the classic shadow key of the empty device ID, which no device
/// can have.
pub const DEFAULT_SHADOW_TOMBSTONE_KEY: &[u8] = &[0];

fn encode_device(record: &DeviceRecord) -> Result<Vec<u8>, CodecError> {
    codec::encode(
        if record.unproven {
            DEVICE_UNPROVEN
        } else {
            DEVICE
        },
        record,
    )
}

/// Decodes one row. [`DeviceRows`] returns the current record.
pub(crate) fn decode_device(bytes: &[u8]) -> Result<DeviceRecord, CodecError> {
    match codec::split_format(bytes)? {
        (DEVICE, body) => codec::decode_body(body),
        (DEVICE_UNPROVEN, body) => {
            let mut record: DeviceRecord = codec::decode_body(body)?;
            record.unproven = true;
            Ok(record)
        },
        (DEVICE_REGISTRATION, body) => {
            let (unproven, record) = codec::decode_body(body)?;
            Ok(DeviceRecord { unproven, ..record })
        },
        (DEVICE_1, body) => codec::decode_body::<v1::DeviceRecord1>(body).map(Into::into),
        (format, _) => Err(CodecError::Format(format)),
    }
}

pub fn encode_shadow(shadow: &StoredShadow) -> Result<Vec<u8>, CodecError> {
    codec::encode(SHADOW, shadow)
}

pub fn decode_shadow(bytes: &[u8]) -> Result<StoredShadow, CodecError> {
    match codec::split_format(bytes)? {
        (SHADOW, body) => codec::decode_body(body),
        (format, _) => Err(CodecError::Format(format)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use umbel_core::{
        device::{
            Attributes, DisconnectReason, Evidence, FlapCounter, IdClaim, Input, Kind, LastError,
            Link, Mirror, PendingWill, Presence, Reason, RecordChange, Rules, Session,
            VersionNumber, Will, handle,
        },
        extensions::Extensions,
        ids::{ClientId, DeviceId, Name, NodeId, SessionEpoch, ShardId, Term},
        message::{Message, Properties, Qos},
        shadow::{StoredDocument, StoredSection},
        time::Timestamp,
    };

    use super::*;
    use crate::{Ledger as _, Table, Write, memory::MemoryLedger};

    const DEVICE_SAMPLE_1: &str = concat!(
        "01000103050c01fbe80304000007010301fbe80301070005003c01010174036279650101010163fbe8030001",
        "01010001017201017801016101620501091e0170033a3a3103746c73fbe8030302fbe8030106017403627965",
        "0101010163fbe80300010101000101720101780101610162050109fbe80300010363616d000001016b017600",
        "02fbe80301fbe80301fbe803016504",
    );
    const DEVICE_SAMPLE_2: &str = concat!(
        "02000103050c01fbe80304000007010301fbe80301070005003c01010174036279650101010163fbe8030001",
        "01010001017201017801016101620501091e0170033a3a3103746c73fbe8030302fbe80303fb2c0101060174",
        "036279650101010163fbe80300010101000101720101780101610162050109fbe80300010363616d00000101",
        "6b01760002fbe80301fbe80301fbe803016504",
    );
    const SHADOW_SAMPLE: &str = "010cfbe80301010f7b2261223a312c2262223a2278227d0201fb2c0100";
    const AT: Timestamp = Timestamp::from_millis(1_000);

    fn will() -> Will {
        let message = Message {
            topic: "t".into(),
            payload: Bytes::from_static(b"bye"),
            qos: Qos::AtLeastOnce,
            retain: true,
            publisher: Some(ClientId::parse("c").expect("valid")),
            received_at: AT,
            epoch: SessionEpoch::default(),
            cause: None,
            is_logged: false,
            expires_at: None,
            properties: Some(Box::new(Properties {
                payload_is_utf8: Some(true),
                content_type: None,
                response_topic: Some("r".into()),
                correlation_data: Some(Bytes::from_static(b"x")),
                user: vec![("a".into(), "b".into())],
            })),
            extensions: Extensions::NONE,
        };
        Will {
            message,
            delay_seconds: 5,
            expiry_seconds: Some(9),
        }
    }

    fn device() -> DeviceRecord {
        DeviceRecord {
            kind: Kind::Device,
            listed: true,
            presence: Presence::Offline,
            reason: Reason::Disconnected(DisconnectReason::ApiInitiated { prevent_will: true }),
            since: AT,
            evidence: Evidence::ConnectionClosed,
            flaps: FlapCounter::default(),
            epoch: SessionEpoch(7),
            version_number: Some(VersionNumber {
                value: 3,
                resets_at: Some(AT),
            }),
            session: Some(Session {
                epoch: SessionEpoch(7),
                kind: Kind::Device,
                protocol: 5,
                clean_start: false,
                expiry: 60,
                durable: true,
                will: Some(will()),
                keep_alive: 30,
                principal: "p".into(),
                ip: "::1".into(),
                listener: "tls".into(),
                connected_at: AT,
                version_number: 3,
                link: Link::Down { since: AT },
                gateway: NodeId(3),
                gateway_boot: 300,
                claim: IdClaim::Listener,
                extensions: Extensions::NONE,
            }),
            pending_wills: vec![PendingWill {
                epoch: SessionEpoch(6),
                will: will(),
                due_at: AT,
                sent: false,
            }],
            attributes: Attributes {
                device_type: Some("cam".into()),
                site: None,
                region: None,
                groups: [].into(),
                tags: [("k".to_owned(), "v".to_owned())].into(),
                ..Attributes::default()
            },
            revision: 2,
            created_at: AT,
            last_seen: Some(AT),
            last_error: Some(LastError {
                at: AT,
                message: "e".into(),
            }),
            config_version: 4,
            customers: None,
            edit_times: None,
            unproven: false,
            unversioned_revisions: 0,
            relay_state: None,
            extensions: Extensions::NONE,
        }
    }

    fn shadow() -> StoredShadow {
        let section = |state: &str| StoredSection {
            state: state.into(),
            timestamps: vec![1, 300],
        };
        StoredShadow {
            version: 12,
            updated_at: AT,
            document: Some(StoredDocument {
                desired: Some(section(r#"{"a":1,"b":"x"}"#)),
                reported: None,
            }),
        }
    }

    /// The sample record as format 1 represents it.
    fn device_1() -> DeviceRecord {
        let mut device = device();
        if let Some(session) = &mut device.session {
            session.gateway = NodeId(0);
            session.gateway_boot = 0;
        }
        device
    }

    fn unhex(text: &str) -> Vec<u8> {
        hex::decode(text).expect("hex")
    }

    #[test]
    fn golden_sample_of_a_device_in_format_2() {
        let bytes = encode_device(&device()).expect("small");
        assert_eq!(hex::encode(&bytes), DEVICE_SAMPLE_2);
        assert_eq!(decode_device(&bytes), Ok(device()));
        assert_eq!(decode_device(&[5]), Err(CodecError::Format(5)));
    }

    #[test]
    fn a_group_is_stored_as_a_reserved_tag() {
        let mut device = device();
        device.attributes.groups = [Name::parse("a").expect("a name")].into();
        let bytes = encode_device(&device).expect("small");
        let tags = (
            "0363616d000001016b0176",
            "0363616d000002080167726f75702f6100016b0176",
        );
        assert_eq!(hex::encode(&bytes), DEVICE_SAMPLE_2.replace(tags.0, tags.1));
        assert_eq!(decode_device(&bytes), Ok(device));
    }

    #[test]
    fn unauthenticated_device_uses_format_3() {
        let unproven = DeviceRecord {
            unproven: true,
            ..device()
        };
        let bytes = encode_device(&unproven).expect("small");
        assert_eq!(hex::encode(&bytes), format!("03{}", &DEVICE_SAMPLE_2[2..]));
        assert_eq!(decode_device(&bytes), Ok(unproven));
    }

    /// The encoding of a short string, in hex.
    fn text(text: &str) -> String {
        format!("{:02x}{}", text.len(), hex::encode(text))
    }

    fn assert_encoding(device: &DeviceRecord, sample: &str) {
        let bytes = encode_device(device).expect("small");
        assert_eq!(hex::encode(&bytes), sample);
        assert_eq!(decode_device(&bytes).as_ref(), Ok(device));
        for length in 0..bytes.len() {
            assert!(decode_device(&bytes[..length]).is_err(), "length {length}");
        }
    }

    #[test]
    fn every_claim_is_stored_behind_the_listener_name() {
        let camera = DeviceId::parse("cam").expect("valid");
        let successor = IdClaim::Successor {
            device: camera.clone(),
            predecessor: "ab".into(),
        };
        let token = IdClaim::Token {
            user: 3,
            token: 40,
            user_name: "ann".into(),
        };
        for (claim, stored) in [
            (IdClaim::Listener, "tls"),
            (IdClaim::Device(camera), "tls|cam"),
            (successor, "tls|cam|ab"),
            (IdClaim::Assigned, "tls|$assigned"),
            (IdClaim::Policy, "tls|$policy"),
            (IdClaim::Replacement, "tls|$policy|$replacement"),
            (IdClaim::Authorizer, "tls|$authorizer"),
            (IdClaim::User(3), "tls|$user3"),
            (token, "tls|$user3|$token40|ann"),
            (IdClaim::StaticUser, "tls|$static"),
        ] {
            let mut device = device();
            device.session.as_mut().expect("a session").claim = claim;
            let stored = text(&stored.replace('|', "\u{1f}"));
            assert_encoding(&device, &DEVICE_SAMPLE_2.replace(&text("tls"), &stored));
        }
    }

    #[test]
    fn relay_state_and_unversioned_revisions_are_stored_among_the_hidden_tags() {
        let state = r#"{"relay":null,"announced":"Online","timeout":null}"#;
        let tags = [
            ("\u{1}count/unversioned", "1"),
            ("\u{1}group/a", ""),
            ("\u{1}via/relay", state),
            ("k", "v"),
        ];
        let tags = tags.map(|(name, value)| text(name) + &text(value)).concat();
        let attributes = format!("010363616d000004{tags}00");
        let sample = DEVICE_SAMPLE_2.replace("010363616d000001016b017600", &attributes);

        let mut device = device();
        device.attributes.groups = [Name::parse("a").expect("a name")].into();
        device.unversioned_revisions = 1;
        device.relay_state = decode_device(&unhex(&sample)).expect("valid").relay_state;
        assert!(device.relay_state.is_some());
        assert_encoding(&device, &sample);

        // A change record of release 0.4 has these tags in its copy of the attributes.
        assert_eq!(
            codec::decode_body(&unhex(&attributes)),
            Ok(device.attributes)
        );
    }

    #[test]
    fn unknown_fields_of_a_device_and_its_session_survive_a_rewrite() {
        let field = |tag| Extensions::NONE.with(tag, &"x").expect("small");
        let mut device = device();
        device.extensions = field(8);
        device.session.as_mut().expect("a session").extensions = field(9);
        let sample = DEVICE_SAMPLE_2
            .replace("003c01010174", "003c0102010174")
            .replace("01091e0170", "010901090201781e0170")
            .replace("01fbe803016504", "0201fbe8030165010802017804");
        assert_encoding(&device, &sample);

        let client = ClientId::parse("c").expect("valid");
        let edit = Input::SetAttributes {
            patch: r#"{"region":"eu"}"#.into(),
            if_match: None,
        };
        let mirror = Mirror::Record(Attributes::default(), true);
        for input in [edit, Input::Mirror(Box::new(mirror))] {
            let stored = decode_device(&unhex(&sample)).expect("valid");
            let change = handle(&client, Some(&stored), input, AT, &Rules::default());
            let RecordChange::Put(next) = change.record else {
                panic!("no change")
            };

            let bytes = encode_device(&next).expect("small");
            let next = decode_device(&bytes).expect("valid");
            assert_eq!((next.revision, next.extensions), (3, field(8)));
            assert_eq!(next.session, device.session);
        }
    }

    fn large_device() -> DeviceRecord {
        let mut device = device();
        device.attributes.tags = [("k".to_owned(), "v".repeat(200))].into();
        device
    }

    fn rows(ledger: &MemoryLedger) -> DeviceRows<'_> {
        DeviceRows {
            ledger,
            shard: ShardId(0),
            key: b"d",
        }
    }

    fn commit(ledger: &MemoryLedger, writes: &[Write]) {
        drop(ledger.propose(ShardId(0), Term(1), writes.to_vec()));
    }

    fn plan(ledger: &MemoryLedger, record: &DeviceRecord, is_upgraded: bool) -> Vec<Write> {
        let before = rows(ledger).read().expect("readable");
        let mut writes = Vec::new();
        let result = rows(ledger).put(before.as_ref(), record, is_upgraded, &mut writes);
        result.expect("small");
        writes
    }

    /// Also checks that the record is read back.
    fn store(ledger: &MemoryLedger, record: &DeviceRecord, is_upgraded: bool) -> Vec<Write> {
        let writes = plan(ledger, record, is_upgraded);
        commit(ledger, &writes);
        assert_eq!(
            rows(ledger).read().expect("readable").as_ref(),
            Some(record)
        );
        writes
    }

    #[test]
    fn golden_samples_of_a_registration_and_its_connection() {
        let ledger = MemoryLedger::new(1);
        let large = DEVICE_SAMPLE_2.replace("016b0176", &(text("k") + &text(&"v".repeat(200))));
        let registration = unhex(&format!("0400{}", &large[2..]));
        assert_eq!(
            store(&ledger, &large_device(), true),
            [Write::put(Table::Device, "d", registration)]
        );

        let unproven = DeviceRecord {
            unproven: true,
            ..large_device()
        };
        let bare = DEVICE_SAMPLE_2.replace("010363616d000001016b017600", "0000000000");
        let connection = unhex(&format!("01fd73257a3eddf2ddd901{}", &bare[2..]));
        assert_eq!(
            store(&ledger, &unproven, true),
            [Write::put(Table::Connection, "d", connection)]
        );
    }

    #[test]
    fn large_attributes_are_stored_apart_only_after_the_upgrade() {
        let ledger = MemoryLedger::new(1);
        let mut device = large_device();
        let mut tables_of_next_change = |is_upgraded| {
            device.epoch.0 += 1;
            device.extensions = Extensions::NONE.with(8, &device.epoch).expect("small");
            let writes = store(&ledger, &device, is_upgraded);
            let row = ledger
                .get(ShardId(0), Table::Device, b"d")
                .expect("readable");
            let tables: Vec<_> = writes.iter().map(|write| write.table).collect();
            (tables, row.expect("stored")[0])
        };

        assert_eq!(tables_of_next_change(false), (vec![Table::Device], 2));
        assert_eq!(tables_of_next_change(false), (vec![Table::Device], 2));
        assert_eq!(tables_of_next_change(true), (vec![Table::Device], 4));
        assert_eq!(tables_of_next_change(true), (vec![Table::Connection], 4));

        let mut writes = Vec::new();
        rows(&ledger).delete(&mut writes).expect("readable");
        let tables = [Table::Device, Table::Connection];
        assert_eq!(writes, tables.map(|table| Write::delete(table, "d")));
    }

    #[test]
    fn a_read_during_an_edit_returns_the_edited_record() {
        let ledger = MemoryLedger::new(1);
        let mut device = large_device();
        store(&ledger, &device, true);
        device.epoch.0 += 1;
        store(&ledger, &device, true);
        let scanned = ledger.get(ShardId(0), Table::Device, b"d");
        let scanned = scanned.expect("readable").expect("stored");

        device.revision += 1;
        device.attributes.region = Some("eu".into());
        for write in plan(&ledger, &device, true) {
            commit(&ledger, &[write]);
            assert_eq!(rows(&ledger).read().unwrap().as_ref(), Some(&device));
        }
        assert_eq!(rows(&ledger).complete(&scanned).unwrap(), Some(device));
    }

    #[test]
    fn golden_sample_of_a_device_in_format_1_has_no_gateway() {
        assert_eq!(decode_device(&unhex(DEVICE_SAMPLE_1)), Ok(device_1()));
    }

    #[test]
    fn golden_sample_of_a_shadow_in_format_1() {
        let bytes = encode_shadow(&shadow()).expect("small");
        assert_eq!(hex::encode(&bytes), SHADOW_SAMPLE);
        assert_eq!(decode_shadow(&bytes), Ok(shadow()));
        assert_eq!(decode_shadow(&[2]), Err(CodecError::Format(2)));
    }

    #[test]
    fn a_truncated_record_never_decodes() {
        for bytes in [encode_device(&device()), encode_shadow(&shadow())] {
            let bytes = bytes.expect("small");
            for length in 0..bytes.len() {
                assert!(decode_device(&bytes[..length]).is_err(), "length {length}");
                assert!(decode_shadow(&bytes[..length]).is_err(), "length {length}");
            }
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(mut bytes: Vec<u8>, format in 1_u8..=4) {
            bytes.insert(0, format);
            drop(decode_device(&bytes));
            drop(decode_shadow(&bytes));
            drop(ConnectionRow::decode(&bytes));
        }
    }
}
