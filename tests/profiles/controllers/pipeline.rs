//! The pipeline from a controller's certificate to rows in Postgres, with Paho, the Mosquitto
//! client and a Kafka-compatible broker.

use std::{
    collections::BTreeMap,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, sync_channel},
};

use serde_json::{Value, json};
use umbel_core::time::Timestamp;
use umbel_testbed::{free_addresses, http::metric};
use umbel_tests::{
    BackgroundProcess, Postgres, RawMqtt, Session, TEST_TIMEOUT, eventually, framed, outcome,
    program, request, tansu, venv,
};

use super::{Api, COLD, COLONS, Dev, MAC, SENSOR, WARM, frame, issue, tables};
use crate::kafka_consumer::consume;

const PEMS: [&str; 3] = ["ca_cert", "client_cert", "private_key"];
const STRIKE: &str = "f2-02005e1000a1/access-control-mode/J2/strike-1";

/// `f2_controller.py`
struct Controller(Child, Receiver<Value>);

impl Controller {
    /// Connects using only the credentials from the certificate service.
    fn connect(dev: &Dev) -> Self {
        let issued = issue(dev.at("f2_certificates"), COLONS).json();
        for name in PEMS {
            dev.file(name, issued[name].as_str().unwrap());
        }

        let mut command = Command::new(venv().join("bin/python"));
        command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/python/f2_controller.py"));
        command
            .arg(dev.at("mqtts").port().to_string())
            .arg(dev.folder.path())
            .arg(format!("f2-{COLONS}"));
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let (sender, receiver) = sync_channel(64);
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        std::thread::spawn(move || {
            lines.try_for_each(|line| sender.send(line.unwrap().parse().unwrap()))
        });

        let mut this = Self(child, receiver);
        assert_eq!(this.next_output(), json!({"connected": true}));
        this.send_instruction(&json!({"subscribe": format!("cmnd/f2-{MAC}/+/+/+")}));
        assert_eq!(this.next_output(), json!({"granted": true}));
        this
    }

    fn send_instruction(&mut self, order: &Value) {
        writeln!(self.0.stdin.as_mut().unwrap(), "{order}").unwrap();
    }

    fn publish(&mut self, topic: &str, payload: &Value) {
        self.send_instruction(&json!({"topic": topic, "payload": payload.to_string()}));
    }

    fn next_output(&self) -> Value {
        self.1.recv_timeout(TEST_TIMEOUT).unwrap()
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Publishes as a script on the controller would.
fn mosquitto_pub(dev: &Dev, topic: &str, payload: &Value) -> Option<i32> {
    let mut command = Command::new("mosquitto_pub");
    command.args([
        "-h",
        "localhost",
        "-p",
        &dev.at("mqtts").port().to_string(),
        "-q",
        "1",
        "-V",
        "311",
        "-i",
        "mosq-Zx81",
    ]);
    for (option, name) in ["--cafile", "--cert", "--key"].into_iter().zip(PEMS) {
        command.arg(option).arg(dev.folder.path().join(name));
    }
    outcome(command.args(["-t", topic, "-m", &payload.to_string()]), "").code
}

fn wait_until_drained(api: Api, sink: &str, delivered: u64) {
    eventually(format!("{sink} has delivered {delivered}"), || {
        let status = &api.get(&format!("sinks/{sink}"))["status"];
        (status["waiting"] == 0 && status["delivered"] == delivered).then_some(())
    });
}

fn unknown(api: Api, label: &str) -> f64 {
    let page = request(api.0, "GET", "/metrics", &[], b"").unwrap().text();
    metric(&page, "umbel_controller_unknown_total", label)
}

#[test]
#[ignore = "system: needs Postgres"]
fn a_frame_reaches_both_topics_the_table_and_the_sensors_device() {
    let (dev, postgres, [at]) = (
        Dev::start(&[]),
        Postgres::start(),
        free_addresses().unwrap(),
    );
    let (api, _kafka) = (dev.api(), tansu(dev.folder.path(), at, at));
    let kafka = |topic: &str, format: &str| json!({"type": "kafka", "brokers": [at], "topic": topic, "format": format, "partitions": 1});
    let processed = kafka("processed-iot-data", "f2-processed");
    let table = postgres.sink(&json!({"format": "f2-processed", "schema": "public"}));
    for (name, spec) in [
        ("raw", kafka("raw-iot-data", "f2-raw")),
        ("processed", processed),
        ("table", table),
    ] {
        api.send("PUT", &format!("sinks/{name}"), &json!({ "spec": spec }));
        eventually(format!("{name} is well"), || {
            (api.get(&format!("sinks/{name}"))["status"]["state"] == "ok").then_some(())
        });
    }
    let mut controller = Controller::connect(&dev);
    api.send("POST", "controller-metadata", &tables());
    // A message on another controller's topic is not delivered.
    mosquitto_pub(
        &dev,
        "tele/f2-02005e1000b2/sensor-mode/J1/sensor-1",
        &frame(COLD),
    );

    controller.publish(SENSOR, &frame(WARM));
    wait_until_drained(api, "raw", 1);
    wait_until_drained(api, "processed", 1);
    let raw = consume(at, "raw-iot-data", 1).remove(0);
    let time = raw.value["timestamp"].as_str().unwrap();
    let arrival = Timestamp::parse(time).unwrap().millis();
    assert!(
        time.ends_with("+00:00") && arrival <= postgres.now(),
        "{time}"
    );
    let expected = json!({
        "timestamp": time, "topic": SENSOR, "topic_type": "tele", "device_mac": "f2-02005e1000a1", "mode": "sensor-mode",
        "connector": "J1", "connector_raw": "J1", "component": "sensor-1", "payload": frame(WARM), "qos": 0, "retain": false,
    });
    assert_eq!(
        (raw.key.as_str(), &raw.value),
        ("f2-02005e1000a1", &expected)
    );
    for (record, (point, value)) in
        consume(at, "processed-iot-data", 3)
            .iter()
            .zip([(1, 24.5), (2, 45.1), (3, 680.0)])
    {
        let expected = json!({
            "timestamp": time, "device_id": 5, "datapoint_id": point, "deviceid": 5, "datapointid": point, "value": value,
            "controller_device_id": 1, "connector": "J1", "component": "sensor-1",
        });
        assert_eq!(
            (&record.key, &record.value),
            (&format!("5:{point}"), &expected)
        );
    }

    // The older generation: `stat`, colons, and a connector without its letter.
    controller.publish(
        &format!("stat/f2-{COLONS}/sensor-mode/1/sensor-1"),
        &frame(COLD),
    );
    eventually("the negative temperature arrives", || {
        (api.latest(5, "Temperature") == Some(-5.25)).then_some(())
    });
    assert_eq!(
        api.get("devices/f2-sensor-5")["attributes"]["devicename"],
        "Hall climate"
    );
    assert!(
        api.ctl(&["controllers", "show", COLONS])
            .contains("-5.25 °C")
    );
    eventually("history has both", || {
        let points = api.get("devices/f2-sensor-5/history?metric=Temperature");
        (points["points"].as_array()?.len() == 2).then_some(())
    });
    wait_until_drained(api, "table", 2);
    let hourly = "SELECT sum(count), min(min), max(max) FROM decoded_data_hourly WHERE device_id = 5 AND datapoint_id = 1";
    assert_eq!(postgres.sql(hourly), "2|-5.25|24.5");

    unknown_or_malformed_frames_do_not_block_others(&dev, &mut controller);
    wait_until_drained(api, "raw", 7);
    wait_until_drained(api, "processed", 3);
    assert_eq!(consume(at, "processed-iot-data", 7)[6].key, "6:4");
    the_last_value_wins_for_equal_timestamps(&dev, &postgres, at);
}

fn unknown_or_malformed_frames_do_not_block_others(dev: &Dev, controller: &mut Controller) {
    let (api, mut stranger) = (dev.api(), Session::new("stranger"));
    assert_eq!(stranger.try_open(dev.at("mqtt")), Some(0));
    assert_eq!(
        stranger.publish(
            "tele/f2-02005e1000ff/sensor-mode/J1/sensor-1",
            &frame(WARM).to_string()
        ),
        0
    );
    eventually("the stream status shows the cause", || {
        api.ctl(&["stream", "status", "f2-sensors"])
            .contains("MAC address 02005e1000ff")
            .then_some(())
    });
    controller.publish(SENSOR, &frame("no hex"));
    controller.publish(SENSOR, &frame("01 03"));
    controller.publish(&SENSOR.replace("J1", "J4"), &frame(WARM));
    controller.publish(
        &format!("tele/f2-{MAC}/sensor-mode/J2/sensor-2"),
        &frame("01 03 04 09 00 04 E2 7B 26"),
    );
    eventually("the next frame is decoded", || {
        (api.latest(6, "Voltage") == Some(230.4)).then_some(())
    });
    assert_eq!(
        [unknown(api, "mac"), unknown(api, "pin")].map(|count| count.to_string()),
        ["1", "1"]
    );
}

/// Frames sent in one write arrive within a few milliseconds, so several share a timestamp and a
/// batch.
fn the_last_value_wins_for_equal_timestamps(
    dev: &Dev,
    postgres: &Postgres,
    kafka: std::net::SocketAddr,
) {
    let topic = format!("tele/f2-{MAC}/sensor-mode/J2/sensor-2");
    let packet = |volts: u32| {
        let length = [0, u8::try_from(topic.len()).unwrap()];
        framed(
            0x30,
            &[
                &length,
                topic.as_bytes(),
                (volts / 2).to_string().as_bytes(),
            ]
            .concat(),
        )
    };
    let mut wire = RawMqtt::connected(dev.at("mqtt"), "burst", 60);
    wire.send(&(0..200).flat_map(packet).collect::<Vec<_>>());
    wait_until_drained(dev.api(), "processed", 203);
    wait_until_drained(dev.api(), "table", 203);
    let records = consume(kafka, "processed-iot-data", 207).split_off(6);
    let point = |value: &Value| {
        (
            value["timestamp"].to_string(),
            value["value"].as_f64().unwrap().to_string(),
        )
    };
    let last: BTreeMap<_, _> = records.iter().map(|record| point(&record.value)).collect();
    let rows =
        postgres.sql("SELECT value FROM decoded_data WHERE device_id = 6 ORDER BY \"timestamp\"");
    assert_eq!(
        rows.lines().collect::<Vec<_>>(),
        last.values().collect::<Vec<_>>()
    );
}

#[test]
#[ignore = "system: needs Python packages"]
fn a_strike_is_switched_and_queried_while_a_script_uses_the_same_certificate() {
    let dev = Dev::start(&[]);
    let (api, mut controller) = (dev.api(), Controller::connect(&dev));
    let (device, commands) = (format!("devices/{MAC}"), format!("devices/{MAC}/commands"));
    let before = api.get(&device);
    assert_eq!(before["state"], "online");

    let network = json!({"interface": "eth0", "status": "UP", "ip": "192.0.2.60", "speed": "N/A"});
    let down = json!({"interface": "wlan0", "status": "DOWN", "ip": "N/A"});
    let topic = format!("stat/f2-{MAC}/network");
    for interface in [network, down] {
        assert_eq!(mosquitto_pub(&dev, &topic, &interface), Some(0));
    }
    let after = api.get(&device);
    assert_eq!(after["network"]["ip_address"], "192.0.2.60");
    assert_eq!(
        [&after["state"], &after["epoch"]],
        [&before["state"], &before["epoch"]]
    );

    let timed = json!({"connector": "J2", "power-flag": 2, "period": 3});
    for (name, payload, expected_payload, status) in [
        ("strike", timed, json!({"power-flag": 2, "period": 3}), true),
        (
            "strike-state",
            json!({"connector": "J2"}),
            Value::Null,
            false,
        ),
    ] {
        let sent = api.send(
            "POST",
            &commands,
            &json!({"name": name, "payload": payload}),
        );
        let received = controller.next_output();
        assert_eq!(received["topic"], format!("cmnd/{STRIKE}"));
        let text = received["payload"].as_str().unwrap();
        assert_eq!(
            if text.is_empty() {
                Value::Null
            } else {
                text.parse().unwrap()
            },
            expected_payload
        );
        controller.publish(
            &format!("stat/{STRIKE}"),
            &json!({"timestamp": "2026-12-05 08:00:30.250000", "status": status}),
        );
        eventually(format!("{name} is answered"), || {
            let execution = api.get(&format!("{commands}/{}", sent["id"].as_str()?));
            let shadow = api.get(&format!("{device}/shadows/$classic"));
            (execution["status"] == "succeeded" && shadow["reported"]["J2"]["strike-1"] == status)
                .then_some(())
        });
    }
}

#[test]
fn the_simulator_runs_without_any_setup() {
    let dev = Dev::start(&[]);
    let (api, ports) = (
        dev.api(),
        dev.file(
            "for-simulator.json",
            dev.process.ports::<Value>().unwrap().to_string(),
        ),
    );

    let mut command = Command::new(program("umbel-loadtest"));
    let _simulator = BackgroundProcess::start(
        command
            .args([
                "controllers",
                "--controllers",
                "2",
                "--every",
                "300ms",
                "--ports-file",
            ])
            .arg(ports),
    );

    let reported = || api.get("devices/aabbccddee02/shadows/$classic")["reported"].take();
    eventually(
        "the second controller has sent every kind of message",
        || {
            let (state, wiring) = (reported(), api.get("devices/aabbccddee02/wiring"));
            let value = |connector: usize| {
                &wiring["connectors"][connector]["pins"][0]["sensor"]["datapoints"][0]["value"]
            };
            let door_states = ["door-sensor-1", "exit-button-1", "reader-1", "strike-1"]
                .map(|name| &state["J2"][name]);
            let others = [
                value(0),
                value(3),
                &state["J3"]["motion-sensor-1"],
                &state["network"],
            ];
            (!door_states
                .iter()
                .chain(&others)
                .any(|reading| reading.is_null()))
            .then_some(())
        },
    );

    api.ctl(&[
        "command",
        "aabbccddee02",
        "siren",
        "connector=J3",
        "state=1",
    ]);
    eventually("the siren sounds", || {
        (reported()["J3"]["siren-1"] == true).then_some(())
    });
}
