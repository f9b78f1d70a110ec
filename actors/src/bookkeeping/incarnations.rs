//! Interned gateway incarnations.
//!
//! An incarnation is one run of a gateway's process. Interning maps it to a small number that fits
//! next to a device's presence.

use std::fmt;

use parking_lot::RwLock;
use umbel_core::{
    device::{DeviceRecord, Link, Session},
    ids::NodeId,
};
use umbel_storage::nodes::{Boot, Nodes, Reachability};

/// One run of a gateway's process. Its connections end with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Incarnation {
    pub(crate) node: NodeId,
    pub(crate) boot: u64,
}

impl Incarnation {
    pub(crate) fn from_session(session: &Session) -> Self {
        Self {
            node: session.gateway,
            boot: session.gateway_boot,
        }
    }

    /// Returns the gateway of the record's connection, if the connection may still be open.
    pub(crate) fn from_record(record: &DeviceRecord) -> Option<Self> {
        let session = record.session.as_ref()?;
        match session.link {
            Link::Up | Link::Lost { .. } => Some(Self::from_session(session)),
            Link::Down { .. } => None,
        }
    }

    /// Returns `false` for records of releases that did not store the gateway.
    pub(crate) const fn is_known(self) -> bool {
        self.node.0 != 0
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.node, self.boot)
    }
}

/// The liveness of a gateway incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// Connected, or unreachable but not confirmed dead.
    Alive,
    /// Its process is gone.
    Gone,
    /// Not a known node of this cluster.
    Unknown,
}

/// Evaluates a gateway's liveness from the local peer list.
pub(crate) fn check_liveness(incarnation: Incarnation, nodes: &dyn Nodes) -> Liveness {
    if incarnation.node == nodes.me() {
        return if incarnation.boot == nodes.boot().0 {
            Liveness::Alive
        } else {
            Liveness::Gone
        };
    }

    let peers = nodes.peers();
    let Some(peer) = peers.iter().find(|peer| peer.node == incarnation.node) else {
        return Liveness::Unknown;
    };

    let is_replaced = peer.boot.is_some_and(|boot| boot.0 > incarnation.boot);
    if peer.reachability == Reachability::Gone || is_replaced {
        Liveness::Gone
    } else {
        Liveness::Alive
    }
}

/// Returns `true` if the gateway is unreachable or gone. A client that reconnects through another
/// node meanwhile is not a takeover.
pub(crate) fn is_cut_off(incarnation: Incarnation, nodes: &dyn Nodes) -> bool {
    if check_liveness(incarnation, nodes) != Liveness::Alive {
        return true;
    }
    let peers = nodes.peers();
    let peer = peers.iter().find(|peer| peer.node == incarnation.node);
    peer.is_some_and(|peer| peer.reachability != Reachability::Connected)
}

/// Returns `true` if exactly this incarnation is connected. Restored records may name later boots
/// than exist.
pub(crate) fn is_linked(incarnation: Incarnation, nodes: &dyn Nodes) -> bool {
    if incarnation.node == nodes.me() {
        return incarnation.boot == nodes.boot().0;
    }
    let peers = nodes.peers();
    let peer = peers.iter().find(|peer| peer.node == incarnation.node);
    peer.is_some_and(|peer| {
        peer.reachability == Reachability::Connected && peer.boot == Some(Boot(incarnation.boot))
    })
}

/// Interning table. It grows by one entry per observed node start and is never cleared.
#[derive(Debug, Default)]
pub(crate) struct Incarnations(RwLock<Vec<Incarnation>>);

/// No connection.
pub(crate) const NO_INCARNATION: u32 = 0;

impl Incarnations {
    /// Interns an incarnation. Numbers start at 1.
    pub(crate) fn intern(&self, incarnation: Incarnation) -> u32 {
        let existing = interned_number(&self.0.read(), incarnation);
        if let Some(number) = existing {
            return number;
        }
        let mut incarnations = self.0.write();
        if let Some(number) = interned_number(&incarnations, incarnation) {
            return number;
        }
        incarnations.push(incarnation);
        u32::try_from(incarnations.len()).unwrap_or(NO_INCARNATION)
    }

    pub(crate) fn resolve(&self, number: u32) -> Option<Incarnation> {
        let index = usize::try_from(number).ok()?.checked_sub(1)?;
        self.0.read().get(index).copied()
    }
}

fn interned_number(incarnations: &[Incarnation], incarnation: Incarnation) -> Option<u32> {
    // Search from the end, because most clients use the latest incarnation.
    let index = incarnations
        .iter()
        .rposition(|other| *other == incarnation)?;
    u32::try_from(index + 1).ok()
}
