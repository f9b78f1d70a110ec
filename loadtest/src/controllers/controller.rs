//! A simulated controller. It sends sensor frames and door events, and handles commands.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use anyhow::Result;
use rand::random_range;
use rumqttc::mqttbytes::{
    QoS,
    v4::{Packet, Publish},
};
use serde_json::{Value, json};
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep, sleep_until};
use umbel_core::time::Timestamp;

use super::{Fleet, metadata::frame};
use crate::client::{Client, Target};

const KEEP_ALIVE: Duration = Duration::from_mins(1);
const RECONNECT_DELAY: Duration = Duration::from_secs(2);
const DOOR: &str = "access-control-mode/J2";
const ALARM: &str = "alarm-mode/J3";
/// Controllers send local time without a time zone. The simulated ones are at UTC+2.
const ZONE: Duration = Duration::from_hours(2);

pub(super) struct Controller {
    number: u32,
    /// `f2-` and its address without colons.
    name: String,
    fleet: Arc<Fleet>,
    /// Active strikes and sirens by `mode/connector/component`, with their switch-off time.
    active_outputs: BTreeMap<String, Option<Instant>>,
    /// In hundredths of a degree.
    temperature: i16,
    step: u32,
}

impl Controller {
    pub(super) fn new(number: u32, fleet: Arc<Fleet>) -> Self {
        Self {
            number,
            name: format!("f2-{}", super::mac(number).replace(':', "")),
            fleet,
            active_outputs: BTreeMap::new(),
            // The warehouse is cold.
            temperature: if number % 4 == 2 { -500 } else { 2150 },
            step: number,
        }
    }

    /// Runs the controller, and reconnects to the next node after each disconnect.
    pub(super) async fn run(mut self, targets: Vec<Target>) {
        for target in targets
            .iter()
            .cycle()
            .skip(self.number as usize % targets.len())
        {
            if let (Err(error), true) = (
                Box::pin(self.run_session(target)).await,
                self.fleet.is_verbose,
            ) {
                eprintln!("{}: {error:#}; it connects again", self.name);
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    async fn run_session(&mut self, target: &Target) -> Result<()> {
        let id = format!("f2-{}", super::mac(self.number));
        let source = SocketAddr::from(([0, 0, 0, 0], 0));
        let mut client = Client::connect(target, source, &id, KEEP_ALIVE).await?;
        self.fleet.connects.fetch_add(1, Relaxed);

        client
            .subscribe(&format!("cmnd/{}/+/+/+", self.name))
            .await?;
        client
            .subscribe(&format!("cmnd/{}/+/+/+/success", self.name))
            .await?;

        let ip = format!("192.0.2.{}", self.number % 250 + 1);
        let network = json!({ "interface": "eth0", "status": "UP", "ip": ip, "speed": "100Mb/s" });
        let topic = format!("stat/{}/network", self.name);
        client
            .publish(&topic, QoS::AtLeastOnce, network.to_string().as_bytes())
            .await?;
        for switch in [format!("{DOOR}/strike-1"), format!("{ALARM}/siren-1")] {
            self.publish_state(&mut client, &switch).await?;
        }

        let mut steps = interval(self.fleet.interval);
        steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut pings = interval_at(Instant::now() + KEEP_ALIVE / 2, KEEP_ALIVE / 2);
        loop {
            let next_switch_off = self.active_outputs.values().flatten().min().copied();
            tokio::select! {
                packet = client.next() => if let Packet::Publish(command) = packet? {
                    self.handle_command(&mut client, &command).await?;
                },
                _ = steps.tick() => self.step(&mut client).await?,
                _ = pings.tick() => client.ping().await?,
                () = sleep_until(next_switch_off.unwrap_or_else(Instant::now)), if next_switch_off.is_some() => self.switch_off_expired(&mut client).await?,
            }
        }
    }

    /// Sends sensor readings and the next event of a simulated visit.
    async fn step(&mut self, client: &mut Client) -> Result<()> {
        self.temperature = (self.temperature + random_range(-12..=12)).clamp(-2000, 4000);
        let climate = frame(&[
            self.temperature,
            random_range(4300..4700),
            random_range(600..720),
        ]);
        let power = frame(&[random_range(2280..2330), random_range(900..1600)]);

        // Simulate both generations. The older one publishes frames under `stat`.
        let topic_prefix = if self.number.is_multiple_of(2) {
            "tele"
        } else {
            "stat"
        };
        self.send(
            client,
            topic_prefix,
            "sensor-mode/J1/sensor-1",
            json!({ "data": climate }),
        )
        .await?;
        self.send(
            client,
            "tele",
            "sensor-mode/J4/sensor-3",
            json!({ "data": power }),
        )
        .await?;

        self.step += 1;
        let is_on = self.step % 8 < 4;
        let (topic_prefix, component, payload) = match self.step % 4 {
            0 => (
                "tele",
                format!("{DOOR}/reader-1"),
                json!({ "data": format!("b'\"badge {}\"'", random_range(1000..9999)) }),
            ),
            1 => (
                "stat",
                format!("{DOOR}/door-sensors"),
                json!({ "door-sensor-1": is_on, "door-sensor-2": false }),
            ),
            2 => (
                "stat",
                format!("{ALARM}/motion-sensor-1"),
                json!({ "status": is_on }),
            ),
            _ => (
                "stat",
                format!("{DOOR}/exit-buttons"),
                json!({ "exit-button-1": is_on, "exit-button-2": false }),
            ),
        };
        self.send(client, topic_prefix, &component, payload).await
    }

    async fn handle_command(&mut self, client: &mut Client, command: &Publish) -> Result<()> {
        if command.qos == QoS::AtLeastOnce {
            client.acknowledge(command.pkid).await?;
        }

        let component = command.topic.splitn(3, '/').nth(2).unwrap_or_default();
        let payload: Value = serde_json::from_slice(&command.payload).unwrap_or_default();
        self.fleet.commands.fetch_add(1, Relaxed);
        if self.fleet.is_verbose {
            let description = if command.payload.is_empty() {
                "its state?".to_owned()
            } else {
                payload.to_string()
            };
            println!("{} {component}: {description}", self.name);
        }

        // A reader only beeps.
        if !component.contains("/strike-") && !component.contains("/siren-") {
            return Ok(());
        }
        let numeric_field = |field| payload.get(field).and_then(Value::as_u64);
        let period = Duration::from_secs(numeric_field("period").unwrap_or_default().min(255));
        match payload.as_u64().or_else(|| numeric_field("power-flag")) {
            Some(0) => self.active_outputs.remove(component),
            Some(1) => self.active_outputs.insert(component.to_owned(), None),
            Some(2) => self
                .active_outputs
                .insert(component.to_owned(), Some(Instant::now() + period)),
            // An empty payload asks for the state.
            _ => None,
        };
        self.publish_state(client, component).await
    }

    /// Switches off the outputs whose timer has expired.
    async fn switch_off_expired(&mut self, client: &mut Client) -> Result<()> {
        let now = Instant::now();
        let expired = self
            .active_outputs
            .extract_if(.., |_, off_at| off_at.is_some_and(|off_at| off_at <= now));
        for (component, _) in expired.collect::<Vec<_>>() {
            self.publish_state(client, &component).await?;
        }
        Ok(())
    }

    async fn publish_state(&self, client: &mut Client, component: &str) -> Result<()> {
        self.send(
            client,
            "stat",
            component,
            json!({ "status": self.active_outputs.contains_key(component) }),
        )
        .await
    }

    async fn send(
        &self,
        client: &mut Client,
        topic_prefix: &str,
        component: &str,
        mut payload: Value,
    ) -> Result<()> {
        if let Some(fields) = payload.as_object_mut() {
            fields.insert("timestamp".to_owned(), local_time().into());
        }
        let topic = format!("{topic_prefix}/{}/{component}", self.name);
        client
            .publish(&topic, QoS::AtMostOnce, payload.to_string().as_bytes())
            .await?;
        self.fleet.sent.fetch_add(1, Relaxed);
        Ok(())
    }
}

/// Formats the local time like Python: `2026-12-05 08:00:30.250000`.
#[expect(clippy::disallowed_methods, reason = "a device has a clock of its own")]
fn local_time() -> String {
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        + ZONE;
    let text = Timestamp::from_millis(now.as_secs() * 1000)
        .rfc3339()
        .replace('T', " ");
    format!(
        "{}.{:06}",
        text.get(..19).unwrap_or_default(),
        now.subsec_micros()
    )
}
