//! Umbel's device SDK and agent.
//!
//! It provisions the device and renews its certificate, rolls back configurations that fail, and runs commands and jobs at most
//! once. Its disk queue survives power failures and months without a network.
//!
//! All state of a device is stored in one directory. [`Provisioning`] sets it up, a [`Client`] uses it, and [`Status`] reads it,
//! also from another process. Calls are blocking and need no async runtime. Handles can be shared between threads. The crate logs
//! with `tracing` and runs on Unix.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use serde_json::json;
//! use umbel_edge::{Client, Door, Item, Outcome, Provisioning};
//!
//! # fn main() -> umbel_edge::Result<()> {
//! // Does nothing once the device has its certificate.
//! Provisioning::new("/var/lib/door", Door::bootstrap("batch-7.pem", "batch-7.key"))
//!     .device_id("door-7")
//!     .server("https://fleet.example.com:8444")
//!     .ca("ca.pem")
//!     .run()?;
//!
//! let client = Client::builder("/var/lib/door")
//!     .on_command(|command| match command.document["command"].as_str() {
//!         Some("open") => Outcome::succeeded(),
//!         _ => Outcome::rejected("this door only opens"),
//!     })
//!     .start()?;
//!
//! client.send(&Item::event(json!({"kind": "opened", "badge": 17}))?)?;
//! client.flush(Duration::from_secs(10))?;
//! # Ok(())
//! # }
//! ```
#![warn(missing_docs)]

mod address;
mod backoff;
mod certificate;
#[cfg(feature = "cli")]
pub mod cli;
mod client;
mod clock;
mod error;
mod files;
mod folder;
mod http;
mod key;
mod monitor;
mod mqtt;
mod provision;
mod queue;
mod secret;
mod status;
mod tls;

pub use certificate::Identity;
pub use client::{
    Client, ClientBuilder, Configuration, Execution, ExecutionKind, Firmware, Outcome,
};
pub use error::{Error, Result};
pub use http::Response;
pub use provision::{Door, Provisioning};
pub use queue::{DeadLetter, Entry, Item, Kind, Limits, Overflow, Queue, QueueStats};
pub use secret::Secret;
pub use status::{ConfigurationStatus, Status};
