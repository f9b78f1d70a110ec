//! Node records in the cluster map.

use std::{fmt, net::SocketAddr};

use serde::{Deserialize, Serialize};

use super::command::ClusterCommandError;
use crate::time::Timestamp;

/// Maximum length of a zone label, a version or a client address.
const TEXT_BYTES_MAX: usize = 255;

/// The roles of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// May vote in the meta group.
    pub voter: bool,
    /// May hold shard replicas.
    pub shards: bool,
    /// Accepts client connections.
    pub gateway: bool,
}

impl Default for Roles {
    fn default() -> Self {
        Self {
            voter: true,
            shards: true,
            gateway: true,
        }
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = [
            (self.voter, "voter"),
            (self.shards, "shards"),
            (self.gateway, "gateway"),
        ];
        let mut separator = "";
        for (_, name) in names.into_iter().filter(|(has_role, _)| *has_role) {
            write!(f, "{separator}{name}")?;
            separator = ",";
        }
        Ok(())
    }
}

/// The lifecycle state of a node. The variant order is part of the storage format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeState {
    /// Has an ID and a certificate, but has not reported yet.
    Joining,
    Active,
    /// Is handing over its shards and clients. Keeps its replicas.
    Draining,
    /// Owns no shards, and can be stopped, removed or undrained.
    Drained,
    /// Permanently removed. The ID is never reused.
    Removed,
    /// Is moving its replicas and its data to other nodes before removal. Since release 0.2.0.
    Leaving,
}

impl NodeState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Removed => "removed",
            Self::Leaving => "leaving",
        }
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The network addresses of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The TCP address for other nodes.
    pub link: SocketAddr,
    /// The UDP address for gossip.
    pub gossip: SocketAddr,
    /// The address that redirected clients receive (MQTT 5 server reference).
    pub client: Option<String>,
}

/// The properties that a node declares when it joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    pub addresses: Addresses,
    /// The failure domain. Nodes in one zone may fail together.
    pub zone: String,
    pub roles: Roles,
    pub version: String,
}

impl Profile {
    /// Rejects values that are too long to store or unsafe to print.
    pub(super) fn check(&self) -> Result<(), ClusterCommandError> {
        check_text("zone", &self.zone)?;
        check_text("version", &self.version)?;
        self.addresses.check()
    }
}

impl Addresses {
    pub(super) fn check(&self) -> Result<(), ClusterCommandError> {
        if self.link.port() == 0 || self.gossip.port() == 0 {
            return Err(ClusterCommandError::Invalid {
                subject: "address".into(),
            });
        }
        if self.link.ip().is_unspecified() || self.gossip.ip().is_unspecified() {
            return Err(ClusterCommandError::Invalid {
                subject: "address".into(),
            });
        }
        check_text("client address", self.client.as_deref().unwrap_or("unused"))
    }
}

pub(super) fn check_text(field: &'static str, text: &str) -> Result<(), ClusterCommandError> {
    if text.len() > TEXT_BYTES_MAX || text.chars().any(char::is_control) {
        return Err(ClusterCommandError::Invalid {
            subject: field.into(),
        });
    }
    Ok(())
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Declared by the node. Operators can change it.
    pub profile: Profile,
    pub state: NodeState,
    pub admitted_at: Timestamp,
}

impl Node {
    /// Returns whether the node can be assigned shards or a vote.
    pub fn is_active(&self) -> bool {
        self.state == NodeState::Active
    }

    /// Returns whether the node is draining or drained.
    pub fn is_drained(&self) -> bool {
        matches!(self.state, NodeState::Draining | NodeState::Drained)
    }

    /// Returns `true` unless the node was removed.
    pub fn is_member(&self) -> bool {
        self.state != NodeState::Removed
    }
}
