//! Every rule of the domain, as pure functions and structs.
//!
//! What is deliberately absent: tokio, clocks, sources of randomness, sockets, disks and logging. Time and
//! chance are arguments, so that every node decides the same and every test can replay.

pub mod access;
pub mod alert;
pub mod audit;
pub mod backoff;
pub mod camera;
pub mod catalog;
pub mod certificate;
pub mod cluster;
pub mod configuration;
pub mod controller;
pub mod device;
pub mod event;
pub mod execution;
pub mod geo;
pub mod ids;
pub mod index;
pub mod json;
pub mod list_sync;
pub mod message;
pub mod payload;
pub mod people;
pub mod placement;
pub mod policy;
pub mod profile;
pub mod provisioning;
pub mod query;
pub mod quota;
pub mod rollout;
pub mod shadow;
pub mod share;
pub mod shared_map;
pub mod sink;
pub mod site_sync;
pub mod spelling;
pub mod spreadsheet;
pub mod stream;
pub mod text;
pub mod time;
pub mod topic;
pub mod wheel;
pub mod zone;
