//! Simulated devices for `umbel dev`. They report their state and apply their desired state.

use std::{net::SocketAddr, time::Duration};

use rand::RngExt;
use rumqttc::{AsyncClient, Event, EventLoop, MqttOptions, Packet, Publish, QoS, SubscribeFilter};
use serde_json::{Map, Value, json};
use tokio::{task::JoinSet, time};

use super::{
    agent,
    demo::Sensors,
    firmware::{Installer, Request},
};

const KEEP_ALIVE: Duration = Duration::from_secs(30);
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_secs(2);
/// Fits the largest job document.
const PACKET_BYTES_MAX: usize = 128 << 10;
/// Initial connects are spread over this period, which is short enough for the first page view to
/// show a fleet.
const RAMP_UP: Duration = Duration::from_secs(2);

/// The id of the `number`th simulated device.
pub fn name(number: usize) -> String {
    format!("sim-{number:04}")
}

/// Runs the devices until the returned set is dropped. They are spread over the brokers, and each
/// fails over to the next broker.
pub fn start(device_count: usize, brokers: &[SocketAddr]) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for number in 1..=device_count {
        let delay = RAMP_UP.mul_f64(rand::rng().random());
        let brokers = rotated(brokers, number);
        tasks.spawn(async move {
            time::sleep(delay).await;
            Device::new(name(number)).run(&brokers).await;
        });
    }
    tasks
}

/// The brokers in the order in which the `index`th device tries them.
pub(super) fn rotated(brokers: &[SocketAddr], index: usize) -> Vec<SocketAddr> {
    let mut brokers = brokers.to_vec();
    let offset = index % brokers.len().max(1);
    brokers.rotate_left(offset);
    brokers
}

/// Runs one device until it loses its connection to `broker`.
async fn run_connection(device: &mut Device, broker: SocketAddr) {
    let mut options = MqttOptions::new(&device.id, broker.ip().to_string(), broker.port());
    options.set_keep_alive(KEEP_ALIVE).set_clean_session(true);
    options.set_max_packet_size(PACKET_BYTES_MAX, PACKET_BYTES_MAX);
    let (client, mut events) = AsyncClient::new(options, 16);
    let publish = |topic: String, body: Value| {
        drop(client.try_publish(topic, QoS::AtLeastOnce, false, body.to_string()));
    };

    let interval = device
        .sensors
        .as_ref()
        .map_or(REPORT_INTERVAL, |sensors| sensors.interval);
    // Jitter the reports of devices that connected together.
    let first_report_at = time::Instant::now() + interval.mul_f64(rand::random());
    let mut report_timer = time::interval_at(first_report_at, interval);
    report_timer.set_missed_tick_behavior(time::MissedTickBehavior::Skip);
    let send_telemetry = |device: &Device, is_first| {
        let sensors = device.sensors.iter();
        for (topic, body) in sensors
            .flat_map(|sensors| sensors.messages(&device.id, &device.firmware.version, is_first))
        {
            publish(topic, body);
        }
    };

    // A report tick would cancel a connection attempt in progress.
    let mut is_connected = false;
    loop {
        let pending_report = tokio::select! {
            _ = report_timer.tick(), if is_connected => {
                device.follow_setpoint();
                send_telemetry(device, false);
                if let Some((topic, body)) = device.firmware.block_request().map(|request| device.with_thing_prefix(request)) {
                    publish(topic, body);
                }
                device.sensors.is_none().then(|| device.report())
            },
            event = next_event(&mut events) => match event {
                ClientEvent::Connected => {
                    is_connected = true;
                    let filters = agent::filters(&device.id).into_iter().chain([device.topic("update/delta")]);
                    let filters = filters.map(|filter| SubscribeFilter::new(filter, QoS::AtLeastOnce));
                    // A full queue means the event loop is behind; the next connection tries again.
                    drop(client.try_subscribe_many(filters));
                    send_telemetry(device, true);
                    Some(device.report())
                },
                ClientEvent::Subscribed => {
                    for topic in agent::catch_up_topics(&device.id) {
                        publish(topic, json!({}));
                    }
                    None
                },
                ClientEvent::Message(delta) if delta.topic == device.topic("update/delta") => device.apply_delta(&delta.payload),
                ClientEvent::Message(message) => {
                    for (topic, answer) in device.respond(&message) {
                        publish(topic, answer);
                    }
                    None
                },
                ClientEvent::Other => None,
                ClientEvent::Disconnected => return,
            },
        };
        if let Some(report) = pending_report {
            publish(device.topic("update"), report);
        }
    }
}

enum ClientEvent {
    Connected,
    Subscribed,
    Message(Publish),
    Other,
    Disconnected,
}

async fn next_event(events: &mut EventLoop) -> ClientEvent {
    match events.poll().await {
        Ok(Event::Incoming(Packet::ConnAck(_))) => ClientEvent::Connected,
        Ok(Event::Incoming(Packet::Publish(message))) => ClientEvent::Message(message),
        Ok(Event::Incoming(Packet::SubAck(_))) => ClientEvent::Subscribed,
        Ok(_) => ClientEvent::Other,
        Err(_) => ClientEvent::Disconnected,
    }
}

/// The state of a simulated device.
pub(super) struct Device {
    id: String,
    temperature: f64,
    firmware: Installer,
    settings: Map<String, Value>,
    /// If set, the device sends telemetry instead of periodic shadow reports.
    sensors: Option<Sensors>,
}

impl Device {
    fn new(id: String) -> Self {
        Self {
            id,
            temperature: rand::rng().random_range(15.0..25.0),
            firmware: Installer::new("1.0.0"),
            settings: Map::new(),
            sensors: None,
        }
    }

    pub(super) fn with_sensors(id: String, sensors: Sensors) -> Self {
        Self {
            firmware: Installer::new(sensors.firmware()),
            sensors: Some(sensors),
            ..Self::new(id)
        }
    }

    /// Stays connected to one of the brokers, reconnecting forever.
    pub(super) async fn run(&mut self, brokers: &[SocketAddr]) {
        for broker in brokers.iter().cycle() {
            Box::pin(run_connection(self, *broker)).await;
            time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Returns the topics and payloads of the responses to a message.
    fn respond(&mut self, message: &Publish) -> Vec<(String, Value)> {
        let topic = message
            .topic
            .strip_prefix(&format!("$aws/things/{}/", self.id));
        match topic.and_then(|topic| self.firmware.respond(topic, &message.payload)) {
            Some(requests) => requests
                .into_iter()
                .map(|request| self.with_thing_prefix(request))
                .collect(),
            None => Vec::from_iter(agent::respond(&self.id, &message.topic, &message.payload)),
        }
    }

    fn with_thing_prefix(&self, (topic, body): Request) -> (String, Value) {
        (format!("$aws/things/{}/{topic}", self.id), body)
    }

    fn topic(&self, suffix: &str) -> String {
        format!("$aws/things/{}/shadow/{suffix}", self.id)
    }

    /// Builds a shadow report with a random-walk temperature and the current settings.
    fn report(&mut self) -> Value {
        self.temperature += rand::rng().random_range(-0.5..0.5);
        let mut reported = self.settings.clone();
        reported.insert(
            "temperature".into(),
            json!((self.temperature * 10.0).round() / 10.0),
        );
        reported.insert("firmware".into(), json!(self.firmware.version));
        json!({ "state": { "reported": reported } })
    }

    /// Applies a shadow delta and returns the report that confirms it.
    fn apply_delta(&mut self, delta: &[u8]) -> Option<Value> {
        let delta: Value = serde_json::from_slice(delta).ok()?;
        let desired = delta.get("state")?;
        self.apply_settings(Some(desired));
        Some(json!({ "state": { "reported": desired } }))
    }

    pub(super) fn apply_settings(&mut self, desired: Option<&Value>) {
        let settings = desired.and_then(Value::as_object).cloned();
        self.settings.extend(settings.unwrap_or_default());
    }

    fn follow_setpoint(&mut self) {
        let setpoint = self.settings.get("setpoint").and_then(Value::as_f64);
        if let Some((sensors, setpoint)) = self.sensors.as_mut().zip(setpoint) {
            sensors.heat(setpoint);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_applies_and_reports_its_desired_state() {
        let mut device = Device::new(name(1));
        let delta = br#"{"version":3,"state":{"interval":5}}"#;
        let report = device.apply_delta(delta).unwrap();
        assert_eq!(report, json!({"state":{"reported":{"interval":5}}}));
        let next = device.report();
        assert_eq!(next["state"]["reported"]["interval"], 5);
        assert!(device.apply_delta(b"rubbish").is_none());
    }
}
