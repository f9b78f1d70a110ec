//! `canceled`, `expired` and `skipped` mean that the device will not get the change.

use super::*;
use crate::{shadow, topic};

impl Fixture {
    /// Applies the pending shadow updates, as the device's actor does.
    pub(super) fn apply_effects(&mut self) {
        while let Some((key, effect)) = self.effects.pop() {
            self.write_shadow(effect);
            self.commit(|batch| {
                batch
                    .record_effect_outcome(&key, EffectOutcome::Done)
                    .unwrap();
            });
        }
    }

    pub(super) fn write_shadow(&mut self, effect: Effect) {
        let Effect::Shadow(kind, payload) = effect else {
            panic!("not a shadow update")
        };
        let request = shadow::Request {
            shadow: kind,
            verb: topic::Verb::Update,
            payload,
            origin: shadow::Origin::Http,
        };
        let outcome = shadow::handle(
            &d().as_device().unwrap(),
            &self.rows.shadow,
            &request,
            self.defined.now,
            &Rules::default().shadow_limits,
        );
        self.rows.shadow = outcome.next.unwrap();
        self.queued.extend(outcome.messages);
    }

    fn abort_queued(&mut self) {
        self.defined
            .control(RolloutOperation::Abort(Cancel::Queued))
            .unwrap();
        self.advance(Duration::ZERO);
        self.apply_effects();
    }

    fn count_queued(&self, suffix: &str) -> usize {
        let queued = self.queued.iter();
        queued
            .filter(|message| message.topic.ends_with(suffix))
            .count()
    }
}

/// A shadow update that waits for a device which is not connected.
fn pending_update() -> Fixture {
    let mut world = Fixture::new();
    world.rows.record = Some(DeviceRecord::new(Kind::Device, world.defined.now));
    let action = json!({"shadow": {"desired": {"mode": "night"}}});
    world.start("r", &json!({"action": action, "expires": "10m"}));
    world.apply_effects();
    assert_eq!(world.first().0, Status::Sent);
    assert_eq!(world.count_queued("/delta"), 1);
    world
}

#[test]
fn the_delta_of_a_canceled_or_expired_update_leaves_the_queue() {
    let mut world = pending_update();
    world.abort_queued();
    assert_eq!(world.first().0, Status::Canceled);
    assert_eq!(world.count_queued("/delta"), 0);

    let mut world = pending_update();
    world.advance(10 * MINUTE);
    world.advance(Duration::ZERO);
    world.apply_effects();
    assert_eq!(world.first().0, Status::Expired);
    assert_eq!(world.count_queued("/delta"), 0);
}

#[test]
fn the_notification_of_a_canceled_job_leaves_the_queue() {
    let mut world = Fixture::with_rollout(&json!({}));
    let has_document = |world: &Fixture| {
        let mut queued = world.queued.iter();
        queued.any(|message| String::from_utf8_lossy(&message.payload).contains("jobDocument"))
    };
    assert!(has_document(&world));
    world.abort_queued();
    assert_eq!(world.first().0, Status::Canceled);
    assert!(!has_document(&world));
}

#[test]
fn a_canceled_command_leaves_the_queue() {
    let mut world = Fixture::new();
    world.invoke("c", Delivery::UntilAnswered).unwrap();
    let request_count = |world: &Fixture| {
        let queued = world.queued.iter();
        queued
            .filter(|message| message.topic.contains("/request"))
            .count()
    };
    assert_eq!(request_count(&world), 1);
    let cancel = Request::Cancel {
        source: Source::Command(name("c")),
        force: false,
        expected_version: None,
        details: None,
    };
    world.request(cancel).unwrap();
    assert_eq!(request_count(&world), 0);
}

#[test]
fn the_timeout_of_a_change_starts_when_its_site_has_it() {
    let mut world = pending_update();
    world.rows.is_unsynced = true;
    let record = world.rows.record.as_mut().unwrap();
    record.presence = device::Presence::Online;
    record.evidence = device::Evidence::Site;
    world.fail_over();
    assert_eq!(world.first().0, Status::Sent);

    world.rows.is_unsynced = false;
    world.advance(MINUTE);
    assert_eq!(world.first().0, Status::InProgress);
}

#[test]
fn a_withdrawal_waits_a_day_for_the_site() {
    for (is_unsynced, expected) in [(false, Status::Canceled), (true, Status::Failed)] {
        let mut world = pending_update();
        world.rows.is_unsynced = true;
        world.abort_queued();
        world.advance(MINUTE);
        world.fail_over();
        assert_eq!(world.first().0, Status::Reverting);
        world.rows.is_unsynced = is_unsynced;
        world.advance(Duration::from_hours(24));
        assert_eq!(world.first().0, expected);
    }
}

#[test]
fn a_deleted_device_leaves_no_pending_update_in_its_shadow() {
    let mut world = pending_update();
    world.rows.record = None;
    world
        .tracker
        .on_activity(&d(), Activity::Record, world.defined.now);
    world.advance(Duration::ZERO);
    world.apply_effects();
    assert_eq!(world.first().0, Status::Skipped);
    assert!(world.rows.shadow.document().unwrap().delta().is_none());
}

#[test]
fn a_rollback_waits_for_the_site_and_drops_the_queued_delta() {
    let mut world = pending_update();
    world.rows.is_unsynced = true;
    world.defined.control(RolloutOperation::RollBack).unwrap();
    world.advance(Duration::ZERO);
    world.apply_effects();
    assert_eq!(world.first().0, Status::Reverting);
    world.rows.is_unsynced = false;
    world.advance(MINUTE);
    assert_eq!(world.first().0, Status::Reverted);
    assert_eq!(world.count_queued("/delta"), 0);
}
