//! Commands to a device that has a profile.

use super::*;
use crate::{
    changes::{Author, AuthorKind},
    contracts::Contract,
    device::{Presence, Reason},
    profiles::{CommandResponse, Profile},
};

const SPEC: &str = r#"{"commands": {
    "open": {"topic": "x/{device}/in/open", "payload": {}, "answer": "door", "timeout": "1m"},
    "beep": {"topic": "x/{device}/in/beep", "payload": {}},
    "later": {"topic": "x/{device}/in/later", "payload": {}, "queue": true},
    "tune": {"topic": "x/{device}/in/tune", "desired": "settings", "payload": "{parameters}", "parameters": {
        "audio": {"type": "boolean", "default": true}, "volume": {"type": "integer", "default": 5}}},
    "set": {"topic": "x/{device}/in/set", "desired": true, "payload": "{parameters}", "parameters": {"n": {"type": "integer"}}}
}}"#;

impl Fixture {
    fn with_profile() -> Self {
        let mut world = Self::new();
        let profile = Profile::from_spec(&name("p"), &crate::json::members(SPEC).unwrap());
        world.rows.profile = Some(Arc::new(profile.unwrap()));
        world
    }

    fn send_command(
        &mut self,
        id: &str,
        command: &str,
        parameters: &Value,
    ) -> Result<Status, String> {
        let parameters =
            crate::json::Json::Object(crate::json::members(&parameters.to_string()).unwrap());
        let invocation = Invocation {
            command: Catalog::default().command(&name(command), Some(&parameters)),
            delivery: Delivery::UntilAnswered,
            start_timeout: 10 * MINUTE,
            timeout: None,
            sender: String::new(),
            annotations: String::new(),
            is_from_user: false,
        };
        let reply = self.request(Request::Invoke(name(id), Box::new(invocation)));
        reply
            .map(|reply| reply.executions[0].status)
            .map_err(|error| error.message)
    }

    fn answer(&mut self, key: &str) {
        let response = CommandResponse {
            keys: vec![key.to_owned()],
            failure: None,
            payload: String::new(),
        };
        self.request(Request::Answer(response)).unwrap();
    }

    fn store_state(&mut self, state: &Value) {
        let update = json!({"state": state}).to_string();
        self.write_shadow(Effect::Shadow(ShadowKind::Classic, update.into()));
    }

    fn statuses(&self) -> Vec<Status> {
        self.rows
            .executions
            .values()
            .map(|execution| execution.status)
            .collect()
    }

    fn set_presence(&mut self, presence: Presence) {
        let record = self.rows.record.as_mut().unwrap();
        (record.presence, record.session) = (presence, None);
        self.tracker
            .on_activity(&d(), Activity::Connected, self.defined.now);
        self.advance(Duration::from_secs(1));
    }
}

#[test]
fn a_command_is_published_once_despite_reconnects_and_failovers() {
    let mut world = Fixture::with_profile();
    for id in ["a", "b"] {
        assert_eq!(world.send_command(id, "open", &json!({})), Ok(Status::Sent));
    }
    assert_eq!(world.topics(), "open open");
    world.fail_over();
    world.set_presence(Presence::Online);
    world.answer("window");
    world.answer("door");
    assert_eq!(world.statuses(), [Status::Succeeded, Status::Sent]);
    world.advance(MINUTE);
    assert_eq!(world.statuses(), [Status::Succeeded, Status::TimedOut]);
    assert_eq!(world.topics(), "");
}

#[test]
fn a_session_keeps_no_command_that_was_canceled_or_has_timed_out() {
    for is_canceled in [true, false] {
        let mut world = Fixture::with_profile();
        let has_command = |world: &Fixture| {
            let mut queued = world.queued.iter();
            queued.any(|message| message.topic == "x/d/in/open")
        };
        world.send_command("c", "open", &json!({})).unwrap();
        assert!(has_command(&world));

        if is_canceled {
            let cancel = Request::Cancel {
                source: Source::Command(name("c")),
                force: true,
                expected_version: None,
                details: None,
            };
            world.request(cancel).unwrap();
        } else {
            world.advance(MINUTE);
        }
        assert!(!has_command(&world), "{is_canceled}");
    }
}

#[test]
fn only_a_queued_command_waits_for_an_offline_device() {
    let mut world = Fixture::with_profile();
    assert_eq!(
        world.send_command("a", "beep", &json!({})),
        Ok(Status::Succeeded)
    );
    world.set_presence(Presence::Offline);
    assert_eq!(
        world.send_command("b", "beep", &json!({})),
        Ok(Status::Failed)
    );
    assert_eq!(
        world.send_command("c", "later", &json!({})),
        Ok(Status::Queued)
    );
    assert_eq!(world.topics(), "beep beep");
    world.set_presence(Presence::Online);
    assert_eq!(world.topics(), "later");
    assert!(
        world
            .send_command("d", "bep", &json!({}))
            .unwrap_err()
            .contains("expected one of beep")
    );
    assert_eq!(world.statuses().len(), 3);
}

#[test]
fn a_response_is_awaited_from_a_silent_device_but_not_a_disconnected_one() {
    let mut world = Fixture::with_profile();
    world.set_presence(Presence::Offline);
    assert_eq!(
        world.send_command("a", "open", &json!({})),
        Ok(Status::Failed)
    );
    assert_eq!(world.topics(), "");
    world.rows.record.as_mut().unwrap().reason = Reason::HeartbeatLate;
    assert_eq!(
        world.send_command("b", "open", &json!({})),
        Ok(Status::Sent)
    );
    assert_eq!(world.topics(), "open");
    world.answer("door");
    assert_eq!(world.statuses(), [Status::Failed, Status::Succeeded]);
}

#[test]
fn desired_state_is_stored_before_it_is_sent_and_in_the_order_of_its_commands() {
    let mut world = Fixture::with_profile();
    for (id, n) in [("a", 1), ("b", 2)] {
        assert_eq!(
            world.send_command(id, "set", &json!({"n": n})),
            Ok(Status::Queued)
        );
    }
    for n in [1, 2] {
        assert!(world.published.is_empty() && world.effects.len() == 1);
        let (key, effect) = world.effects.remove(0);
        let update = json!({"state": {"desired": {"n": n}}}).to_string();
        assert_eq!(effect, Effect::Shadow(ShadowKind::Classic, update.into()));
        world.commit(|batch| {
            batch
                .record_effect_outcome(&key, EffectOutcome::Done)
                .unwrap();
        });
        assert_eq!(
            world.published.pop(),
            Some(("set".to_owned(), json!({"n": n})))
        );
    }
}

#[test]
fn a_rollout_uses_the_profile_topic() {
    let mut world = Fixture::with_profile();
    world.start("r", &json!({"action": {"command": {"name": "beep"}}}));
    assert_eq!(
        (world.topics().as_str(), world.first().0),
        ("beep", Status::Succeeded)
    );
}

#[test]
fn a_relayed_device_gets_commands_unless_offline_was_announced() {
    for (announced, status) in [("Nothing", Status::Sent), ("Offline", Status::Failed)] {
        let mut world = Fixture::with_profile();
        world.set_presence(Presence::Offline);
        let record = world.rows.record.as_mut().unwrap();
        record.relay_state = serde_json::from_value(json!({"announced": announced})).unwrap();
        assert_eq!(world.send_command("a", "open", &json!({})), Ok(status));
    }
}

#[test]
fn a_shadow_rollout_and_the_rollback_of_a_first_value_reach_the_device() {
    let mut world = Fixture::with_profile();
    let action = json!({"shadow": {"desired": {"settings": {"audio": false}}}});
    let message = |audio: bool| ("tune".to_owned(), json!({"audio": audio, "volume": 5}));
    world.start("r", &json!({"action": action}));
    world.apply_effects();
    assert_eq!(world.published, [message(false)]);

    world.defined.control(RolloutOperation::RollBack).unwrap();
    world.advance(Duration::ZERO);
    world.apply_effects();
    assert_eq!(world.published, [message(false), message(true)]);
}

#[test]
fn a_rollback_sends_its_command_after_a_crash_that_follows_its_write() {
    let mut world = Fixture::with_profile();
    let action = json!({"shadow": {"desired": {"settings": {"audio": false}}}});
    world.start("r", &json!({"action": action}));
    world.apply_effects();
    world.published.clear();

    world.defined.control(RolloutOperation::RollBack).unwrap();
    world.advance(Duration::ZERO);
    let (_, effect) = world.effects.pop().unwrap();
    world.write_shadow(effect);
    for _ in 0..2 {
        world.fail_over();
        world.apply_effects();
    }

    let defaults = json!({"audio": true, "volume": 5});
    assert_eq!(world.published, [("tune".to_owned(), defaults)]);
    assert_eq!(world.shown("r"), "reverted");
}

#[test]
fn a_rollout_sends_its_command_after_a_crash_that_follows_its_write() {
    // Neither a removal nor a value that is already reported needs a confirmation.
    for audio in [Value::Null, Value::Bool(true)] {
        let mut world = Fixture::with_profile();
        world.store_state(&json!({
            "desired": {"settings": {"audio": false}},
            "reported": {"settings": {"audio": true}},
        }));
        let action = json!({"shadow": {"desired": {"settings": {"audio": audio}}}});
        world.start("r", &json!({"action": action}));

        let (_, effect) = world.effects.pop().unwrap();
        world.write_shadow(effect);
        for _ in 0..2 {
            world.fail_over();
            world.apply_effects();
        }

        let settings = json!({"audio": true, "volume": 5});
        assert_eq!(world.published, [("tune".to_owned(), settings)], "{audio}");
        assert_eq!(world.shown("r"), "succeeded");
    }
}

#[test]
fn a_rollout_sends_nothing_to_a_device_that_already_has_the_state() {
    let mut world = Fixture::with_profile();
    let state = json!({"settings": {"audio": false}});
    world.store_state(&json!({"desired": state, "reported": state}));

    world.start("r", &json!({"action": {"shadow": {"desired": state}}}));
    assert!(world.effects.is_empty() && world.published.is_empty());
    assert_eq!(world.shown("r"), "succeeded");
}

#[test]
fn the_rollback_of_a_rejected_change_sends_no_command() {
    let mut world = Fixture::with_profile();
    let action = json!({"shadow": {"desired": {"settings": {"audio": false}}}});
    world.start("r", &json!({"action": action}));
    let (key, _) = world.effects.pop().unwrap();
    let outcome = EffectOutcome::Refused("too large".to_owned());
    world.commit(|batch| batch.record_effect_outcome(&key, outcome).unwrap());

    world.defined.control(RolloutOperation::RollBack).unwrap();
    world.advance(Duration::ZERO);
    world.apply_effects();
    assert_eq!(world.topics(), "");
}

#[test]
fn a_revert_stores_the_default_of_a_removed_parameter() {
    let profile = Fixture::with_profile().rows.profile.unwrap();
    let parse = |text: &str| crate::json::members(text).unwrap();
    let before = parse(r#"{"n": 1, "settings": {"audio": false}}"#);
    assert_eq!(
        profile.reset_removed(&before, parse("{}")),
        parse(r#"{"settings": {"audio": true}}"#)
    );
}

#[test]
fn the_schema_applies_to_the_defaults_of_a_command() {
    let schema = r#"{"properties": {"settings": {"properties": {"audio": {"const": false}}}}}"#;
    for only_warns in [false, true] {
        let mut world = Fixture::with_profile();
        world.rows.contract = Some(Arc::new(Contract {
            schema: Some(crate::json::Json::Object(
                crate::json::members(schema).unwrap(),
            )),
            only_warns,
            ..Contract::default()
        }));
        let result = world.send_command("a", "tune", &json!({"volume": 1}));
        assert_eq!(
            result.is_err_and(|error| error.contains("/settings/audio")),
            !only_warns
        );
        assert_eq!(
            world.send_command("b", "tune", &json!({"audio": false})),
            Ok(Status::Queued)
        );
    }
}

#[test]
fn the_sender_of_a_command_is_the_author_of_its_state() {
    for kind in [AuthorKind::User, AuthorKind::App, AuthorKind::Rollout] {
        let mut world = Fixture::with_profile();
        let author = Author::new(kind, "anna");
        let parameters = crate::json::members(r#"{"n": 1}"#).unwrap();
        let invocation = Invocation::for_profile(name("set"), &parameters, MINUTE, &author);
        world
            .request(Request::Invoke(name("a"), Box::new(invocation)))
            .unwrap();
        assert_eq!(world.tracker.sender(&world.effects[0].0), Some(author));
    }
}

/// Only a caller without a device scope can create a rollout.
#[test]
fn an_alias_forwards_rollouts_and_the_state_from_a_site_link() {
    let mut world = Fixture::with_profile();
    let profile = Arc::get_mut(world.rows.profile.as_mut().unwrap()).unwrap();
    profile.naming_rule.prefix.push_str("valve-");

    let action = json!({"command": {"name": "beep"}});
    world.start("r", &json!({"targets": {"query": "*"}, "action": action}));
    assert_eq!(world.topics(), "beep");

    let sent = world.send_command("restore_1", "set", &json!({"n": 1}));
    assert_eq!(sent, Ok(Status::Queued));
}
