//! Keep-alive, write stalls and credential expiry.

use std::time::Duration;

use tokio::{
    io::AsyncWriteExt,
    time::{Instant, sleep},
};
use umbel_core::time::Tick;

use super::{served, served_with};
use crate::{
    close::{Close, CloseCause},
    limits::Limits,
    reason::{ProtocolVersion, ReasonCode},
    testing::{Script, expect, mqtt_handshake, publish, read_remaining},
};

#[tokio::test(start_paused = true)]
async fn silence_ends_a_connection_after_one_and_a_half_keep_alives() {
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 10).await;
    for _ in 0..5 {
        sleep(Duration::from_secs(14)).await;
        fixture
            .client
            .write_all(&[0xC0, 0])
            .await
            .expect("still open");
        expect(&mut fixture.client, &[0xD0, 0]).await;
    }
    let start = Instant::now();
    assert_eq!(
        read_remaining(&mut fixture.client).await,
        [0xE0, 2, 0x8D, 0]
    );
    let silence = start.elapsed();
    assert!(silence >= Duration::from_secs(15), "{silence:?}");
    assert!(silence < Duration::from_millis(15_100), "{silence:?}");
    assert_eq!(
        fixture.admission.close_causes(),
        [CloseCause::KeepAliveTimeout]
    );
}

#[tokio::test(start_paused = true)]
async fn trickled_bytes_do_not_reset_the_keep_alive() {
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V311, 10).await;
    let start = Instant::now();
    for byte in [
        0x32, 0x10, 0, 1, b't', 0, 7, b'x', b'x', b'x', b'x', b'x', b'x', b'x', b'x', b'x',
    ] {
        if fixture.client.write_all(&[byte]).await.is_err() {
            break;
        }
        sleep(Duration::from_secs(2)).await;
    }
    assert_eq!(read_remaining(&mut fixture.client).await, b"");
    assert!(start.elapsed() < Duration::from_secs(20));
    assert_eq!(
        fixture.admission.close_causes(),
        [CloseCause::KeepAliveTimeout]
    );
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_a_large_packet_over_a_slow_link_is_alive() {
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V311, 10).await;
    for part in publish(ProtocolVersion::V311, 7, 40_000).chunks(1_500) {
        fixture.client.write_all(part).await.expect("still open");
        sleep(Duration::from_secs(6)).await;
    }
    expect(&mut fixture.client, b"\x40\x02\0\x07").await;
    assert!(fixture.admission.close_causes().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_active_connection_closes_when_its_credentials_expire() {
    for (version, expected) in [
        (ProtocolVersion::V5, &[0xE0, 2, 0x87, 0][..]),
        (ProtocolVersion::V311, b""),
    ] {
        let mut fixture = served();
        let expires_at = Tick::from_millis(25_000);
        fixture
            .admission
            .change(|script| script.authorized_until = Some(expires_at));
        mqtt_handshake(&mut fixture.client, version, 10).await;

        let start = Instant::now();
        for _ in 0..2 {
            sleep(Duration::from_secs(12)).await;
            fixture.client.write_all(&[0xC0, 0]).await.expect("open");
            expect(&mut fixture.client, &[0xD0, 0]).await;
        }
        assert_eq!(read_remaining(&mut fixture.client).await, expected);
        assert_eq!(start.elapsed().as_secs(), 25);
        assert_eq!(
            fixture.admission.close_causes(),
            [CloseCause::CredentialsExpired]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_servers_keep_alive_wins() {
    for keep_alive in [0, 65_535] {
        let mut fixture = served();
        fixture
            .admission
            .change(|script| script.server_keep_alive = Some(30));
        fixture
            .client
            .write_all(&crate::testing::connect(ProtocolVersion::V311, keep_alive))
            .await
            .expect("open");
        expect(&mut fixture.client, &[0x20, 2, 0, 0]).await;

        let start = Instant::now();
        assert_eq!(read_remaining(&mut fixture.client).await, b"");
        assert_eq!(start.elapsed().as_secs(), 45);
    }
}

#[tokio::test(start_paused = true)]
async fn without_keep_alive_silence_lasts() {
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 0).await;
    sleep(Duration::from_secs(1_000_000)).await;
    fixture
        .client
        .write_all(&[0xC0, 0])
        .await
        .expect("still open");
    expect(&mut fixture.client, &[0xD0, 0]).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_cut_after_the_stall_limit() {
    let mut fixture = served_with(Limits::default(), 1024);
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 10).await;
    let start = Instant::now();
    for _ in 0..100 {
        fixture.admission.deliver(10_000);
    }
    fixture.task.await.expect("no panic");
    let stall_time = start.elapsed();
    assert!((20..=22).contains(&stall_time.as_secs()), "{stall_time:?}");
    assert_eq!(fixture.admission.close_causes(), [CloseCause::WriteStalled]);
    // Only one poll's worth of output was buffered.
    let undelivered = fixture.admission.change(|script| script.deliveries.len());
    assert!(undelivered >= 90, "{undelivered}");
}

#[tokio::test(start_paused = true)]
async fn a_client_of_file_streams_has_time_to_read_the_largest_response() {
    let mut fixture = served_with(Limits::default(), 1024);
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 10).await;
    let start = Instant::now();
    fixture.admission.deliver(10_000);
    fixture.admission.change(|script| {
        script.deliveries[0].topic = "$aws/things/a/streams/s/data/cbor".into();
    });
    fixture.task.await.expect("no panic");
    assert!((320..=322).contains(&start.elapsed().as_secs()));
    assert_eq!(fixture.admission.close_causes(), [CloseCause::WriteStalled]);
}

#[tokio::test(start_paused = true)]
async fn the_session_can_end_a_connection_that_is_stalled() {
    let mut fixture = served_with(Limits::default(), 1024);
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 0).await;
    fixture.admission.deliver(10_000);
    sleep(Duration::from_secs(1)).await;
    let start = Instant::now();
    let close = Close::with_reason(ReasonCode::SessionTakenOver, CloseCause::TakenOver);
    fixture
        .admission
        .change(|script| script.pending_close = Some(close));
    crate::testing::eventually("closed", || !fixture.admission.close_causes().is_empty()).await;
    assert!(
        start.elapsed() < Duration::from_millis(100),
        "the session does not wait"
    );
    fixture.task.await.expect("no panic");
    assert!(
        start.elapsed() < Duration::from_secs(3),
        "nor does the socket for long"
    );
    assert_eq!(fixture.admission.close_causes(), [CloseCause::TakenOver]);
}

#[tokio::test(start_paused = true)]
async fn backpressure_suspends_the_keep_alive_timeout() {
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 10).await;
    fixture.admission.change(|script| script.is_busy = true);
    sleep(Duration::from_secs(1)).await;
    fixture.client.write_all(&[0xC0, 0]).await.expect("open");
    sleep(Duration::from_secs(100)).await;
    assert!(fixture.admission.close_causes().is_empty());
    fixture.admission.change(|script| script.is_busy = false);
    expect(&mut fixture.client, &[0xD0, 0]).await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_closes_when_its_credentials_are_distrusted() {
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 0).await;
    fixture.edge.reauthorize_all().await;
    fixture.client.write_all(&[0xC0, 0]).await.expect("open");
    expect(&mut fixture.client, &[0xD0, 0]).await;
    // An idle connection is woken for the check.
    fixture
        .admission
        .change(|script| script.fails_reauthorization = true);
    fixture.edge.reauthorize_all().await;
    fixture.task.await.expect("no panic");
    let disconnect = read_remaining(&mut fixture.client).await;
    assert_eq!((disconnect[0], disconnect[2]), (0xE0, 0x87));
    assert_eq!(
        fixture.admission.close_causes(),
        [CloseCause::CredentialsExpired]
    );
}

#[tokio::test(start_paused = true)]
async fn a_single_connection_can_be_reauthorized() {
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 0).await;
    let request_reauthorization = |script: &mut Script| script.must_reauthorize = true;
    fixture.admission.change(request_reauthorization);
    fixture.client.write_all(&[0xC0, 0]).await.expect("open");
    expect(&mut fixture.client, &[0xD0, 0]).await;
    fixture
        .admission
        .change(|script| script.fails_reauthorization = true);
    fixture.client.write_all(&[0xC0, 0]).await.expect("open");
    expect(&mut fixture.client, &[0xD0, 0]).await;
    fixture.admission.change(request_reauthorization);
    fixture.task.await.expect("no panic");
    assert_eq!(
        fixture.admission.close_causes(),
        [CloseCause::CredentialsExpired]
    );
}
