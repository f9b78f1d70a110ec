//! Wire formats of the three generations of face-recognition boxes.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::{Value, json};
use umbel_core::time::Timestamp;

use super::portrait;

/// Numbers of the enrolled persons.
pub(super) const PEOPLE: std::ops::Range<u16> = 20_417..20_425;

/// Protocol generation of a box.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Generation {
    A,
    B,
    C,
}

pub(super) fn user_id(person: u16) -> String {
    format!("EMP-{person}")
}

/// The entry of a person in the list of a site.
pub(super) fn enrollment(person: u16) -> Value {
    let numbers = (0..512_u16).map(|index| f32::from(person.wrapping_mul(index) % 200) / 1e3 - 0.1);
    let bytes: Vec<_> = numbers.flat_map(f32::to_le_bytes).collect();
    json!({"user_id": user_id(person), "embedding": BASE64.encode(bytes), "model": "ArcFace"})
}

pub(super) fn heartbeat(now: Timestamp) -> Value {
    let add_jitter =
        |baseline: f64| (baseline * 10.0 + rand::random_range(-40.0..40.0_f64)).round() / 10.0;
    json!({
        "timestamp": now.rfc3339(),
        "status": "operational",
        "metrics": {"cpu_percent": add_jitter(45.0), "memory_percent": add_jitter(62.0), "temperature_c": add_jitter(52.0)},
        "queue_depth": 0,
    })
}

impl Generation {
    pub(super) const ALL: [Self; 3] = [Self::A, Self::B, Self::C];

    pub(super) fn heartbeat_path(self, device: &str) -> String {
        match self {
            Self::A => format!("/api/v1/devices/{device}/heartbeat"),
            Self::B => format!("/data/devices/{device}/heartbeat"),
            Self::C => "/heartbeat".to_owned(),
        }
    }

    pub(super) const fn sync_path(self) -> &'static str {
        match self {
            Self::A => "/api/v1/enrollments/sync",
            Self::B | Self::C => "/data/enrollments/sync",
        }
    }

    /// Returns the path and body of a request with `count` new events.
    pub(super) fn events(self, device: &str, count: u16, now: Timestamp) -> (&'static str, Value) {
        let mut events: Vec<_> = (0..count).map(|_| self.event(device, now)).collect();
        let (path, list_field) = match self {
            Self::A => ("/api/v1/events", "events"),
            Self::B => ("/data/events", "messages"),
            Self::C if count == 1 => return ("/events", events.remove(0)),
            Self::C => ("/events", "messages"),
        };
        (
            path,
            json!({"device_id": device, "timestamp": now.rfc3339(), list_field: events}),
        )
    }

    /// Generates a random event: usually a recognition, sometimes an emotion, an unknown face or a
    /// failed liveness check.
    fn event(self, device: &str, now: Timestamp) -> Value {
        let person = rand::random_range(PEOPLE);
        let (kind, code, person) = match (rand::random_range(0..10), self) {
            (0, _) => ("unknown_face", "EV1", None),
            (1, _) => ("liveness_fail", "EV1", Some(person)),
            (2 | 3, Self::A) => ("emotion", "EV2.2", Some(person)),
            (2 | 3, _) => ("emotion_monitoring", "EV2.2", Some(person)),
            (_, Self::A) => ("facial_id", "EV1", Some(person)),
            _ => ("face_recognition", "EV1", Some(person)),
        };

        let id = format!("{code}-{}-{:08x}", now.millis(), rand::random::<u32>());
        let percent = f64::from(rand::random_range(66..99_u8));
        let confidence = percent / 100.0;
        let distance = (100.0 - percent) / 100.0;
        let image = BASE64.encode(portrait::jpeg(person.unwrap_or_else(rand::random)));
        let user = person.map(user_id);
        let timestamp = now.rfc3339();

        if self == Self::A {
            return json!({
                "event_id": id, "device_id": device, "user_id": user, "event_type": kind, "timestamp": timestamp, "image": image,
                "confidence": confidence, "emotion_code": (kind == "emotion").then_some(code),
                "metadata": {"distance": distance, "frames_tracked": 5},
            });
        }
        json!([
            {"header": {"to": "gateway", "from": device, "source_type": "device", "command_id": "event.log", "timestamp": timestamp}},
            {"data": {
                "event_id": id, "event_type": kind, "person_id": user, "person_name": user, "debug": [], "image": image,
                "metadata": {"confidence": confidence, "distance": distance, "frames_tracked": 5},
            }},
        ])
    }
}
