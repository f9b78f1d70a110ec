//! What members of a group say to each other keeps its bytes: nodes of two releases replicate together.

use super::*;
use crate::wire::golden::keeps;

const VOTE: VoteSeen = VoteSeen {
    term: 4,
    node: 2,
    committed: true,
};
const PLACE: Place = Place {
    term: 3,
    node: 1,
    index: 300,
};

#[test]
fn questions_of_members_keep_their_bytes() {
    let append = Append {
        vote: VOTE,
        prev: Some(PLACE),
        commit: None,
        entries: vec![Bytes::from_static(b"ab")],
    };
    for (ask, golden) in [
        (Ask::Append(append), "00040201010301fb2c010001026162"),
        (
            Ask::Vote {
                vote: VOTE,
                last: None,
            },
            "0104020100",
        ),
        (Ask::WouldVote { last: Some(PLACE) }, "02010301fb2c01"),
        (Ask::Release { vote: VOTE }, "03040201"),
        (Ask::TakeOver { vote: VOTE }, "04040201"),
        (Ask::Speaks, "05"),
        (Ask::Ready, "06"),
        (
            Ask::Met {
                met: Some(7),
                yours: 8,
            },
            "07010708",
        ),
        (Ask::HasRoom, "08"),
    ] {
        keeps(&ask, golden);
    }
}

#[test]
fn answers_of_members_keep_their_bytes() {
    for (answer, golden) in [
        (Answer::Append(Appended::All), "0000"),
        (
            Answer::Append(Appended::UpTo(Some(PLACE))),
            "0001010301fb2c01",
        ),
        (Answer::Append(Appended::Conflict), "0002"),
        (Answer::Append(Appended::HigherVote(VOTE)), "0003040201"),
        (
            Answer::Vote {
                vote: VOTE,
                granted: true,
                last: Some(PLACE),
            },
            "0104020101010301fb2c01",
        ),
        (
            Answer::WouldVote {
                yes: true,
                after_millis: 300,
            },
            "0201fb2c01",
        ),
        (Answer::Done(true), "0301"),
        (Answer::NoGroup, "04"),
        (Answer::NotUnderstood, "05"),
    ] {
        keeps(&answer, golden);
    }
}

#[test]
fn a_frame_keeps_its_bytes() {
    let envelope = |answer| Envelope {
        id: 9,
        group: 3,
        answer,
        body: Bytes::from_static(b"ab"),
    };
    let frame = encode_frame(&[envelope(false), envelope(true)]);
    assert_eq!(hex::encode(&frame), "0102090300026162090301026162");
    assert_eq!(decode_frame(&frame).expect("read").len(), 2);
}
