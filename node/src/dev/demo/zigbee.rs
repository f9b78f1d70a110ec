//! A simulated Zigbee bridge with one smart plug, for the built-in profile.

use std::{net::SocketAddr, time::Duration};

use rumqttc::{AsyncClient, Event, MqttOptions, Packet, QoS};
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval, sleep};
use umbel_ctl::commands::{client::Client, profiles::documents};

use super::{RETRY_AFTER, create_if_missing};

/// The client, the status device of the bridge, and the plug.
pub(super) const DEVICES: usize = 3;
const PROFILE: &str = "zigbee2mqtt";
const CLIENT_ID: &str = "zb-demo-host";
const PLUG_TOPIC: &str = "zigbee2mqtt/demo-plug";
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Creates the profile unless it exists, and stays connected to one of the brokers.
pub(super) async fn run_bridge(client: &Client, brokers: &[SocketAddr]) {
    let Some(spec) = profile_spec() else { return };
    create_if_missing(client, "profiles", PROFILE, spec).await;

    let mut plug = Plug { is_on: true };
    for broker in brokers.iter().cycle() {
        Box::pin(run_connection(&mut plug, *broker)).await;
        sleep(RETRY_AFTER).await;
    }
}

fn profile_spec() -> Option<Value> {
    let document = documents(PROFILE.as_ref()).ok()?.pop()?;
    serde_json::from_str(&document.spec).ok()
}

async fn run_connection(plug: &mut Plug, broker: SocketAddr) {
    let options = MqttOptions::new(CLIENT_ID, broker.ip().to_string(), broker.port());
    let (client, mut events) = AsyncClient::new(options, 16);
    // A report tick would cancel a connection attempt in progress.
    if events.poll().await.is_err() {
        return;
    }
    drop(client.try_subscribe(format!("{PLUG_TOPIC}/set"), QoS::AtLeastOnce));

    let mut report_timer = interval(REPORT_INTERVAL);
    report_timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            _ = report_timer.tick() => {},
            event = events.poll() => match event {
                Ok(Event::Incoming(Packet::Publish(command))) => plug.apply(&command.payload),
                Ok(_) => continue,
                Err(_) => return,
            },
        }
        // The announcements repeat, because the profile can reach this node after the first ones.
        for (topic, body) in [
            (
                "zigbee2mqtt/bridge/state".to_owned(),
                json!({ "state": "online" }),
            ),
            (
                format!("{PLUG_TOPIC}/availability"),
                json!({ "state": "online" }),
            ),
            (PLUG_TOPIC.to_owned(), plug.report()),
        ] {
            drop(client.try_publish(topic, QoS::AtLeastOnce, false, body.to_string()));
        }
    }
}

struct Plug {
    is_on: bool,
}

impl Plug {
    fn apply(&mut self, command: &[u8]) {
        let command: Value = serde_json::from_slice(command).unwrap_or_default();
        self.is_on = match command.get("state").and_then(Value::as_str) {
            Some("ON") => true,
            Some("OFF") => false,
            Some("TOGGLE") => !self.is_on,
            _ => self.is_on,
        };
    }

    fn report(&self) -> Value {
        let state = if self.is_on { "ON" } else { "OFF" };
        let power = u32::from(self.is_on) * rand::random_range(55..65_u32);
        json!({ "state": state, "power": power, "linkquality": rand::random_range(110..130_u32) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plug_follows_each_command_of_the_profile() {
        let spec = profile_spec().unwrap();
        let commands = spec
            .pointer("/commands/set/parameters/state/values")
            .unwrap();
        let mut plug = Plug { is_on: false };
        for (index, expected) in ["ON", "OFF", "ON"].into_iter().enumerate() {
            plug.apply(json!({ "state": commands[index] }).to_string().as_bytes());
            plug.apply(b"not JSON");
            assert_eq!(plug.report()["state"], expected);
        }
    }
}
