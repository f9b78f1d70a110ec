//! What a node remembers beside the records of its devices: small bounded tables, which know neither shards nor actors.

pub(crate) mod admission;
pub(crate) mod alarms;
pub(crate) mod alerts;
pub(crate) mod census;
pub(crate) mod configurations;
pub(crate) mod congestion;
pub(crate) mod deduplication;
pub(crate) mod departures;
pub(crate) mod event_gate;
pub(crate) mod gateway_sweep;
pub(crate) mod headcount;
pub(crate) mod incarnations;
pub(crate) mod lapse;
pub(crate) mod last_words;
pub(crate) mod latest;
pub(crate) mod manifests;
pub(crate) mod quarantine;
pub(crate) mod restart_policy;
pub(crate) mod streams;
pub(crate) mod take_overs;
pub(crate) mod unsettled;
pub(crate) mod wills;
