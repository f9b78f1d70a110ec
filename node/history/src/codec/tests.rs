use std::sync::Arc;

use proptest::prelude::*;
use umbel_core::{device::Presence, time::Timestamp};

use super::{
    batch::{self, Batch, Record},
    chunk,
    column::{Number, put_integers, put_numbers, read_integers, read_values},
    hourly::{self, Day},
    row::{Dictionary, Row},
    varint::Reader,
};
use crate::{
    event::{Event, Kind, PresenceSnapshot},
    key::Key,
    summary::Summary,
};

fn packed(values: &[f64]) -> Vec<u8> {
    let mut body = Vec::new();
    for value in values {
        Number::from_f64(*value).put(&mut body);
    }
    body
}

fn bits(values: &[f64]) -> Vec<u64> {
    values.iter().map(|value| value.to_bits()).collect()
}

/// Decimals of every length and size, and floats of every kind.
fn value() -> impl Strategy<Value = f64> {
    let decimal = (any::<i64>(), 0..63_u32, 0..8_u32).prop_map(|(integer, shift, digits)| {
        format!("{}e-{digits}", integer >> shift).parse().unwrap()
    });
    let edges = [
        0.0,
        -0.0,
        f64::MAX,
        f64::MIN,
        5e-324,
        9_007_199_254_740_992.0,
    ];
    prop_oneof![
        8 => decimal,
        1 => any::<f64>(),
        1 => proptest::sample::select(edges.to_vec()),
    ]
}

proptest! {
    #[test]
    fn values_round_trip_bit_for_bit(values in prop::collection::vec(value(), 0..6)) {
        let body = packed(&values);
        let mut reader = Reader(&body);
        let numbers: Vec<_> = values.iter().map(|_| Number::read(&mut reader).unwrap()).collect();
        let mut column = Vec::new();
        put_numbers(&mut column, numbers.iter().copied());
        let read = read_values(&mut Reader(&column), values.len()).unwrap();
        prop_assert_eq!(bits(&read), bits(&values));
    }

    #[test]
    fn integers_round_trip(integers in prop::collection::vec(any::<i64>(), 0..40), shift in 0..64_u32) {
        let integers: Vec<_> = integers.into_iter().map(|integer| integer >> shift).collect();
        let mut column = Vec::new();
        put_integers(&mut column, &integers);
        let mut reader = Reader(&column);
        prop_assert_eq!(read_integers(&mut reader, integers.len(), |integer| integer), Some(integers));
        prop_assert!(reader.is_empty());
    }

    #[test]
    fn decoders_do_not_panic_on_arbitrary_bytes(bytes in prop::collection::vec(prop_oneof![0..4_u8, any::<u8>()], 0..64)) {
        let mut names = Dictionary::default();
        names.add("t");
        chunk::read(&bytes, &names, |_| true, |_| {});
        chunk::read_records(&bytes, &["t\n".into()], |_| true, |_| {});
        hourly::read(&bytes, &names, |_| true, |_, _| {});
        batch::read(&bytes, |_| (), |_, (), _| {});
        drop(Event::decode(&bytes));
        prop_assert_eq!(Row::decode(&bytes).filter(|_| bytes.len() < 6), None);
    }
}

#[test]
fn a_batch_and_a_chunk_keep_their_format() {
    let mut batch = Batch::default();
    batch.push("a", (1000, 1000), "t\nh\n", &packed(&[21.5, 40.0]));
    batch.push("a", (2000, 2040), "v\n", &packed(&[0.1 + 0.2]));
    batch.push("a", (3000, 3000), "t\nh\n", &packed(&[21.75, 41.0]));
    assert_eq!(
        hex::encode(batch.bytes()),
        "016100d00f0004f11a800504740a680a016101a010500907343333333333d33f02760a016100800f0005f28f029005"
    );

    let (mut layouts, mut records, mut previous) = (Vec::<Arc<str>>::new(), Vec::new(), 0);
    let read = batch::read(
        batch.bytes(),
        |layout| layouts.push(layout.into()),
        |_, (), record| {
            record.put(&mut records, previous);
            previous = record.received;
        },
    );
    assert_eq!(read, Some(()));
    let mut names = Dictionary::default();
    let mut records: Vec<_> = Record::decode_all(&records).collect();
    let body = chunk::encode(&mut records, &layouts, &mut names);
    let row = Row {
        device: "a",
        source: 7,
        body: &body,
    };
    assert_eq!(
        hex::encode(row.encode()),
        "0161070202d00fa01f00000000010502cc2132000204005002000101a01f50030a07e8cc99b3e6cc99d37f70282556"
    );
    assert_eq!(Row::decode(&row.encode()), Some(row));

    let mut samples = Vec::new();
    chunk::read(
        &body,
        &names,
        |metric| metric != "h",
        |column| {
            samples.extend(column.samples());
        },
    );
    let sent = [
        (1000, 1000, 21.5),
        (3000, 3000, 21.75),
        (2000, 2040, 0.1 + 0.2),
    ];
    assert_eq!(samples, sent);
}

#[test]
fn hourly_rows_events_and_keys_keep_their_format() {
    let mut day = Day::default();
    day.first_received[8] = Some(5000);
    let summary = Summary {
        count: 3,
        min: 20.0,
        max: 26.5,
        sum: 69.5,
    };
    day.metrics.entry("t".to_owned()).or_default()[8] = summary;
    assert_eq!(
        hex::encode(day.encode(&mut Dictionary::default())),
        "8002904e010b800206002801920401ee0a"
    );

    let presence = Event::Presence {
        before: None,
        after: Some(PresenceSnapshot {
            state: Presence::Offline,
            reason: "X".to_owned(),
            since: Timestamp::from_millis(9),
        }),
    };
    let note = Event::Note {
        kind: Kind::Event,
        summary: "s".to_owned(),
        details: "{}".to_owned(),
    };
    for (event, stored) in [(presence, "000004015809"), (note, "01050173027b7d")] {
        let mut bytes = Vec::new();
        event.encode(&mut bytes);
        assert_eq!(hex::encode(&bytes), stored);
        assert_eq!(Event::decode(&bytes), Some(event));
    }

    let key = Key::for_device("camera-1");
    let ids = (key.slot(), key.chunk_id(47), key.hourly_id(30, 20_000, 1));
    assert_eq!(
        format!("{ids:?}"),
        "(21, 6874488262719700992, 8849060130861582337)"
    );
}

#[test]
fn an_average_is_finite_and_between_its_samples() {
    let average = |values: &[f64]| {
        let mut all = Summary::default();
        for value in values {
            all.merge(Summary::from_sample(*value));
        }
        all.average().to_string()
    };
    assert_eq!(average(&[0.1, 0.2]), "0.15");
    assert_eq!(average(&[0.1 + 0.2; 7]), "0.30000000000000004");
    assert_eq!(average(&[f64::MAX, f64::MAX]), f64::MAX.to_string());
}
