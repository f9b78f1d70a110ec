//! The HTTP adapters: the Umbel API ([`router`]), the AWS `IoT` API ([`aws_router`]) and the [`camera_port`], with their
//! [`server`].
//!
//! A handler parses and bounds its input, calls [`umbel_services::Services`], and renders the response. Logic that adapters
//! share belongs in `umbel-services`.

mod api;
mod audit;
pub mod auth;
mod aws;
pub mod camera_port;
mod console;
mod cursor;
mod download_slots;
mod downloads;
mod etag;
pub mod f2_certificates;
mod json;
pub mod limits;
pub mod metrics;
mod problem;
pub mod server;

pub use self::{
    api::{WaitingFor, monitoring_router, router, waiting_router},
    aws::{Control, aws_router},
    limits::Limits,
};
pub use axum::Router;
