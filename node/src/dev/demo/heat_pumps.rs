//! Simulated heat pumps, whose type describes their fields. The first one has a recurring fault.

use std::{net::SocketAddr, time::Duration};

use rumqttc::{AsyncClient, Event, MqttOptions, Packet, QoS};
use serde_json::{Value, json};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use umbel_actors::ports::Clock as _;
use umbel_ctl::commands::client::{Client, Method};

use super::{RETRY_AFTER, create_if_missing, request_with_retry};
use crate::clock::SystemClock;

pub(super) const DEVICES: usize = 3;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const DEFAULT_SETPOINT: f64 = 45.0;
/// The past that a new pump uploads, with one report per minute.
const PAST_MINUTES: u32 = 180;
/// The fault starts with the demo, and returns after this time.
const FAULT_PERIOD_SECONDS: f64 = 3_600.0;
const FAULT_SECONDS: f64 = 600.0;

/// Creates the type and its alert rule unless they exist.
pub(super) async fn create_catalog(client: &Client) {
    let celsius = |title: &str| json!({ "title": title, "type": "number", "unit": "°C" });
    let setpoint = json!({ "title": "Flow setpoint", "type": "number", "unit": "°C", "minimum": 25, "maximum": 60 });
    let telemetry = json!({
        "flow": celsius("Flow temperature"),
        "return": celsius("Return temperature"),
        "setpoint": setpoint,
        "compressor_on": { "title": "Compressor", "type": "boolean" },
        "fault": { "title": "Fault", "type": "string", "enum": ["OK", "E12"] },
    });
    let view = json!({
        "metrics": ["flow", "return", "setpoint"], "states": ["fault", "compressor_on"],
        "desired": ["setpoint"], "marks": ["connects", "alerts", "updates"], "range": "3h",
    });
    let spec = json!({
        "telemetry": { "type": "object", "properties": telemetry },
        "shadows": { "$classic": { "desired": { "type": "object", "properties": { "setpoint": setpoint } } } },
        "view": view,
    });
    create_if_missing(client, "types", "heatpump", spec).await;

    let rule = json!({
        "description": "A heat pump shows a fault code",
        "type": "state", "devices": "type:heatpump", "state": "fault", "is_not": ["OK"], "for": "10s", "every": "5s",
    });
    create_if_missing(client, "alert-rules", "heatpump-fault", rule).await;
}

/// Registers a pump, and keeps it connected to one of the brokers.
pub(super) async fn run(client: &Client, number: usize, brokers: &[SocketAddr]) {
    let mut pump = HeatPump {
        id: format!("heatpump-{number}"),
        has_faults: number == 1,
        setpoint: DEFAULT_SETPOINT,
        started_at: Instant::now(),
    };

    let path = ["api", "v1", "devices", &pump.id];
    if request_with_retry(client, Method::GET, &path, None)
        .await
        .status
        == 404
    {
        let attributes =
            json!({ "Customer": format!("K1044{number}"), "Serial": format!("WP2400073{number}") });
        let record = json!({ "type": "heatpump", "attributes": attributes });
        request_with_retry(client, Method::PUT, &path, Some(&record)).await;
        request_with_retry(
            client,
            Method::POST,
            &["api", "v1", "messages"],
            Some(&pump.past()),
        )
        .await;

        // The second pump has a change to undo. Its earlier value is known only as a reported one.
        let shadow_path = [&path[..], &["shadows", "$classic"]].concat();
        let desired = if number == 2 { 58.0 } else { DEFAULT_SETPOINT };
        for update in [
            json!({ "reported": { "setpoint": DEFAULT_SETPOINT } }),
            json!({ "desired": { "setpoint": desired } }),
        ] {
            request_with_retry(client, Method::PATCH, &shadow_path, Some(&update)).await;
        }
    }

    for broker in brokers.iter().cycle() {
        Box::pin(pump.run_connection(*broker)).await;
        sleep(RETRY_AFTER).await;
    }
}

struct HeatPump {
    id: String,
    has_faults: bool,
    setpoint: f64,
    started_at: Instant,
}

impl HeatPump {
    fn telemetry_topic(&self) -> String {
        format!("umbel/devices/{}/telemetry", self.id)
    }

    /// `seconds` counts from the start of the demo. The compressor stops for a third of each cycle.
    fn telemetry(&self, seconds: f64) -> Value {
        let has_fault = self.has_faults && seconds.rem_euclid(FAULT_PERIOD_SECONDS) < FAULT_SECONDS;
        let phase = seconds / 300.0;
        let flow = self.setpoint + 2.0 * phase.sin() - if has_fault { 9.0 } else { 0.0 };
        let round = |value: f64| (value * 10.0).round() / 10.0;
        json!({
            "flow": round(flow),
            "return": round(flow - 5.0 - phase.cos()),
            "setpoint": self.setpoint,
            "compressor_on": !has_fault && phase.cos() > -0.5,
            "fault": if has_fault { "E12" } else { "OK" },
            "mode": "heating",
        })
    }

    /// Returns a request that publishes the past reports, oldest first.
    fn past(&self) -> Value {
        let now = SystemClock::start().wall().millis();
        let reports = (1..=PAST_MINUTES).rev().map(|age_minutes| {
            let values = self.telemetry(-60.0 * f64::from(age_minutes));
            json!({ "ts": now.saturating_sub(60_000 * u64::from(age_minutes)), "values": values })
        });
        json!({ "topic": self.telemetry_topic(), "payload": reports.collect::<Value>().to_string(), "qos": 1 })
    }

    async fn run_connection(&mut self, broker: SocketAddr) {
        let options = MqttOptions::new(&self.id, broker.ip().to_string(), broker.port());
        let (client, mut events) = AsyncClient::new(options, 16);
        // A report tick would cancel a connection attempt in progress.
        if events.poll().await.is_err() {
            return;
        }

        let update_topic = format!("$aws/things/{}/shadow/update", self.id);
        let publish = |topic: &str, body: Value| {
            drop(client.try_publish(topic, QoS::AtLeastOnce, false, body.to_string()));
        };
        let report = |setpoint: f64| {
            publish(
                &update_topic,
                json!({ "state": { "reported": { "setpoint": setpoint } } }),
            );
        };
        drop(client.try_subscribe(format!("{update_topic}/delta"), QoS::AtLeastOnce));
        report(self.setpoint);

        let mut report_timer = interval(REPORT_INTERVAL);
        report_timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                _ = report_timer.tick() => {
                    publish(&self.telemetry_topic(), self.telemetry(self.started_at.elapsed().as_secs_f64()));
                },
                event = events.poll() => match event {
                    Ok(Event::Incoming(Packet::Publish(delta))) => {
                        // Reporting an unchanged value would cause the same delta again.
                        if let Some(setpoint) = desired_setpoint(&delta.payload) {
                            self.setpoint = setpoint;
                            report(setpoint);
                        }
                    },
                    Ok(_) => {},
                    Err(_) => return,
                },
            }
        }
    }
}

fn desired_setpoint(delta: &[u8]) -> Option<f64> {
    serde_json::from_slice::<Value>(delta)
        .ok()?
        .pointer("/state/setpoint")?
        .as_f64()
}
