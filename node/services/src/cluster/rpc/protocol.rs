//! The wire enums. The position of a row is its tag on the wire, so rows are only appended.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use umbel_actors::responses;
use umbel_core::{
    ids::{ClientId, Name, ShardId},
    time::Timestamp,
};
use umbel_mqtt::broker::{ClientView, SubscriptionView, diagnostics};

use super::requests;
use crate::{
    artifacts::{
        replication::{FetchArtifact, ReadArtifact},
        status::ListArtifactFiles,
    },
    backup::rpc::{BackupRequest, BackupResponse},
    certificates::policy_updates::{ApplyInlinePolicies, ApplyPolicies},
    clients::rpc::{
        Diagnose, DisconnectClient, GetClient, GetConnection, ListClients, ListSessions,
        ListSubscriptions, SendDirect,
    },
    cluster::{
        handover::{GetHandover, HandoverStatus},
        overload::{GetOverload, NodeOverload},
        rebalance::ShedConnections,
        relay::RelayReport,
        repair::GetLastChange,
        report::NodeReport,
        service::{FindCertificateClients, GetReport},
        snapshot_readers::{
            ReadSnapshot, SnapshotCatalog, SnapshotChunk, SnapshotHandle, SnapshotShard,
        },
        usage::{GetUsage, Usage},
    },
    customers::RecheckCustomers,
    events::peers::{MediaRequest, MediaResponse},
    feed::peers::{EventBatch, PollFeed},
    history::{
        erasure::{
            rpc::{AnnounceErasure, GetPurged},
            scrub::ScrubNode,
        },
        inherited::{InheritedRequest, InheritedResponse},
        service::{LocalResult, QueryHistory, QueryLocalHistory},
    },
    identity::recheck::Recheck,
    rules::{GetRuleLoss, GetRuleStatuses, RuleLoss, RuleStatus},
    sinks::rpc::{SinkRequest, SinkResponse},
};

requests! {
    enum NodeRequest -> NodeResponse {
        Report(GetReport),
        Clients(ListClients),
        Client(GetClient),
        Subscriptions(ListSubscriptions),
        Disconnect(DisconnectClient),
        SendDirect(SendDirect),
        SnapshotShard(SnapshotShard),
        ReadSnapshot(ReadSnapshot),
        PollFeed(PollFeed),
        Connection(GetConnection),
        SnapshotCatalog(SnapshotCatalog),
        CertificateClients(FindCertificateClients),
        ApplyPolicies(ApplyPolicies),
        Diagnose(Diagnose),
        Sinks(SinkRequest),
        History(QueryHistory),
        Media(MediaRequest),
        Usage(GetUsage),
        ShedConnections(ShedConnections),
        Handover(GetHandover),
        Inherited(InheritedRequest),
        Backup(BackupRequest),
        RuleStatuses(GetRuleStatuses),
        ReadArtifact(ReadArtifact),
        FetchArtifact(FetchArtifact),
        Overload(GetOverload),
        Recheck(Recheck),
        ArtifactFiles(ListArtifactFiles),
        RelayReport(RelayReport),
        LastChange(GetLastChange),
        RuleLoss(GetRuleLoss),
        LocalHistory(QueryLocalHistory),
        AnnounceErasure(AnnounceErasure),
        Purged(GetPurged),
        ApplyInlinePolicies(ApplyInlinePolicies),
        Scrub(ScrubNode),
        Sessions(ListSessions) since V0_5,
        RecheckCustomers(RecheckCustomers) since V0_5,
    }
}

responses! {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub(crate) enum NodeResponse {
        Report(NodeReport),
        Clients(Vec<ClientView>),
        Client(Option<ClientView>),
        Subscriptions(Option<Vec<SubscriptionView>>),
        Done(bool),
        Snapshot(SnapshotHandle),
        SnapshotPart(SnapshotChunk),
        Feed(EventBatch),
        Connection((Option<ClientView>, Option<SocketAddr>)),
        ClientIds(Vec<ClientId>),
        Diagnosis(diagnostics::DiagnosticsResponse),
        Sinks(SinkResponse),
        History(Box<umbel_history::QueryResult>),
        Media(MediaResponse),
        Usage(Vec<(Timestamp, Usage)>),
        Disconnected(u64),
        Handover(HandoverStatus),
        Inherited(InheritedResponse),
        Backup(BackupResponse),
        RuleStatuses(Vec<(Name, RuleStatus)>),
        Bytes(bytes::Bytes),
        Overload(Vec<NodeOverload>),
        Digests(std::collections::BTreeSet<[u8; 32]>),
        LastChange(Option<Timestamp>),
        RuleLoss(Option<RuleLoss>),
        LocalHistory(LocalResult),
        Sessions((Vec<ClientView>, Vec<ShardId>)),
    }
}
