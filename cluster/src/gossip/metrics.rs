//! Names of the metrics of gossip.

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};

use super::{encryption::PacketError, event::MembershipEvent};

/// Packets, by `direction`: in (accepted), out.
pub const PACKETS: &str = "umbel_gossip_packets_total";
/// Rejected packets, by `reason`.
pub const REFUSED: &str = "umbel_gossip_refused_total";
/// Members of the cluster as gossip sees them, this node not counted, by `state`: alive, down.
pub const MEMBERS: &str = "umbel_gossip_members";
/// Membership events, by `kind`: up, down, again (a peer restarted or rejoined), renewed (this node
/// was declared dead), doubted (down reports from a peer that had just rejoined were ignored).
pub const MEMBERSHIP_EVENTS: &str = "umbel_gossip_notices_total";

/// Registers the metric descriptions.
pub fn describe() {
    describe_counter!(PACKETS, "Gossip packets, by direction");
    describe_counter!(REFUSED, "Gossip packets rejected, by reason");
    describe_gauge!(MEMBERS, "Other nodes known through gossip, by state");
    describe_counter!(
        MEMBERSHIP_EVENTS,
        "Membership changes detected by gossip, by kind"
    );
}

/// Pre-registered metric handles.
pub(super) struct Meters {
    packets_in: Counter,
    packets_out: Counter,
    refused: [(PacketError, Counter); PacketError::ALL.len()],
    events: [(MembershipEvent, Counter); MembershipEvent::ALL.len()],
    alive: Gauge,
    down: Gauge,
}

impl Meters {
    pub(super) fn new() -> Self {
        Self {
            packets_in: counter!(PACKETS, "direction" => "in"),
            packets_out: counter!(PACKETS, "direction" => "out"),
            refused: PacketError::ALL
                .map(|error| (error, counter!(REFUSED, "reason" => error.name()))),
            events: MembershipEvent::ALL
                .map(|event| (event, counter!(MEMBERSHIP_EVENTS, "kind" => event.name()))),
            alive: gauge!(MEMBERS, "state" => "alive"),
            down: gauge!(MEMBERS, "state" => "down"),
        }
    }

    pub(super) fn count_received(&self, outcome: Result<(), PacketError>) {
        match outcome {
            Ok(()) => self.packets_in.increment(1),
            Err(error) => {
                for (_, counter) in self.refused.iter().filter(|(reason, _)| *reason == error) {
                    counter.increment(1);
                }
            },
        }
    }

    pub(super) fn sent(&self) {
        self.packets_out.increment(1);
    }

    pub(super) fn count_membership_event(&self, event: MembershipEvent) {
        for (_, counter) in self.events.iter().filter(|(kind, _)| *kind == event) {
            counter.increment(1);
        }
    }

    pub(super) fn set_member_counts(&self, alive: usize, down: usize) {
        let to_gauge_value = |number: usize| f64::from(u32::try_from(number).unwrap_or(u32::MAX));
        self.alive.set(to_gauge_value(alive));
        self.down.set(to_gauge_value(down));
    }
}
