use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use futures_util::StreamExt;
use tokio::time::timeout;
use umbel_http::Limits;

use crate::{
    node::{FEED_CAPACITY, NOW},
    support::{Api, call_streaming},
};

const RESUMABLE: &str = "/api/v1/events?resume=true";

struct SseReader {
    body: BodyDataStream,
    text: String,
}

impl SseReader {
    async fn open(api: &Api, uri: &str, headers: &[(&str, &str)]) -> Self {
        let response = call_streaming(&api.router, "GET", uri, headers, Body::empty()).await;
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        let mut reader = Self {
            body: response.into_body().into_data_stream(),
            text: String::new(),
        };
        assert_eq!(reader.frame().await, "retry: 3000\n: umbel");
        reader
    }

    /// Returns the next event or comment, without the trailing blank line.
    async fn frame(&mut self) -> String {
        loop {
            if let Some(end) = self.text.find("\n\n") {
                let rest = self.text.split_off(end + 2);
                let frame = std::mem::replace(&mut self.text, rest);
                return frame.trim_end().to_owned();
            }
            let next = timeout(Duration::from_secs(10), self.body.next()).await;
            let chunk = next
                .expect("an event in time")
                .expect("the stream is open")
                .expect("a chunk");
            self.text
                .push_str(std::str::from_utf8(&chunk).expect("UTF-8"));
        }
    }

    /// Skips the frames that only have an ID.
    async fn event(&mut self) -> String {
        loop {
            let frame = self.frame().await;
            if frame.contains("data: ") {
                return frame;
            }
        }
    }

    async fn assert_ends(mut self) {
        let next = timeout(Duration::from_secs(10), self.body.next()).await;
        assert!(next.expect("the stream ends in time").is_none());
    }
}

/// The ID of the event with this index. IDs start at the boot time in microseconds.
fn id(index: u64) -> String {
    (NOW.millis() * 1000 + index).to_string()
}

fn id_of(frame: &str) -> &str {
    frame
        .lines()
        .find_map(|line| line.strip_prefix("id: "))
        .unwrap_or_default()
}

#[tokio::test]
async fn changes_arrive_as_named_events_with_ids() {
    let api = Api::new().await;
    let mut reader = SseReader::open(&api, "/api/v1/events", &[]).await;
    api.node.connect("a").await;
    api.node.update_shadow("b").await;
    let presence = reader.frame().await;
    assert!(presence.contains("event: presence"), "{presence}");
    assert_eq!(id_of(&presence), id(0));
    let data = format!(
        r#"data: {{"sequence":{},"at":"2026-11-20T17:14:33.042Z","client":"a","kind":"presence","state":"online""#,
        id(0)
    );
    assert!(presence.contains(&data), "{presence}");
    let shadow = reader.frame().await;
    assert!(
        shadow.contains("event: shadow") && shadow.contains(r#""version":1"#),
        "{shadow}"
    );
}

#[tokio::test]
async fn a_reader_resumes_after_the_last_event_it_saw() {
    let api = Api::new().await;
    for client in ["a", "b", "c"] {
        api.node.update_shadow(client).await;
    }
    let mut reader = SseReader::open(&api, "/api/v1/events", &[("last-event-id", &id(0))]).await;
    assert_eq!(id_of(&reader.frame().await), id(1));
    assert_eq!(id_of(&reader.frame().await), id(2));
}

#[tokio::test]
async fn resume_from_an_evicted_id_reports_lag_and_continues() {
    let api = Api::new().await;
    for _ in 0..FEED_CAPACITY + 5 {
        api.node.update_shadow("a").await;
    }
    let mut reader = SseReader::open(&api, "/api/v1/events", &[("last-event-id", &id(0))]).await;
    let lagged = reader.frame().await;
    assert!(
        lagged.contains("event: lagged")
            && lagged.contains(&format!(r#"data: {{"next":{}}}"#, id(5))),
        "{lagged}"
    );
    // Resuming from this ID yields the next event, not another `lagged`.
    assert_eq!(id_of(&lagged), id(4));
    assert_eq!(id_of(&reader.frame().await), id(5));
    let mut foreign = SseReader::open(&api, "/api/v1/events", &[("last-event-id", "x7")]).await;
    assert!(foreign.frame().await.contains("event: lagged"));
}

#[tokio::test]
async fn slow_reader_loses_events_without_blocking() {
    let api = Api::new().await;
    let mut reader = SseReader::open(&api, "/api/v1/events", &[]).await;
    for _ in 0..FEED_CAPACITY * 4 {
        api.node.update_shadow("a").await;
    }
    let lagged = reader.frame().await;
    assert!(lagged.contains("event: lagged"));
    let mut last: u64 = id_of(&lagged).parse().unwrap();
    for _ in 0..FEED_CAPACITY {
        let frame = reader.frame().await;
        assert!(frame.contains("event: shadow"), "{frame}");
        assert!(frame.contains(&format!(r#""sequence":{},"#, last + 1)));
        last = id_of(&frame).parse().unwrap();
    }
}

#[tokio::test]
async fn the_id_of_a_resumable_stream_passes_filtered_events() {
    let api = Api::new().await;
    let mut reader = SseReader::open(&api, &format!("{RESUMABLE}&client=b"), &[]).await;
    api.node.update_shadow("a").await;
    let frame = reader.frame().await;
    assert!(frame.starts_with(&format!("id: {}.", id(0))), "{frame}");
    assert!(!frame.contains("data: "), "{frame}");
}

#[tokio::test]
async fn a_slow_reader_blocks_no_write_and_gets_each_change_once_from_the_log() {
    let api = Api::new().await;
    let mut reader = SseReader::open(&api, RESUMABLE, &[]).await;
    for _ in 0..FEED_CAPACITY * 4 {
        api.node.update_shadow("a").await;
    }
    assert!(reader.event().await.contains(r#""replayed":true"#));
    for version in 1..=FEED_CAPACITY * 4 {
        assert!(
            reader
                .event()
                .await
                .contains(&format!(r#""version":{version},"#))
        );
    }
    api.node.update_shadow("b").await;
    assert!(reader.event().await.contains(r#""client":"b""#));
}

#[tokio::test]
async fn the_id_of_another_cluster_reports_a_gap_without_a_replay() {
    let api = Api::new().await;
    let mut reader = SseReader::open(&api, RESUMABLE, &[]).await;
    api.node.update_shadow("a").await;
    let frame = reader.event().await;

    let other = Api::new().await;
    let headers = [("last-event-id", id_of(&frame))];
    let mut reader = SseReader::open(&other, RESUMABLE, &headers).await;
    while !reader.event().await.contains(r#""replayed":false"#) {}
    other.node.update_shadow("b").await;
    assert!(reader.event().await.contains(r#""client":"b""#));
}

#[tokio::test]
async fn events_are_filtered_by_kind_and_client() {
    let api = Api::new().await;
    let mut reader = SseReader::open(&api, "/api/v1/events?kind=presence&client=b", &[]).await;
    api.node.connect("a").await;
    api.node.update_shadow("b").await;
    api.node.connect("b").await;
    assert_eq!(id_of(&reader.frame().await), id(2));
    api.get("/api/v1/events?kind=weather")
        .await
        .assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn idle_stream_sends_heartbeats() {
    let limits = Limits {
        keep_alive_interval: Duration::from_millis(10),
        ..Limits::default()
    };
    let api = Api::with(&limits).await;
    let mut reader = SseReader::open(&api, "/api/v1/events", &[]).await;
    assert_eq!(reader.frame().await, ": heartbeat");
}

#[tokio::test]
async fn streams_are_limited_and_release_their_permit() {
    let limits = Limits {
        streams_max: 1,
        quotas: umbel_http::limits::Quotas {
            reserved_streams: 0,
            ..Default::default()
        },
        ..Limits::default()
    };
    let api = Api::with(&limits).await;
    let reader = SseReader::open(&api, "/api/v1/events", &[]).await;
    let refused = api.get("/api/v1/events").await;
    refused.assert_problem(503, "overloaded");
    assert_eq!(refused.header("retry-after"), "1");
    drop(reader);
    SseReader::open(&api, "/api/v1/events", &[]).await;
}

#[tokio::test]
async fn streams_end_when_the_server_stops() {
    let api = Api::new().await;
    let reader = SseReader::open(&api, "/api/v1/events", &[]).await;
    api.stop.send_replace(true);
    reader.assert_ends().await;
}
