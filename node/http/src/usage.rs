//! Recent resource usage and message rates of the nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::time::Moment;

/// The recent usage of all nodes.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct ClusterUsage {
    /// The time between two samples.
    pub interval_seconds: u64,
    /// The nodes that responded, sorted by ID.
    pub items: Vec<NodeUsage>,
    /// The other nodes. Until every node runs release 0.3, only the responding node has samples.
    pub missing_nodes: Vec<u64>,
}

/// The recent usage of one node.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeUsage {
    /// The node ID.
    pub node: u64,
    /// Oldest first.
    pub samples: Vec<UsageSample>,
}

/// The usage of a node at one time.
#[derive(Debug, Serialize, ToSchema)]
pub struct UsageSample {
    /// The time, rounded to a multiple of the interval.
    pub at: Moment,
    /// The measurements.
    #[serde(flatten)]
    pub usage: Usage,
}

// Nodes exchange this type as bincode: a change of its fields needs a new message.
/// Measurements of a node. Null means unknown. Rates are averages since the previous sample.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    /// The CPU load of the process. 1 is one fully used core.
    #[schema(required)]
    pub cpu_cores_used: Option<f64>,
    /// Number of cores that the process can use.
    #[schema(required)]
    pub cpu_cores: Option<u64>,
    /// The resident memory of the process.
    #[schema(required)]
    pub memory_bytes: Option<u64>,
    /// The machine's memory, or the cgroup v2 limit if that is lower.
    #[schema(required)]
    pub memory_total_bytes: Option<u64>,
    /// The available space on the file system of the data folder.
    #[schema(required)]
    pub disk_free_bytes: Option<u64>,
    /// The size of that file system.
    #[schema(required)]
    pub disk_total_bytes: Option<u64>,
    /// Number of connected MQTT clients.
    #[schema(required)]
    pub connections: Option<u64>,
    /// The rate of messages received from MQTT clients.
    #[schema(required)]
    pub received_per_second: Option<f64>,
    /// The rate of messages sent to MQTT clients.
    #[schema(required)]
    pub sent_per_second: Option<f64>,
    /// The rate of dropped messages.
    #[schema(required)]
    pub dropped_per_second: Option<f64>,
}
