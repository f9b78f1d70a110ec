use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::extensions::tests::{decode, encode, round_trip};

const NOW: Timestamp = Timestamp::from_millis(1_796_457_600_000);

fn part() -> EventPart {
    EventPart::new(EventId::parse("e-1").expect("an id"))
}

fn data(members: &Value) -> Data {
    Data::from_fields(members.as_object().expect("an object")).expect("small data")
}

fn with_file(name: &str, nonce: u64) -> EventPart {
    let file = MediaFile {
        id: FileId { at: NOW, nonce },
        location: MediaLocation::Bucket,
    };
    let attachment = Attachment {
        file,
        offset: 0,
        size: 1,
        content_type: "image/jpeg".to_owned(),
    };
    EventPart {
        attachments: [(name.to_owned(), attachment)].into(),
        ..part()
    }
}

fn ingest(before: Option<&Event>, part: EventPart) -> Result<Option<Event>, EventError> {
    let device = DeviceId::parse("cam").expect("an id");
    let number = next_number(before.map_or(0, |event| event.revision), NOW);
    merge(before, part, &device, number, NOW)
}

fn merge_all(parts: Vec<EventPart>) -> Event {
    let next =
        |before: Option<Event>, part| ingest(before.as_ref(), part).expect("taken").or(before);
    parts.into_iter().fold(None, next).expect("an event")
}

#[test]
fn an_event_that_a_site_received_before_a_time_is_not_since_that_time() {
    let event = merge_all(vec![EventPart {
        at: Some(Timestamp::from_millis(9)),
        site_received_at: Some(Timestamp::from_millis(5)),
        ..part()
    }]);
    assert!(event.is_since(Timestamp::from_millis(5)));
    assert!(!event.is_since(Timestamp::from_millis(6)));

    assert_eq!(round_trip(&event), event);
    assert_eq!(
        hex::encode(encode(&event.merged)),
        "03652d3100010902000101010500000000"
    );
}

#[test]
fn a_decoded_confidence_equals_itself_even_if_it_is_not_a_number() {
    let confidence: Confidence = decode(&encode(&f64::NAN)).expect("any number");
    assert_eq!(round_trip(&confidence), confidence);
}

fn sample_parts() -> Vec<EventPart> {
    let start = EventPart {
        kind: Some("MOTION".to_owned()),
        at: Some(Timestamp::from_millis(5)),
        confidence: Confidence::new(0.9),
        data: data(&json!({ "region": "door", "length": null })),
        ..part()
    };
    let stop = EventPart {
        ended_at: Some(Timestamp::from_millis(9)),
        data: data(&json!({ "length": 4 })),
        ..part()
    };
    vec![start, stop, with_file("thumbnail", 1), with_file("1.ts", 2)]
}

proptest! {
    #[test]
    fn parts_in_any_order_and_twice_make_the_same_event(
        parts in Just([sample_parts(), sample_parts()].concat()).prop_shuffle(),
    ) {
        let (mut shuffled, mut ordered) = (merge_all(parts).merged, merge_all(sample_parts()).merged);
        prop_assert_eq!(shuffled.data.fields(), ordered.data.fields());
        (shuffled.data, ordered.data) = Default::default();
        prop_assert_eq!(shuffled, ordered);
    }

    #[test]
    fn keys_of_positions_have_the_latest_first(one: (u64, u64), other: (u64, u64)) {
        let position = |(time, number)| {
            let mut event = merge_all(sample_parts());
            (event.merged.at, event.number) = (Some(Timestamp::from_millis(time)), number);
            Position::from_event(&event)
        };
        let (one, other) = (position(one), position(other));
        prop_assert_eq!(one.cmp(&other), other.key().cmp(&one.key()));
        prop_assert_eq!(Position::from_key(&one.key()), Some(one));
        prop_assert_eq!(one.to_string().parse(), Ok(one));
    }
}

#[test]
fn a_later_part_overwrites_nothing() {
    let event = merge_all(sample_parts());
    let other = EventPart {
        kind: Some("SOUND".to_owned()),
        at: Some(NOW),
        data: data(&json!({ "region": "yard" })),
        ..with_file("thumbnail", 7)
    };
    assert_eq!(ingest(Some(&event), other), Ok(None));
    assert_eq!(ingest(Some(&event), part()), Ok(None));
}

#[test]
fn parts_together_stay_within_the_bounds_of_one() {
    let half = |name: &str| EventPart {
        data: data(&json!({ name: "x".repeat(DATA_BYTES_MAX / 2) })),
        ..part()
    };
    let event = merge_all(vec![half("a")]);
    assert_eq!(ingest(Some(&event), half("b")), Err(EventError::Data));
    let parts = (0..ATTACHMENTS_MAX).map(|number| with_file(&number.to_string(), 1));
    let event = merge_all(parts.collect());
    let too_many = ingest(Some(&event), with_file("more", 2));
    assert_eq!(too_many, Err(EventError::Attachments));
    let invalid_name = ingest(None, with_file("a\0b", 1));
    assert_eq!(invalid_name, Err(EventError::AttachmentName));
}

#[test]
fn an_event_is_announced_once_its_kind_is_known() {
    let upload = merge_all(vec![with_file("thumbnail", 1)]);
    let complete = merge_all(sample_parts());
    assert_eq!(upload.newly_set_kind(None), None);
    assert_eq!(complete.newly_set_kind(Some(&upload)), Some("MOTION"));
    assert_eq!(complete.newly_set_kind(Some(&complete)), None);
}

#[test]
fn a_repeated_attachment_can_replace_the_first_unless_it_shows_another_person() {
    let about = |person, nonce| EventPart {
        person: PersonId::parse(person).ok(),
        ..with_file("image", nonce)
    };
    let event = merge_all(vec![about("a", 1), with_file("clip", 2)]);
    for part in [about("a", 1), about("b", 3), with_file("other", 3)] {
        assert_eq!(Replacement::for_repeated(&event, &part), []);
    }
    let [replacement] = Replacement::for_repeated(&event, &about("a", 3))
        .try_into()
        .expect("one file");
    let files = replacement.apply(event).files();
    let nonces: Vec<_> = files.iter().map(|file| file.id.nonce).collect();
    assert_eq!(nonces, [2, 3]);
}
