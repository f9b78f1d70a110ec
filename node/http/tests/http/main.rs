//! The HTTP adapters, against real services in memory.

#![expect(
    unreachable_pub,
    clippy::indexing_slicing,
    reason = "test crate: nothing is public, and a missing JSON field should fail the test"
)]

mod api_audit;
mod api_catalog;
mod api_certificates;
mod api_changes;
mod api_clients;
mod api_cluster;
mod api_configurations;
mod api_counts;
mod api_csv;
mod api_dependents;
mod api_devices;
mod api_events;
mod api_groups;
mod api_heartbeats;
mod api_inline_policies;
mod api_shadow_history;
mod api_shadows;
mod aws;
mod bounds;
mod console;
mod erasure;
mod form_hints;
mod guard;
mod node;
mod openapi;
mod real;
mod refusals;
mod rules;
mod servers;
mod service_access;
mod support;
