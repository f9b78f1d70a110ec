//! What operators ask of the whole cluster, answered by any node: it asks every other one and puts the answers
//! together.

mod alone;
mod attachments;
mod cuts;
mod elsewhere;
mod feed;
mod gather;
mod history;
mod media;
mod report;
mod service;
mod sinks;
mod usage;
mod views;

pub(crate) use alone::Alone;
pub(crate) use cuts::Cuts;
pub(crate) use gather::{Council, Operations, Parts};
pub(crate) use report::distance;
pub(crate) use service::{Answer, Ask, serve};
pub(crate) use usage::UsageLog;
