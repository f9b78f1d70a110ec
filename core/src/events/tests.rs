use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

const NOW: Timestamp = Timestamp::from_millis(1_796_457_600_000);

fn part() -> Part {
    Part::new(EventId::parse("e-1").expect("an id"))
}

fn data(members: &Value) -> Data {
    Data::of(members.as_object().expect("an object")).expect("small data")
}

fn with_file(name: &str, nonce: u64) -> Part {
    let file = MediaFile {
        id: FileId { at: NOW, nonce },
        place: Place::Bucket,
    };
    let attachment = Attachment {
        file,
        offset: 0,
        size: 1,
        content_type: "image/jpeg".to_owned(),
    };
    Part {
        attachments: [(name.to_owned(), attachment)].into(),
        ..part()
    }
}

fn take(before: Option<&Event>, part: Part) -> Result<Option<Event>, Invalid> {
    let device = DeviceId::parse("cam").expect("an id");
    let number = next_number(before.map_or(0, |event| event.revision), NOW);
    merge(before, part, &device, (number, NOW))
}

fn all(parts: Vec<Part>) -> Event {
    let next = |before: Option<Event>, part| take(before.as_ref(), part).expect("taken").or(before);
    parts.into_iter().fold(None, next).expect("an event")
}

fn story() -> Vec<Part> {
    let start = Part {
        kind: Some("MOTION".to_owned()),
        at: Some(Timestamp::from_millis(5)),
        confidence: Confidence::new(0.9),
        data: data(&json!({ "region": "door", "length": null })),
        ..part()
    };
    let stop = Part {
        ended_at: Some(Timestamp::from_millis(9)),
        data: data(&json!({ "length": 4 })),
        ..part()
    };
    vec![start, stop, with_file("thumbnail", 1), with_file("1.ts", 2)]
}

proptest! {
    #[test]
    fn parts_in_any_order_and_twice_make_the_same_event(
        parts in Just([story(), story()].concat()).prop_shuffle(),
    ) {
        let (mut shuffled, mut told) = (all(parts).known, all(story()).known);
        prop_assert_eq!(shuffled.data.members(), told.data.members());
        (shuffled.data, told.data) = Default::default();
        prop_assert_eq!(shuffled, told);
    }

    #[test]
    fn keys_of_positions_have_the_latest_first(one: (u64, u64), other: (u64, u64)) {
        let position = |(time, number)| {
            let mut event = all(story());
            (event.known.at, event.number) = (Some(Timestamp::from_millis(time)), number);
            Position::of(&event)
        };
        let (one, other) = (position(one), position(other));
        prop_assert_eq!(one.cmp(&other), other.key().cmp(&one.key()));
        prop_assert_eq!(Position::from_key(&one.key()), Some(one));
        prop_assert_eq!(one.to_string().parse(), Ok(one));
    }
}

#[test]
fn a_later_part_overwrites_nothing() {
    let event = all(story());
    let other = Part {
        kind: Some("SOUND".to_owned()),
        at: Some(NOW),
        data: data(&json!({ "region": "yard" })),
        ..with_file("thumbnail", 7)
    };
    assert_eq!(take(Some(&event), other), Ok(None));
    assert_eq!(take(Some(&event), part()), Ok(None));
}

#[test]
fn parts_together_stay_within_the_bounds_of_one() {
    let half = |name: &str| Part {
        data: data(&json!({ name: "x".repeat(DATA_BYTES_MAX / 2) })),
        ..part()
    };
    let event = all(vec![half("a")]);
    assert_eq!(take(Some(&event), half("b")), Err(Invalid::Data));
    let many = (0..ATTACHMENTS_MAX).map(|number| with_file(&number.to_string(), 1));
    let event = all(many.collect());
    let more = take(Some(&event), with_file("more", 2));
    assert_eq!(more, Err(Invalid::Attachments));
    let odd = take(None, with_file("a\0b", 1));
    assert_eq!(odd, Err(Invalid::AttachmentName));
}

#[test]
fn others_are_told_once_when_the_kind_is_known() {
    let upload = all(vec![with_file("thumbnail", 1)]);
    let whole = all(story());
    assert_eq!(upload.newly_named(None), None);
    assert_eq!(whole.newly_named(Some(&upload)), Some("MOTION"));
    assert_eq!(whole.newly_named(Some(&whole)), None);
}
