//! Connects the shards, the device actors and the broker of a node. It opens no socket and no file,
//! so `umbel node` and the simulation start the same engine.

pub mod drain;
mod engine;
mod member;
pub mod peers;
mod repair;

pub use self::{
    engine::{Engine, EngineConfig},
    member::Member,
};
