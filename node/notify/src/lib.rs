//! Delivery of notifications to webhooks, Telegram, Slack, email and MQTT topics. Internal to
//! Umbel.
//!
//! [`Notifier::send`] makes one attempt with a timeout, and reports whether a failure is retryable.
//! Routing, scheduling, queues and retries belong to `umbel_core::alerts`, whose decisions are
//! stored before this crate is called.

mod chat;
mod email;
mod http;
pub mod metrics;
mod notifier;
mod payload;
mod rate_limit;
mod slack;
mod telegram;
mod text;
mod webhook;

pub use chat::{Chat, Picture, Post};
pub use notifier::{Notifier, Publish};
