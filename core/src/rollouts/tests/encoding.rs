//! The fields of executions that share a position in the encoding.

use super::*;
use crate::extensions::tests::{encode, round_trip, unknown_field};

fn only_execution(world: &mut Fixture) -> &mut Execution {
    world.rows.executions.values_mut().next().unwrap()
}

fn command() -> Execution {
    let mut world = Fixture::new();
    world.invoke("c", Delivery::UntilAnswered).unwrap();
    only_execution(&mut world).clone()
}

#[test]
fn a_wait_is_stored_as_the_code_of_a_job() {
    for (wait, code) in [
        (JobWait::OtherUpdate, "AWAITING_OTHER_UPDATE"),
        (JobWait::Version, "AWAITING_VERSION"),
        (JobWait::Registry, "RECORDING_VERSION"),
    ] {
        let job = Execution {
            task: Task::Job(None),
            ..command()
        };
        let waiting = Execution {
            wait: Some(wait),
            ..job.clone()
        };
        let with_code = |execution| Execution {
            code: Some(code.to_owned()),
            ..execution
        };
        assert_eq!(encode(&waiting), encode(&with_code(job)));
        assert_eq!(round_trip(&waiting), waiting);
        assert_eq!(waiting.shown_code().as_deref(), Some(code));

        // A device can answer a command with any code.
        let answered = with_code(command());
        assert_eq!(round_trip(&answered), answered);
    }
}

#[test]
fn a_user_as_the_sender_is_stored_in_the_annotations() {
    let invocation = command().invocation().unwrap().clone();
    let from_user = Invocation {
        is_from_user: true,
        ..invocation.clone()
    };
    let stored = Invocation {
        annotations: "user".to_owned(),
        ..invocation
    };
    assert_eq!(encode(&from_user), encode(&stored));
    assert_eq!(round_trip(&from_user), from_user);
}

#[test]
fn an_unknown_field_survives_the_result_of_a_command() {
    let mut world = Fixture::new();
    world.invoke("c", Delivery::UntilAnswered).unwrap();
    let stored = only_execution(&mut world);
    stored.extensions = unknown_field();
    *stored = round_trip(stored);
    assert!(hex::encode(encode(stored)).ends_with("01fbe703020178"));

    world.fail_over();
    assert_eq!(world.respond("c", "SUCCEEDED"), Ok(Status::Succeeded));
    let rewritten = round_trip(only_execution(&mut world));
    assert_eq!(rewritten.status, Status::Succeeded);
    assert_eq!(rewritten.extensions, unknown_field());
}

#[test]
fn the_time_of_a_fallback_is_a_tagged_field() {
    let repeat = Execution {
        fell_back_at: Some(Timestamp::from_millis(7)),
        ..command()
    };
    assert!(hex::encode(encode(&repeat)).ends_with("01010107"));
    assert_eq!(round_trip(&repeat), repeat);
}

#[test]
fn the_scope_of_the_sender_is_a_tagged_field() {
    let scoped = Execution {
        sender_scope: Some(Box::new(Query::parse("id:d").unwrap())),
        ..command()
    };
    assert!(hex::encode(encode(&scoped)).ends_with("0102050469643a64"));
    assert_eq!(round_trip(&scoped), scoped);
}

#[test]
fn a_site_gets_a_command_without_its_tagged_fields() {
    let plain = command();
    let extended = Execution {
        extensions: unknown_field(),
        ..plain.clone()
    };
    let sent = |execution| encode(&SiteCommand::new(execution, plain.queued_at).unwrap());
    assert_eq!(sent(&extended), sent(&plain));
}
