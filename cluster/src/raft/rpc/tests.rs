//! Golden tests that keep Raft RPCs compatible between releases.

use super::*;
use crate::wire::golden::assert_golden;

const VOTE: WireVote = WireVote {
    term: 4,
    node: 2,
    committed: true,
};
const PLACE: WireLogId = WireLogId {
    term: 3,
    node: 1,
    index: 300,
};

#[test]
fn request_wire_format_is_stable() {
    let append = Append {
        vote: VOTE,
        prev: Some(PLACE),
        commit: None,
        entries: vec![Bytes::from_static(b"ab")],
    };
    for (request, golden) in [
        (
            RaftRequest::Append(append),
            "00040201010301fb2c010001026162",
        ),
        (
            RaftRequest::Vote {
                vote: VOTE,
                last: None,
            },
            "0104020100",
        ),
        (
            RaftRequest::WouldVote { last: Some(PLACE) },
            "02010301fb2c01",
        ),
        (RaftRequest::Release { vote: VOTE }, "03040201"),
        (RaftRequest::TakeOver { vote: VOTE }, "04040201"),
        (RaftRequest::CheckLease, "05"),
        (RaftRequest::Ready, "06"),
        (
            RaftRequest::Met {
                recorded_boot: Some(7),
                target_boot: 8,
            },
            "07010708",
        ),
        (RaftRequest::HasDiskSpace, "08"),
        (
            RaftRequest::HeartbeatRound(RoundRequest {
                hash: 7,
                list: Some(vec![(6, Append::heartbeat(VOTE.into(), None, None))]),
            }),
            "0907010106040201000000",
        ),
    ] {
        assert_golden(&request, golden);
    }
}

#[test]
fn response_wire_format_is_stable() {
    for (response, golden) in [
        (RaftResponse::Append(AppendResult::All), "0000"),
        (
            RaftResponse::Append(AppendResult::UpTo(Some(PLACE))),
            "0001010301fb2c01",
        ),
        (RaftResponse::Append(AppendResult::Conflict), "0002"),
        (
            RaftResponse::Append(AppendResult::HigherVote(VOTE)),
            "0003040201",
        ),
        (
            RaftResponse::Vote {
                vote: VOTE,
                granted: true,
                last: Some(PLACE),
            },
            "0104020101010301fb2c01",
        ),
        (
            RaftResponse::WouldVote {
                is_granted: true,
                after_millis: 300,
            },
            "0201fb2c01",
        ),
        (RaftResponse::Done(true), "0301"),
        (RaftResponse::NoGroup, "04"),
        (RaftResponse::NotUnderstood, "05"),
        (RaftResponse::HeartbeatRound { rejected: vec![6] }, "060106"),
    ] {
        assert_golden(&response, golden);
    }
}

#[test]
fn frame_wire_format_is_stable() {
    let envelope = |is_response| Envelope {
        id: 9,
        group: 3,
        is_response,
        body: Bytes::from_static(b"ab"),
    };
    let frame = encode_frame(&[envelope(false), envelope(true)]);
    assert_eq!(hex::encode(&frame), "0102090300026162090301026162");
    assert_eq!(decode_frame(&frame).expect("read").len(), 2);
}
