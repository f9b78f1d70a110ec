//! The HTTP edge: our own API ([`router`]) and the data plane of AWS `IoT` ([`aws_router`]), with the servers that
//! carry them ([`server`]).
//!
//! What enters here is parsed and bounded here; what is decided is decided behind [`port::Backend`]. A handler
//! reads its input, makes one call and shapes the answer. Deliberately absent: MQTT packets, storage, the
//! actors' messages, and any rule about shadows or presence.

pub mod alerts;
mod api;
mod audit;
pub mod auth;
mod aws;
mod backend;
pub mod camera_port;
pub mod catalog;
pub mod certificates;
mod console;
mod cursor;
pub mod enrolment;
mod etag;
pub mod events;
pub mod f2_certificates;
mod grants;
pub mod history;
pub mod limits;
pub mod metrics;
pub mod operator;
pub mod policies;
pub mod port;
mod problem;
pub mod server;
pub mod sinks;
pub mod sites;
pub mod time;
pub mod usage;
mod visibility;

pub use axum::Router;

pub use api::{
    clients::model::{Client, Session},
    devices::model::State,
    feed::model::{Change, Event},
    monitoring_router, router, waiting_router,
};
pub use aws::{Caller, Control, Identify, aws_router};
pub use backend::{Api, Carried, Diagnosis, Elsewhere, Instruments, carried};
pub use limits::Limits;
