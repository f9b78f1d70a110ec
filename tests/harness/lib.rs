//! Harness for black-box tests: wrappers for `umbel-testbed` nodes and for third-party clients.
//!
//! Tests use only ports and processes. They bind port 0, wait for conditions instead of sleeping,
//! and leave nothing running.

// Needed only for their features: see Cargo.toml.
use regex as _;
use tokio_stream as _;

mod clickhouse;
mod cluster;
mod configured_node;
mod delay_proxy;
mod deploy;
mod events;
mod https;
mod load;
mod member;
mod mqtt;
mod node;
mod postgres;
mod programs;
mod receiver;
mod s3;
mod servers;
mod session;
mod site_proxy;

use std::{fmt::Display, time::Duration};

pub use clickhouse::ClickHouseServer;
pub use cluster::{Cluster, ClusterOptions};
pub use configured_node::{ConfiguredNode, TestCa};
pub use delay_proxy::DelayProxy;
pub use deploy::{check_metric_labels, deploy};
pub use events::Events;
pub use https::{Exchange, Https};
pub use load::sized;
pub use member::Member;
pub use mqtt::{RawMqtt, connect_packet, framed};
pub use node::{Endpoints, Node};
pub use postgres::{Postgres, psql};
pub use programs::{
    BackgroundProcess, Output, campaign, mosquitto, mosquitto_pub, mosquitto_sub, outcome, program,
    python, schemathesis, search_path, spawn_python, umbel,
};
pub use receiver::{Received, Receiver, Reply};
pub use s3::S3Server;
pub use servers::{Server, tansu, venv};
pub use session::{Message, Session, Will};
pub use site_proxy::TcpProxy;
pub use umbel_testbed::{
    Outcome, SlowDisk,
    http::{HttpResponse, request},
};

/// Ends a wait that hangs. It exceeds the timeouts of the product, so that a retry can succeed.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(90);

/// Polls `poll` until it returns a value. `description` describes the condition in the timeout
/// message.
pub fn eventually<T>(description: impl Display, mut poll: impl FnMut() -> Option<T>) -> T {
    umbel_testbed::until(TEST_TIMEOUT, description, || Ok(poll())).unwrap()
}
