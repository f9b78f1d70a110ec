//! The rules for wills, presence and takeovers: G6 to G8.
//!
//! Only its gateway knows how a connection ended. If the owner cannot reach the gateway, the grace
//! period decides about the will instead. Time bounds apply only while there is no fault.

use std::{ops::Range, time::Duration};

use umbel_core::device::Presence;

use super::Verdict;
use crate::history::{DeviceConnection, Disruption, Ending, Events};

/// The time for which elections, retries and reconnects continue after a fault.
const RECOVERY: Duration = Duration::from_secs(5);
/// The bound of G7.
const DETECTION: Duration = Duration::from_secs(1);

pub(super) fn check(events: &Events, verdict: &mut Verdict) {
    for (index, connection) in events.connections.iter().enumerate() {
        let mut later = events.connections.iter().skip(index + 1);
        let next = later
            .find(|next| next.device == connection.device)
            .map(|next| next.opened);
        let wills = events
            .wills
            .get(&connection.number)
            .map_or(&[][..], Vec::as_slice);
        let presence = events.presence.get(&connection.device).copied();
        let mut check = |rule, applies, holds| {
            verdict.check_if(
                rule,
                applies,
                holds,
                &format_args!(
                    "{connection:?}, wills {wills:?}, next connect {next:?}, {presence:?}"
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
            next.is_none(),
            presence == Some(expected),
        );
        check(
            "G6 an open connection has no will",
            is_open,
            wills.is_empty(),
        );
        check(
            "G8 a replaced connection closes",
            next.is_some(),
            connection.closed.is_some(),
        );
        check_ending(events, connection, wills, next, &mut check);
    }
}

/// A late CONNECT counts as a reconnect within the grace period. Its own will then announces the device's absence.
fn has_will_of_rival(events: &Events, connection: &DeviceConnection) -> bool {
    let rivals = events
        .failed_connects
        .iter()
        .filter(|(device, _)| connection.has_rival && *device == connection.device);
    rivals
        .filter_map(|(_, number)| events.wills.get(number)?.first())
        .any(|at| *at > connection.opened)
}

/// `next` is the time of the device's next connection.
fn check_ending(
    events: &Events,
    connection: &DeviceConnection,
    wills: &[Duration],
    next: Option<Duration>,
    check: &mut dyn FnMut(&'static str, bool, bool),
) {
    let Some((ended, ending)) = connection.ended else {
        return;
    };
    let is_calm = |until| disruptions(events, ended..until).next().is_none();
    let is_reachable = |time| {
        disruptions(events, time).all(|fault| !fault.unreachable.contains(&connection.gateway))
    };
    let is_reported = is_reachable(connection.opened..next.unwrap_or(Duration::MAX))
        && !next.is_some_and(|next| events.missing_links.contains(&(next, connection.gateway)));
    let (first, last) = (wills.first().copied(), wills.last().copied());

    let is_ungraceful = matches!(ending, Ending::Drop | Ending::Silence | Ending::TakeOver);
    check(
        "G6 an ungraceful end has a will",
        is_ungraceful && is_reported,
        first.is_some(),
    );
    let is_lost = next.is_none() && (is_ungraceful || ending == Ending::GatewayCrash);
    check(
        "G6 a device that stays away has a will",
        is_lost,
        first.is_some() || has_will_of_rival(events, connection),
    );
    check(
        "G6 a DISCONNECT has no will",
        ending == Ending::Disconnect && is_reported && !connection.has_rival,
        first.is_none(),
    );
    let before_crash = connection.opened..ended.saturating_sub(Duration::from_millis(20));
    let is_back = ending == Ending::GatewayCrash
        && is_reachable(before_crash)
        && !connection.has_rival
        && next.is_some_and(|next| next + DETECTION < ended + events.grace);
    check(
        "G6 a reconnect within the grace period has no will",
        is_back,
        first.is_none(),
    );
    check(
        "G6 a will arrives once",
        last.is_some_and(is_calm),
        wills.len() == 1,
    );

    for (rule, applies, since, detected) in [
        (
            "G7 a closed socket is detected in time",
            Ending::Drop,
            Some(ended),
            first,
        ),
        (
            "G7 silence is detected in time",
            Ending::Silence,
            Some(ended + connection.keep_alive * 3 / 2),
            first,
        ),
        (
            "G8 a takeover is immediate",
            Ending::TakeOver,
            next,
            connection.closed,
        ),
    ] {
        let deadline = since.map(|since| since + DETECTION);
        check(
            rule,
            ending == applies && deadline.is_some_and(is_calm),
            detected.is_some() && detected <= deadline,
        );
    }
}

fn disruptions(events: &Events, time: Range<Duration>) -> impl Iterator<Item = &Disruption> {
    let faults = events.disruptions.iter();
    faults.filter(move |fault| {
        fault.time.start <= time.end && fault.time.end + RECOVERY >= time.start
    })
}
