//! Simulated devices of `umbel dev`: they report, and they obey what is desired of them.

use std::{net::SocketAddr, time::Duration};

use rand::Rng;
use rumqttc::{AsyncClient, Event, EventLoop, MqttOptions, Packet, Publish, QoS, SubscribeFilter};
use serde_json::{Map, Value, json};
use tokio::{task::JoinSet, time};

use super::{agent, demo::Sensors};

const KEEP_ALIVE: Duration = Duration::from_secs(30);
pub(super) const REPORT_EVERY: Duration = Duration::from_secs(10);
const RECONNECT_AFTER: Duration = Duration::from_secs(2);
/// Room for the longest job document.
const PACKET_BYTES_MAX: usize = 128 << 10;
/// Time over which the devices appear, so that the first page already shows a fleet.
const ARRIVAL: Duration = Duration::from_secs(2);

/// The id of the `n`th simulated device.
pub fn name(n: usize) -> String {
    format!("sim-{n:04}")
}

/// Plays the devices until the set is dropped. They are spread over the brokers; one that loses its broker goes to the
/// next.
pub fn start(devices: usize, brokers: &[SocketAddr]) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for n in 1..=devices {
        let delay = ARRIVAL.mul_f64(rand::rng().random());
        let brokers = rotated(brokers, n);
        tasks.spawn(async move {
            time::sleep(delay).await;
            Device::new(name(n)).run(&brokers).await;
        });
    }
    tasks
}

/// The brokers in the order in which the `n`th device tries them.
pub(super) fn rotated(brokers: &[SocketAddr], n: usize) -> Vec<SocketAddr> {
    let mut brokers = brokers.to_vec();
    let mine = n % brokers.len().max(1);
    brokers.rotate_left(mine);
    brokers
}

/// Plays one device until it loses this broker.
async fn play(device: &mut Device, broker: SocketAddr) {
    let mut options = MqttOptions::new(&device.id, broker.ip().to_string(), broker.port());
    options.set_keep_alive(KEEP_ALIVE).set_clean_session(true);
    options.set_max_packet_size(PACKET_BYTES_MAX, PACKET_BYTES_MAX);
    let (client, mut events) = AsyncClient::new(options, 16);
    let publish = |topic: String, body: Value| {
        drop(client.try_publish(topic, QoS::AtLeastOnce, false, body.to_string()));
    };
    let every = device
        .sensors
        .as_ref()
        .map_or(REPORT_EVERY, |sensors| sensors.interval);
    // Devices that came together do not report together.
    let first = time::Instant::now() + every.mul_f64(rand::random());
    let mut reports = time::interval_at(first, every);
    reports.set_missed_tick_behavior(time::MissedTickBehavior::Skip);
    let measure = |device: &Device, is_first| {
        let sensors = device.sensors.iter();
        for (topic, body) in sensors.flat_map(|sensors| sensors.messages(&device.id, is_first)) {
            publish(topic, body);
        }
    };
    // A connection that is being made would be given up for a report.
    let mut is_connected = false;
    loop {
        let told = tokio::select! {
            _ = reports.tick(), if is_connected => {
                measure(device, false);
                device.sensors.is_none().then(|| device.report())
            },
            event = next(&mut events) => match event {
                Heard::Connected => {
                    is_connected = true;
                    let filters = agent::filters(&device.id).into_iter().chain([device.topic("update/delta")]);
                    let filters = filters.map(|filter| SubscribeFilter::new(filter, QoS::AtLeastOnce));
                    // A full queue means the event loop is behind; the next connection tries again.
                    drop(client.try_subscribe_many(filters));
                    measure(device, true);
                    Some(device.report())
                },
                Heard::Subscribed => {
                    for topic in agent::questions(&device.id) {
                        publish(topic, json!({}));
                    }
                    None
                },
                Heard::Message(delta) if delta.topic == device.topic("update/delta") => device.obey(&delta.payload),
                Heard::Message(message) => {
                    if let Some((topic, answer)) = agent::answer(&device.id, &message.topic, &message.payload) {
                        publish(topic, answer);
                    }
                    None
                },
                Heard::Nothing => None,
                Heard::Lost => return,
            },
        };
        if let Some(report) = told {
            publish(device.topic("update"), report);
        }
    }
}

enum Heard {
    Connected,
    Subscribed,
    Message(Publish),
    Nothing,
    Lost,
}

async fn next(events: &mut EventLoop) -> Heard {
    match events.poll().await {
        Ok(Event::Incoming(Packet::ConnAck(_))) => Heard::Connected,
        Ok(Event::Incoming(Packet::Publish(message))) => Heard::Message(message),
        Ok(Event::Incoming(Packet::SubAck(_))) => Heard::Subscribed,
        Ok(_) => Heard::Nothing,
        Err(_) => Heard::Lost,
    }
}

/// What a simulated device knows about itself.
pub(super) struct Device {
    id: String,
    temperature: f64,
    settings: Map<String, Value>,
    /// With these it sends telemetry, and leaves its shadow alone until something is desired.
    sensors: Option<Sensors>,
}

impl Device {
    fn new(id: String) -> Self {
        Self {
            id,
            temperature: rand::rng().random_range(15.0..25.0),
            settings: Map::new(),
            sensors: None,
        }
    }

    pub(super) fn with_sensors(id: String, sensors: Sensors) -> Self {
        Self {
            sensors: Some(sensors),
            ..Self::new(id)
        }
    }

    /// Stays connected to one of the brokers, without end.
    pub(super) async fn run(&mut self, brokers: &[SocketAddr]) {
        for broker in brokers.iter().cycle() {
            Box::pin(play(self, *broker)).await;
            time::sleep(RECONNECT_AFTER).await;
        }
    }

    fn topic(&self, suffix: &str) -> String {
        format!("$aws/things/{}/shadow/{suffix}", self.id)
    }

    /// A walk of the temperature, and the settings in force.
    fn report(&mut self) -> Value {
        self.temperature += rand::rng().random_range(-0.5..0.5);
        let mut reported = self.settings.clone();
        reported.insert(
            "temperature".into(),
            json!((self.temperature * 10.0).round() / 10.0),
        );
        let firmware = self.sensors.as_ref().map_or("1.0.0", Sensors::firmware);
        reported.insert("firmware".into(), json!(firmware));
        json!({ "state": { "reported": reported } })
    }

    /// Takes over what is desired and says so at once.
    fn obey(&mut self, delta: &[u8]) -> Option<Value> {
        let delta: Value = serde_json::from_slice(delta).ok()?;
        let desired = delta.get("state")?.as_object()?;
        for (key, value) in desired {
            self.settings.insert(key.clone(), value.clone());
        }
        Some(json!({ "state": { "reported": desired } }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_reports_what_was_desired_of_it_and_keeps_it() {
        let mut device = Device::new(name(1));
        let delta = br#"{"version":3,"state":{"interval":5}}"#;
        let report = device.obey(delta).unwrap();
        assert_eq!(report, json!({"state":{"reported":{"interval":5}}}));
        let next = device.report();
        assert_eq!(next["state"]["reported"]["interval"], 5);
        assert!(device.obey(b"rubbish").is_none());
    }
}
