//! Fleet metrics. Label values come from closed sets and are never IDs.

use std::time::Duration;

use metrics::{
    Counter, Gauge, Histogram, Unit, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use umbel_core::{
    overload::{Cause, Load},
    quota::Quota,
    shadow::{Reply, Verb},
};

use crate::model::Refused;

/// Actors awake now.
pub const AWAKE: &str = "umbel_actors_awake";
/// Actors woken.
pub const WAKES: &str = "umbel_actors_wakes_total";
/// Actors put to sleep.
pub const SLEEPS: &str = "umbel_actors_sleeps_total";
/// Device actors that panicked.
pub const PANICS: &str = "umbel_actors_panics_total";
/// Devices in quarantine now.
pub const QUARANTINED: &str = "umbel_actors_quarantined";
/// Devices ever put in quarantine.
pub const QUARANTINES: &str = "umbel_actors_quarantines_total";
/// Commands refused, by reason.
pub const REFUSED: &str = "umbel_actors_refused_total";
/// Commands in flight now.
pub const IN_FLIGHT: &str = "umbel_actors_commands_in_flight";
/// Shadow requests answered, by verb and result.
pub const SHADOW_REQUESTS: &str = "umbel_shadow_requests_total";
/// Time from admission of a command to its answer, by kind.
pub const COMMAND_SECONDS: &str = "umbel_actors_command_seconds";
/// Clients by kind and presence.
pub const CLIENTS: &str = "umbel_fleet_clients";
/// Sessions that were opened.
pub const SESSIONS_OPENED: &str = "umbel_fleet_sessions_opened_total";
/// Sessions that took over from a connection that was still there.
pub const TAKEOVERS: &str = "umbel_fleet_takeovers_total";
/// Wills published.
pub const WILLS: &str = "umbel_fleet_wills_published_total";

/// Connections marked as lost because their gateway is gone or does not list them.
pub const LOST_CONNECTIONS: &str = "umbel_fleet_connections_lost_total";
/// Sessions ended because their gateway does not hold the recorded connection, by how that was
/// detected: `connect` or `review`.
pub const PHANTOMS: &str = "umbel_fleet_phantom_sessions_total";
/// Abandoned connects that the owner may have recorded and has not yet checked.
pub const CONNECTS_IN_DOUBT: &str = "umbel_fleet_connects_in_doubt";
/// Retries of remote commands that were already applied.
pub const DUPLICATE_COMMANDS: &str = "umbel_fleet_repeated_commands_total";
/// Remote commands kept for deduplication.
pub const DEDUP_ENTRIES: &str = "umbel_fleet_remembered_commands";
/// Requests that this node sent to owners, by verb and result.
pub const FORWARDED: &str = "umbel_fleet_forwarded_total";
/// Time from the first attempt of a request to another node until its final response.
pub const FORWARD_SECONDS: &str = "umbel_fleet_forward_seconds";
/// Requests that were sent to an owner more than once.
pub const FORWARD_RETRIES: &str = "umbel_fleet_forward_retries_total";
/// Connections that this node holds for their owners.
pub const HELD_CONNECTIONS: &str = "umbel_fleet_held_connections";
/// Disconnects that the owner has not recorded yet.
pub const PENDING_DISCONNECTS: &str = "umbel_fleet_ends_waiting";
/// Reconciliations of this node's connections with their owner, by result.
pub const RESYNCS: &str = "umbel_fleet_resyncs_total";
/// Expired records and markers of deleted shadows that the sweeper found and has yet to remove.
pub const EXPIRED_WAITING: &str = "umbel_fleet_expired_waiting";
/// Device certificates that expire soon, by period.
pub const CERTIFICATES_EXPIRING: &str = "umbel_certificates_expiring";
/// Memory used by the device search index.
pub const INDEX_BYTES: &str = "umbel_fleet_index_bytes";
/// Devices by configuration sync state.
pub const CONFIGURATIONS: &str = "umbel_configurations_devices";
/// Heartbeats of devices without a connection.
pub const HEARTBEATS: &str = "umbel_fleet_heartbeats_total";
/// Enrollment list changes that hit a limit.
pub const LISTS_FULL: &str = "umbel_fleet_lists_full_total";
/// Entries of the conflict logs of sites.
pub const SITE_CONFLICTS: &str = "umbel_site_conflicts_total";
/// Items that are too large for the link of a site.
pub const SITE_SKIPPED: &str = "umbel_site_skipped_total";
/// Parts of device events, by outcome.
pub const DEVICE_EVENTS: &str = "umbel_device_events_total";
/// Status changes of rollout and command executions.
pub const EXECUTIONS: &str = "umbel_executions_total";
/// Rollouts by state; the same on every node.
pub const ROLLOUTS: &str = "umbel_rollouts";
/// Shards whose devices live on this node.
pub const SHARDS_SERVED: &str = "umbel_fleet_shards_served";
/// Messages accepted by a stream, by stream.
pub const STREAM_MESSAGES: &str = "umbel_stream_messages_total";
/// Reports decoded by streams.
pub const STREAM_REPORTS: &str = "umbel_stream_reports_total";
/// Messages that failed to decode, fully or in part.
pub const STREAM_FAILURES: &str = "umbel_stream_failures_total";
/// Reports that reached neither latest values nor history, by reason.
pub const STREAM_DROPPED: &str = "umbel_stream_reports_dropped_total";
/// Latest values evicted because their device has too many metrics.
pub const STREAM_EVICTED: &str = "umbel_stream_latest_evicted_total";
/// Messages to `$aws/rules/…` that no stream accepted.
pub const STREAM_UNKNOWN_RULE: &str = "umbel_stream_unknown_rule_total";
/// Controller frames without matching metadata. The label `what` names the unknown part.
pub const CONTROLLER_UNKNOWN: &str = "umbel_controller_unknown_total";
/// Reports that wait for the owners of their devices.
pub const STREAM_QUEUE_BYTES: &str = "umbel_stream_queue_bytes";

fn describe_streams() {
    describe_counter!(STREAM_MESSAGES, "Messages matched by a stream");
    describe_counter!(STREAM_REPORTS, "Reports decoded by a stream");
    describe_counter!(
        STREAM_FAILURES,
        "Messages that a stream failed to decode, fully or in part"
    );
    describe_counter!(
        STREAM_DROPPED,
        "Reports dropped before a shard owner accepted them, by reason"
    );
    describe_counter!(
        STREAM_EVICTED,
        "Latest values evicted because their device has too many metrics"
    );
    describe_counter!(
        CONTROLLER_UNKNOWN,
        "Controller frames with an unknown MAC address, pin or data point"
    );
    describe_counter!(
        STREAM_UNKNOWN_RULE,
        "Basic Ingest messages that matched no stream"
    );
    describe_gauge!(
        STREAM_QUEUE_BYTES,
        Unit::Bytes,
        "Size of the reports queued for shard owners"
    );
}

fn describe_sites() {
    describe_counter!(
        SITE_CONFLICTS,
        "Entries written to the conflict logs of sites"
    );
    describe_counter!(
        SITE_SKIPPED,
        "Items not synced over a site link because they were too large, or events skipped for lack of space"
    );
}

/// Registers the metric descriptions.
pub fn describe() {
    describe_quotas();
    describe_load_shedding();
    describe_streams();
    describe_sites();
    crate::changes::metrics::describe();
    crate::tasks::status::describe();
    describe_gauge!(AWAKE, "Device actors that are awake");
    describe_counter!(WAKES, "Device actor wake-ups");
    describe_counter!(SLEEPS, "Device actors put to sleep");
    describe_counter!(PANICS, "Device actors that panicked");
    describe_gauge!(QUARANTINED, "Devices in quarantine");
    describe_counter!(QUARANTINES, "Devices put in quarantine");
    describe_counter!(REFUSED, "Rejected device actor commands, by reason");
    describe_gauge!(IN_FLIGHT, "Commands to device actors that are in flight");
    describe_counter!(SHADOW_REQUESTS, "Shadow requests, by verb and result");
    describe_histogram!(
        COMMAND_SECONDS,
        Unit::Seconds,
        "Time from accepting a command for a device actor to its response"
    );
    describe_gauge!(CLIENTS, "Clients by kind and presence");
    describe_counter!(SESSIONS_OPENED, "Sessions opened");
    describe_counter!(TAKEOVERS, "Sessions that took over from a live connection");
    describe_counter!(WILLS, "Will messages published");
    describe_counter!(EXECUTIONS, "Execution status changes, by new status");
    describe_gauge!(ROLLOUTS, "Rollouts by state");
    describe_counter!(
        LOST_CONNECTIONS,
        "Connections marked as lost with their gateway"
    );
    describe_counter!(
        PHANTOMS,
        "Sessions ended because their gateway does not have the recorded connection, by detection method"
    );
    describe_gauge!(
        CONNECTS_IN_DOUBT,
        "Abandoned connection attempts that the shard owner may or may not have recorded"
    );
    describe_counter!(
        DUPLICATE_COMMANDS,
        "Retries of commands that were already applied"
    );
    describe_gauge!(DEDUP_ENTRIES, "Remote commands kept for deduplication");
    describe_counter!(FORWARDED, "Requests to shard owners, by verb and result");
    describe_histogram!(
        FORWARD_SECONDS,
        Unit::Seconds,
        "Time from first forwarding a request to a shard owner to its response"
    );
    describe_counter!(FORWARD_RETRIES, "Retries of requests to shard owners");
    describe_gauge!(
        HELD_CONNECTIONS,
        "Connections for which this node is the gateway"
    );
    describe_gauge!(
        PENDING_DISCONNECTS,
        "Disconnects not yet recorded by the owner"
    );
    describe_counter!(RESYNCS, "Reconciliations of connections with shard owners");
    describe_gauge!(
        EXPIRED_WAITING,
        "Expired records and tombstones of deleted shadows that await removal"
    );
    describe_gauge!(
        CERTIFICATES_EXPIRING,
        "Active device certificates in this node's shards that expire within the given period"
    );
    describe_gauge!(
        INDEX_BYTES,
        Unit::Bytes,
        "Approximate memory used by the device search index"
    );
    describe_gauge!(
        CONFIGURATIONS,
        "Devices in this node's shards, by the sync state of their configuration"
    );
    describe_counter!(HEARTBEATS, "HTTP heartbeats recorded by the shard owner");
    describe_counter!(LISTS_FULL, "Changes to enrollment lists that hit a limit");
    describe_events();
    describe_gauge!(SHARDS_SERVED, "Shards whose devices this node serves");
}

fn describe_events() {
    describe_counter!(
        DEVICE_EVENTS,
        "Parts of device events processed, by outcome"
    );
    counter!(DEVICE_EVENTS, "outcome" => "full").increment(0);
}

/// Metric label for the kind of command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum CommandKind {
    Connect,
    Disconnect,
    Shadow,
    Registry,
    Timer,
}

impl CommandKind {
    const ALL: [Self; 5] = [
        Self::Connect,
        Self::Disconnect,
        Self::Shadow,
        Self::Registry,
        Self::Timer,
    ];

    fn label(self) -> &'static str {
        self.into()
    }
}

/// Cached metric handles. A lookup costs twelve times as much as an increment.
pub(crate) struct Meters {
    pub(crate) wakes: Counter,
    pub(crate) sleeps: Counter,
    pub(crate) panics: Counter,
    pub(crate) quarantines: Counter,
    pub(crate) quarantined: Gauge,
    pub(crate) sessions_opened: Counter,
    pub(crate) takeovers: Counter,
    pub(crate) wills: Counter,
    pub(crate) lost_connections: Counter,
    pub(crate) heartbeats: Counter,
    /// Phantom connections detected by a connect and by a review, respectively.
    pub(crate) phantoms: (Counter, Counter),
    pub(crate) replays: Counter,
    pub(crate) request_ids: Gauge,
    pub(crate) index_bytes: Gauge,
    pub(crate) shards_served: Gauge,
    pub(crate) awake: Gauge,
    pub(crate) in_flight: Gauge,
    expired_waiting: Gauge,
    refused: Vec<(Refused, Counter)>,
    command_latencies: Vec<(CommandKind, Histogram)>,
}

impl Meters {
    pub(crate) fn new() -> Self {
        let refused =
            Refused::ALL.map(|reason| (reason, counter!(REFUSED, "reason" => reason.label())));
        let command_latencies = CommandKind::ALL
            .map(|kind| (kind, histogram!(COMMAND_SECONDS, "kind" => kind.label())));

        Self {
            wakes: counter!(WAKES),
            sleeps: counter!(SLEEPS),
            panics: counter!(PANICS),
            quarantines: counter!(QUARANTINES),
            quarantined: gauge!(QUARANTINED),
            sessions_opened: counter!(SESSIONS_OPENED),
            takeovers: counter!(TAKEOVERS),
            wills: counter!(WILLS),
            lost_connections: counter!(LOST_CONNECTIONS),
            heartbeats: counter!(HEARTBEATS),
            phantoms: (
                counter!(PHANTOMS, "found" => "connect"),
                counter!(PHANTOMS, "found" => "review"),
            ),
            replays: counter!(DUPLICATE_COMMANDS),
            request_ids: gauge!(DEDUP_ENTRIES),
            index_bytes: gauge!(INDEX_BYTES),
            shards_served: gauge!(SHARDS_SERVED),
            awake: gauge!(AWAKE),
            in_flight: gauge!(IN_FLIGHT),
            expired_waiting: gauge!(EXPIRED_WAITING),
            refused: refused.into(),
            command_latencies: command_latencies.into(),
        }
    }

    pub(crate) fn refused(&self, error: Refused) {
        if let Some((_, counter)) = self.refused.iter().find(|(reason, _)| *reason == error) {
            counter.increment(1);
        }
    }

    pub(crate) fn expired_waiting(&self, count: usize) {
        let clamped = u32::try_from(count).unwrap_or(u32::MAX);
        self.expired_waiting.set(f64::from(clamped));
    }

    pub(crate) fn record_latency(&self, kind: CommandKind, latency: Duration) {
        if let Some((_, histogram)) = self
            .command_latencies
            .iter()
            .find(|(other, _)| *other == kind)
        {
            histogram.record(latency);
        }
    }
}

/// Connection counts of a gateway.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    /// Open connections.
    pub(crate) connections: usize,
    /// Disconnects not yet recorded by the owner.
    pub(crate) disconnects: usize,
    /// Abandoned connects that may have been recorded.
    pub(crate) abandoned_connects: usize,
}

/// Metric handles for forwarded requests.
pub(crate) struct ForwardMeters {
    pub(crate) retries: Counter,
    connections: Gauge,
    pending_disconnects: Gauge,
    in_doubt: Gauge,
    resyncs_completed: Counter,
    resyncs_failed: Counter,
}

impl ForwardMeters {
    pub(crate) fn new() -> Self {
        Self {
            retries: counter!(FORWARD_RETRIES),
            connections: gauge!(HELD_CONNECTIONS),
            pending_disconnects: gauge!(PENDING_DISCONNECTS),
            in_doubt: gauge!(CONNECTS_IN_DOUBT),
            resyncs_completed: counter!(RESYNCS, "result" => "complete"),
            resyncs_failed: counter!(RESYNCS, "result" => "incomplete"),
        }
    }

    pub(crate) fn set_totals(&self, totals: Totals) {
        let to_f64 = |number| f64::from(u32::try_from(number).unwrap_or(u32::MAX));
        self.connections.set(to_f64(totals.connections));
        self.pending_disconnects.set(to_f64(totals.disconnects));
        self.in_doubt.set(to_f64(totals.abandoned_connects));
    }

    pub(crate) fn record_resync(&self, is_complete: bool) {
        if is_complete {
            self.resyncs_completed.increment(1);
        } else {
            self.resyncs_failed.increment(1);
        }
    }
}

/// Records a request forwarded to an owner.
pub(crate) fn count_forward(verb: &'static str, error: Option<Refused>, latency: Duration) {
    let result = error.map_or("answered", Refused::label);
    counter!(FORWARDED, "verb" => verb, "result" => result).increment(1);
    histogram!(FORWARD_SECONDS, "verb" => verb).record(latency);
}

/// Counts the answer to a shadow request.
pub(crate) fn count_shadow(verb: Verb, reply: &Reply) {
    let verb = match verb {
        Verb::Get => "get",
        Verb::Update => "update",
        Verb::Delete => "delete",
    };
    let result = match reply {
        Reply::Accepted(_) => "accepted",
        Reply::Rejected(rejection) => match rejection.error.code {
            404 => "not_found",
            409 => "conflict",
            413 => "too_large",
            429 => "throttled",
            400..=499 => "invalid",
            _ => "failed",
        },
    };

    counter!(SHADOW_REQUESTS, "verb" => verb, "result" => result).increment(1);
}

/// Requests and messages that a quota rejected, by `quota`.
pub const QUOTA_EXCEEDED: &str = "umbel_quota_exceeded_total";

fn describe_quotas() {
    describe_counter!(
        QUOTA_EXCEEDED,
        "Requests and messages rejected by a per-device or per-caller quota"
    );
    for quota in Quota::ALL {
        metrics::counter!(QUOTA_EXCEEDED, "quota" => quota.key()).increment(0);
    }
}

/// Counts a rejection by a quota.
pub fn quota_exceeded(quota: Quota) {
    metrics::counter!(QUOTA_EXCEEDED, "quota" => quota.key()).increment(1);
}

/// Load shed near the memory limit, by `load`.
pub const LOAD_SHED: &str = "umbel_memory_shed_total";
/// Connects and requests turned away for lack of capacity, by `cause`.
pub const OVERLOAD_REJECTED: &str = "umbel_overload_rejected_total";
/// Whether the node turned clients away in the last minute, by `cause`.
pub const OVERLOAD_ACTIVE: &str = "umbel_overload_active";

fn describe_load_shedding() {
    describe_counter!(
        OVERLOAD_REJECTED,
        "Connects and requests turned away for lack of capacity, by cause"
    );
    describe_gauge!(
        OVERLOAD_ACTIVE,
        "1 if the node turned clients away in the last minute, by cause"
    );
    for cause in Cause::ALL {
        overload_counter(cause).increment(0);
    }

    describe_counter!(
        LOAD_SHED,
        "Requests, messages and connections rejected, delayed or closed near the memory limit"
    );
    for load in Load::ALL {
        metrics::counter!(LOAD_SHED, "load" => load.label()).increment(0);
    }
}

/// Counts one request, message or connection that was shed.
pub fn load_shed(load: Load) {
    metrics::counter!(LOAD_SHED, "load" => load.label()).increment(1);
}

pub(crate) fn overload_counter(cause: Cause) -> Counter {
    metrics::counter!(OVERLOAD_REJECTED, "cause" => cause.label())
}
