//! What every black-box test needs: the nodes of `umbel-testbed` with patience, and the programs that people use.
//!
//! Tests here see the system only from outside, through ports and processes. Ports are 0, waiting is for a state and
//! never for a time, and nothing outlives its test.
#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test harness fails by panicking"
)]

mod cluster;
mod configured_node;
mod deploy;
mod events;
mod https;
mod member;
mod mqtt;
mod node;
mod postgres;
mod programs;
mod receiver;
mod servers;
mod session;
mod site_proxy;

use std::{fmt::Display, time::Duration};

pub use cluster::{Cluster, Plan};
pub use configured_node::{Authority, Served};
pub use deploy::{compare, deploy};
pub use events::Events;
pub use https::{Exchange, Https};
pub use member::Member;
pub use mqtt::{Wire, connect_packet, framed};
pub use node::{Endpoints, Node};
pub use postgres::{Postgres, psql};
pub use programs::{
    Output, Running, campaign, mosquitto, mosquitto_pub, mosquitto_sub, outcome, program, python,
    python_beside, schemathesis, search_path, umbel,
};
pub use receiver::{Received, Receiver, Reply};
pub use servers::{Server, tansu, venv};
pub use session::{Message, Session, Will};
pub use site_proxy::Line;
pub use umbel_testbed::{
    Outcome, SlowDisk,
    http::{Answer, request},
};

/// The one patience knob: how long any state may take to come on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Waits until `state` gives a value. `why` says in the failure what did not come.
pub fn eventually<T>(why: impl Display, mut state: impl FnMut() -> Option<T>) -> T {
    umbel_testbed::until(PATIENCE, why, || Ok(state())).unwrap()
}
