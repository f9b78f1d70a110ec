//! The activities that a load shape asks for.

use super::{
    activity::Activity,
    broadcast::Broadcast,
    burst::Burst,
    churn::{Churn, ChurnKind},
    configuration::Configuration,
    desired::Desired,
    reports::Reports,
    shadow::Shadow,
    silence::Silence,
    telemetry::Telemetry,
};
use crate::{
    assignment::Assignment,
    shape::{self, HeartbeatKind},
};

/// Creates one activity per table of the shape.
pub(super) fn activities(assignment: &Assignment) -> Vec<Box<dyn Activity>> {
    let shape = &assignment.shape;
    let mut activities: Vec<Box<dyn Activity>> = Vec::new();

    let heartbeat_kind = shape.heartbeat.by;
    let has_subscribers = shape.http.as_ref().is_none_or(shape::Http::has_subscribers);
    if !has_subscribers {
        let interval = shape.heartbeat.every.micros();
        activities.push(Box::new(Reports::http_heartbeats(interval, 0, assignment)));
    }

    let heartbeats =
        (heartbeat_kind != HeartbeatKind::Ping && has_subscribers).then(|| shape::Telemetry {
            every: shape.heartbeat.every,
            jitter: 0.0,
            bytes: shape::STAMP_BYTES,
            qos: u8::from(heartbeat_kind != HeartbeatKind::Qos0),
            topic: "loadtest/{device}/heartbeat".to_owned(),
            pairs: false,
        });
    for settings in heartbeats.into_iter().chain(shape.telemetry.clone()) {
        let index = activities.len() as u8;
        activities.push(Box::new(Telemetry::new(settings, index, assignment)));
    }

    if let Some(reports) = &shape.reports {
        let index = activities.len() as u8;
        activities.push(Box::new(Reports::telemetry(
            reports.every.micros(),
            index,
            assignment,
        )));
    }

    // Must precede the shadow activity, which consumes every shadow response.
    if let Some(settings) = shape.desired.clone() {
        let index = activities.len() as u8;
        activities.push(Box::new(Desired::new(settings, index, assignment)));
    }
    if shape.session.applies_configuration {
        let index = activities.len() as u8;
        activities.push(Box::new(Configuration::new(index, assignment)));
    }
    if let Some(settings) = shape.broadcast.clone() {
        let index = activities.len() as u8;
        activities.push(Box::new(Broadcast::new(settings, index, assignment)));
    }
    if let Some(settings) = shape.silence.clone() {
        let index = activities.len() as u8;
        activities.push(Box::new(Silence::new(settings, index, assignment)));
    }

    let flapping = shape.flapping.clone().map(ChurnKind::Flapping);
    let storm = shape.storm.clone().map(ChurnKind::Storm);
    for kind in flapping.into_iter().chain(storm) {
        activities.push(Box::new(Churn::new(kind, assignment)));
    }

    // Must precede the shadow activity too.
    if let Some(settings) = shape.burst.clone() {
        let index = activities.len() as u8;
        activities.push(Box::new(Burst::new(settings, index, assignment)));
    }
    if let Some(settings) = shape.shadow.clone() {
        let index = activities.len() as u8;
        activities.push(Box::new(Shadow::new(settings, index, assignment)));
    }
    activities
}
