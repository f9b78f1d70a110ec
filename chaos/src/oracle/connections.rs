//! The rules for wills, presence and takeovers: G6 to G8.
//!
//! Only its gateway knows how a connection ended. If the owner cannot reach the gateway, the grace
//! period decides about the will instead. Time bounds apply only while there is no fault.

use std::time::Duration;

use umbel_core::device::Presence;

use super::Verdict;
use crate::history::{DeviceConnection, Ending, Events};

/// The bound of G7.
const DETECTION: Duration = Duration::from_secs(1);

pub(super) fn check(events: &Events, verdict: &mut Verdict) {
    for (index, connection) in events.connections.iter().enumerate() {
        let mut later_connections = events.connections.iter().skip(index + 1);
        let next_connect = later_connections
            .find(|next_connect| next_connect.device == connection.device)
            .map(|next_connect| next_connect.opened_at);
        let will_times = events
            .wills
            .get(&connection.number)
            .map_or(&[][..], Vec::as_slice);
        let presence = events.presence.get(&connection.device).copied();

        let mut check = |rule, is_applicable, is_satisfied| {
            verdict.check_if(
                rule,
                is_applicable,
                is_satisfied,
                &format_args!(
                    "{connection:?}, wills {will_times:?}, next connect {next_connect:?}, {presence:?}"
                ),
            );
        };

        let is_open = connection.ended.is_none();
        let expected = if is_open {
            Presence::Online
        } else {
            Presence::Offline
        };
        check(
            "G7 presence is accurate",
            next_connect.is_none(),
            presence == Some(expected),
        );
        check(
            "G6 an open connection has no will",
            is_open,
            will_times.is_empty(),
        );
        check(
            "G8 a replaced connection closes",
            next_connect.is_some(),
            connection.closed_at.is_some(),
        );

        check_ending(events, connection, will_times, next_connect, &mut check);
        check_detection(
            events,
            connection,
            will_times.first().copied(),
            next_connect,
            &mut check,
        );
        check_presence(events, connection, &mut check);
    }
}

/// A late CONNECT counts as a reconnect within the grace period. Its own will then announces the device's absence.
fn has_competing_will(events: &Events, connection: &DeviceConnection) -> bool {
    let competing_connects = events
        .failed_connects
        .iter()
        .filter(|(device, _)| connection.has_competing_connect && *device == connection.device);
    competing_connects
        .filter_map(|(_, number)| events.wills.get(number)?.first())
        .any(|at| *at > connection.opened_at)
}

/// `next_connect_at` is the time of the device's next connection.
fn check_ending(
    events: &Events,
    connection: &DeviceConnection,
    will_times: &[Duration],
    next_connect_at: Option<Duration>,
    check: &mut dyn FnMut(&'static str, bool, bool),
) {
    let Some((ended_at, end_reason)) = connection.ended else {
        return;
    };

    let is_fault_free = |until| events.is_fault_free(ended_at..until);
    let is_reachable = |time| events.is_reachable(connection.gateway, time);
    let is_reported = is_reachable(connection.opened_at..next_connect_at.unwrap_or(Duration::MAX))
        && !next_connect_at.is_some_and(|next_connect_at| {
            events
                .missing_links
                .contains(&(next_connect_at, connection.gateway))
        });
    let first_will_at = will_times.first().copied();
    let last_will_at = will_times.last().copied();

    let is_ungraceful = matches!(
        end_reason,
        Ending::Drop | Ending::Silence | Ending::TakeOver
    );
    check(
        "G6 an ungraceful end has a will",
        is_ungraceful && is_reported,
        first_will_at.is_some(),
    );

    let never_reconnects =
        next_connect_at.is_none() && (is_ungraceful || end_reason == Ending::GatewayCrash);
    check(
        "G6 a device that stays away has a will",
        never_reconnects,
        first_will_at.is_some() || has_competing_will(events, connection),
    );
    check(
        "G6 a DISCONNECT has no will",
        end_reason == Ending::Disconnect && is_reported && !connection.has_competing_connect,
        first_will_at.is_none(),
    );

    let before_crash = connection.opened_at..ended_at.saturating_sub(Duration::from_millis(20));
    let has_reconnected = end_reason == Ending::GatewayCrash
        && is_reachable(before_crash)
        && !connection.has_competing_connect
        && next_connect_at
            .is_some_and(|next_connect_at| next_connect_at + DETECTION < ended_at + events.grace);
    check(
        "G6 a reconnect within the grace period has no will",
        has_reconnected,
        first_will_at.is_none(),
    );
    check(
        "G7 a reconnect within the grace period is not offline",
        has_reconnected,
        offline_at(events, connection).is_none(),
    );

    check(
        "G6 a will arrives once",
        last_will_at.is_some_and(|last_will_at| {
            is_fault_free(last_will_at)
                || events.has_stable_owners(connection.opened_at..last_will_at)
        }),
        will_times.len() == 1,
    );
}

fn check_detection(
    events: &Events,
    connection: &DeviceConnection,
    first_will_at: Option<Duration>,
    next_connect_at: Option<Duration>,
    check: &mut dyn FnMut(&'static str, bool, bool),
) {
    let Some((ended_at, end_reason)) = connection.ended else {
        return;
    };
    let is_fault_free = |until| events.is_fault_free(ended_at..until);
    check(
        "G11 the gateway keeps a healthy connection",
        is_fault_free(ended_at) && !connection.has_competing_connect,
        end_reason != Ending::ClosedByGateway,
    );

    for (rule, expected_reason, since, detected_at) in [
        (
            "G7 a closed socket is detected in time",
            Ending::Drop,
            Some(ended_at),
            first_will_at,
        ),
        (
            "G7 silence is detected in time",
            Ending::Silence,
            Some(ended_at + connection.keep_alive * 3 / 2),
            first_will_at,
        ),
        (
            "G8 a takeover is immediate",
            Ending::TakeOver,
            next_connect_at,
            connection.closed_at,
        ),
    ] {
        let deadline = since.map(|since| since + DETECTION);
        check(
            rule,
            end_reason == expected_reason && deadline.is_some_and(is_fault_free),
            detected_at.is_some() && detected_at <= deadline,
        );
    }
}

fn offline_at(events: &Events, connection: &DeviceConnection) -> Option<Duration> {
    events
        .offline
        .get(&connection.device)?
        .get(&connection.epoch?)
        .copied()
}

/// Checks what the cluster reported while the device used the connection.
fn check_presence(
    events: &Events,
    connection: &DeviceConnection,
    check: &mut dyn FnMut(&'static str, bool, bool),
) {
    let ended_at = connection.ended.map_or(Duration::MAX, |(at, _)| at);
    let early_offline_at = offline_at(events, connection).filter(|at| *at < ended_at);
    // An owner cannot distinguish a gateway that is unreachable for the grace period from a dead one.
    let has_grace_expired = early_offline_at.is_some_and(|at| {
        let grace_start = (at + DETECTION).saturating_sub(events.grace);
        !events.is_reachable(connection.gateway, connection.opened_at..grace_start)
            && !events.is_fault_free(at..at)
    });
    check(
        "G7 a connected device is never offline",
        !has_grace_expired,
        early_offline_at.is_none(),
    );

    for read in &events.presence_reads {
        let is_connected = read.device == connection.device
            && connection.opened_at < read.time.start
            && read.time.end < ended_at;
        check(
            "G7 a connected device is read as online",
            is_connected
                && !connection.has_competing_connect
                && events.is_fault_free(read.time.clone()),
            read.presence == Presence::Online,
        );
    }
}
