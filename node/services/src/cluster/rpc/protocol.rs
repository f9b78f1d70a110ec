//! The wire enums. The position of a row is its tag on the wire, so rows are only appended.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use umbel_actors::responses;
use umbel_core::{
    ids::{ClientId, Name},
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
        Diagnose, DisconnectClient, GetClient, GetConnection, ListClients, ListSubscriptions,
        SendDirect,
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
        Report(GetReport) since FIRST,
        Clients(ListClients) since FIRST,
        Client(GetClient) since FIRST,
        Subscriptions(ListSubscriptions) since FIRST,
        Disconnect(DisconnectClient) since FIRST,
        SendDirect(SendDirect) since FIRST,
        SnapshotShard(SnapshotShard) since FIRST,
        ReadSnapshot(ReadSnapshot) since FIRST,
        PollFeed(PollFeed) since FIRST,
        Connection(GetConnection) since V0_2,
        SnapshotCatalog(SnapshotCatalog) since V0_2,
        CertificateClients(FindCertificateClients) since V0_2,
        ApplyPolicies(ApplyPolicies) since V0_2,
        Diagnose(Diagnose) since V0_2,
        Sinks(SinkRequest) since V0_2,
        History(QueryHistory) since V0_2,
        Media(MediaRequest) since V0_2,
        Usage(GetUsage) since V0_3,
        ShedConnections(ShedConnections) since V0_3,
        Handover(GetHandover) since V0_3,
        Inherited(InheritedRequest) since V0_3,
        Backup(BackupRequest) since V0_3,
        RuleStatuses(GetRuleStatuses) since V0_3,
        ReadArtifact(ReadArtifact) since V0_3,
        FetchArtifact(FetchArtifact) since V0_3,
        Overload(GetOverload) since V0_4,
        Recheck(Recheck) since V0_4,
        ArtifactFiles(ListArtifactFiles) since V0_4,
        RelayReport(RelayReport) since V0_4,
        LastChange(GetLastChange) since V0_4,
        RuleLoss(GetRuleLoss) since V0_4,
        LocalHistory(QueryLocalHistory) since V0_4,
        AnnounceErasure(AnnounceErasure) since V0_4,
        Purged(GetPurged) since V0_4,
        ApplyInlinePolicies(ApplyInlinePolicies) since V0_4,
        Scrub(ScrubNode) since V0_4,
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
    }
}
