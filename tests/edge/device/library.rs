//! The crate, as a Rust application uses it.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use umbel_edge::{Client, Error, Item};
use umbel_tests::TEST_TIMEOUT;

use super::Fleet;

#[test]
fn an_application_uses_shadows_and_survives_its_own_panics() {
    let fleet = Fleet::start();
    fleet.provision("lamp");
    let (sender, deltas) = mpsc::sync_channel(8);
    let client = Client::builder(fleet.path("lamp"))
        .on_delta(Some("light"), move |delta| {
            sender.send(delta.clone()).unwrap();
        })
        .on_command(|_| panic!("a bug of the application"))
        .start()
        .unwrap();
    client.wait_connected(TEST_TIMEOUT).unwrap();

    assert_eq!(client.shadow(Some("light")).unwrap(), None);
    let state = json!({"desired": {"on": true, "level": 3}, "reported": {"level": 3}});
    client.update_shadow(Some("light"), state).unwrap();
    assert_eq!(
        deltas.recv_timeout(TEST_TIMEOUT).unwrap(),
        json!({"on": true})
    );

    let refused = client.update_shadow(None, json!(7));
    assert!(
        matches!(refused, Err(Error::Refused { status: 400, .. })),
        "{refused:?}"
    );
    client.delete_shadow(Some("light")).unwrap();
    assert_eq!(client.shadow(Some("light")).unwrap(), None);
    fleet.fails("umbel ctl command lamp anything --wait", 3, "panicked");

    let before = client.status().unwrap().certificate.unwrap();
    assert_ne!(client.renew().unwrap().fingerprint, before.fingerprint);
    let record = client.request("GET", "/api/v1/devices/lamp", None).unwrap();
    assert_eq!(record.json().unwrap()["state"], "online");

    client.stop();
    assert!(matches!(
        client.shadow(None),
        Err(Error::NotConnected { .. })
    ));
    fleet.wait_for_api("devices/lamp", "/state", "offline");

    // A device that never uses MQTT.
    fleet.provision("quiet");
    let client = Client::builder(fleet.path("quiet"))
        .without_mqtt()
        .start()
        .unwrap();
    client.renew().unwrap();
    let id = client.send(&Item::event(json!({})).unwrap()).unwrap();
    client.flush(TEST_TIMEOUT).unwrap();
    fleet.wait_for_api("devices/quiet/events", "/items/0/id", id);

    client
        .send(&Item::telemetry(json!({"volts": 5})).unwrap())
        .unwrap();
    umbel_tests::eventually("the telemetry waits", || {
        client
            .status()
            .unwrap()
            .delivery_error
            .filter(|error| error.contains("no MQTT"))
    });
    assert_eq!(client.queue().stats().unwrap().items, 1);
}

#[test]
fn a_batch_stays_queued_until_acknowledged_and_retry_after_is_honored() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let accepted = "{\"accepted\": 1}";
    let responses = [
        ("404 X", ""),
        ("429 X\r\nRetry-After: 1", ""),
        ("200 X", "<html>Welcome to our hotel</html>"),
        ("413 X", ""),
        ("200 X", accepted),
        ("413 X", ""),
        ("403 X", ""),
        ("400 X", "<html>No required SSL certificate was sent</html>"),
        ("200 X", accepted),
    ];

    let server = thread::spawn(move || {
        responses.map(|(head, body)| {
            let (stream, _) = listener.accept().unwrap();
            let mut reader = BufReader::new(&stream);
            let lines = reader.by_ref().lines().map_while(Result::ok);
            let lines: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let length = lines
                .iter()
                .find_map(|line| line.strip_prefix("content-length: "));
            let mut received = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            reader.read_exact(&mut received).unwrap();

            let (received_at, length) = (Instant::now(), body.len());
            write!(
                &stream,
                "HTTP/1.1 {head}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
            )
            .unwrap();

            let received: Value = serde_json::from_slice(&received).unwrap_or_default();
            let events = received["events"].as_array().into_iter().flatten();
            (
                received_at,
                events
                    .map(|event| event["id"].as_str().unwrap())
                    .collect::<String>(),
            )
        })
    });

    let folder = tempfile::tempdir().unwrap();
    let backoff = Duration::from_millis(10);
    let builder = Client::builder(folder.path()).device_id("box").server(&url);
    let client = builder.backoff(backoff, backoff).start().unwrap();
    let events = ["a", "b", "c"].map(|id| Item::event(json!({ "id": id })).unwrap());
    client.queue().push_all(&events).unwrap();
    client.flush(TEST_TIMEOUT).unwrap();

    let received = server.join().unwrap();
    assert!(received[2].0 - received[1].0 >= Duration::from_secs(1));
    assert_eq!(
        received.map(|(_, ids)| ids),
        ["", "abc", "abc", "abc", "a", "b", "c", "c", "c"]
    );
    assert_eq!(client.queue().dead_letters().unwrap()[0].entry.id, "b");
}
