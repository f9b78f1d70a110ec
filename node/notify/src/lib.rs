//! Notifications on their way to webhooks, Telegram, Slack, e-mail and MQTT topics. Internal to Umbel.
//!
//! [`Notifier::send`] makes one attempt, bounded in time, and says whether another is worth it. Deliberately absent: who is
//! told what and when, queues and retries. Those are decided by `umbel_core::alerts`, and stored before anything comes here.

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
