//! The top-level wire enums. A feature with several requests has one row here, and its own table in its `rpc.rs`.
//!
//! These types go over the wire between releases: a variant or field is only ever added at the end, and a field only
//! together with a new format number of the link.

use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{Binding, Opened},
    ids::{ClientId, SessionEpoch},
    index::{DeviceMap, Tally},
    shadow::Reply,
};
use umbel_storage::nodes::Owner;

use super::{context::WithContext, macros::requests};
use crate::{
    alerts::rpc::{AlertRequest, AlertResponse},
    audit::rpc::{AppendAudit, ListAudit, WithdrawAudit},
    certificates::rpc::{CertificateRequest, CertificateResponse},
    changes::rpc::{ChangeRequest, ChangeResponse},
    configurations::rpc::GetConfigurationProgress,
    controllers::rpc::{ControllerRequest, ControllerResponse},
    erasure::rpc::{ErasureRequest, ErasureResponse},
    events::rpc::{EventRequest, EventResponse},
    fleet::rpc::{
        BindDevice, EditDevice, EndOfflineSession, GetBinding, GetClient, ListNamedShadows,
        ReadStaleShadow, ShadowCall, Unquarantine,
    },
    gateway::connect_batches::OpenSessions,
    gateway::rejections::RecordRejection,
    gateway::rpc::{
        CompareDigest, DigestMatches, FindPublishedWills, GetConnectionState, HoldStatus,
        MarkConnectionLost, OpenSession, RecordActivity, RecordClientError, RecordDisconnects,
        Resync, ResyncResponse, ReviewConnects,
    },
    heartbeats::rpc::{HeartbeatRequest, HeartbeatResponse},
    kv::rpc::KvRequest,
    lists::rpc::{ListRequest, ListResponse},
    model::{
        ConfigurationProgress, Counts, DeviceView, EditError, EntryPage, NamedPage, Page,
        Quarantined, Refused,
    },
    resend::rpc::Resend,
    responses,
    rollouts::rpc::{RolloutRequest, RolloutResponse},
    search::rpc::{
        CountAtSites, CountClients, CountDevices, ListDevices, ListQuarantined, ListSortedDevices,
        MapDevices, QueryDevices, SortedPage,
    },
    sites::rpc::{SiteRequest, SiteResponse},
    streams::rpc::{StreamRequest, StreamResponse},
};

requests! {
    pub enum FleetRequest -> FleetResponse {
        Connect(Box<OpenSession>) as "connect",
        Disconnects(RecordDisconnects) as "ended",
        ConnectionLost(MarkConnectionLost) as "lost",
        Shadow(ShadowCall) as "shadow",
        StaleRead(ReadStaleShadow) as "glance",
        Edit(EditDevice) as "edit",
        Client(GetClient) as "client",
        NamedShadows(ListNamedShadows) as "named",
        Devices(ListDevices) as "devices",
        ClientCounts(CountClients) as "counts",
        Quarantined(ListQuarantined) as "quarantined",
        Unquarantine(Unquarantine) as "release",
        Activity(RecordActivity) as "touched",
        Resync(Box<Resync>) as "resync",
        ConnectionState(GetConnectionState) as "holds",
        ReviewConnects(ReviewConnects) as "review",
        Wills(FindPublishedWills) as "wills",
        ClientError(RecordClientError) as "failed",
        Query(Box<QueryDevices>) as "find",
        SiteCounts(CountAtSites) as "at_sites",
        AppendAudit(AppendAudit) as "note",
        ListAudit(Box<ListAudit>) as "entries",
        Certificates(Box<CertificateRequest>) as "certificates",
        DeviceCounts(Box<CountDevices>) as "count",
        Configurations(GetConfigurationProgress) as "configured",
        Heartbeats(Box<HeartbeatRequest>) as "heartbeats",
        Lists(Box<ListRequest>) as "lists",
        Rollouts(Box<RolloutRequest>) as "executions",
        Streams(Box<StreamRequest>) as "reports",
        Map(Box<MapDevices>) as "draw",
        Alerts(Box<AlertRequest>) as "alerts",
        Events(Box<EventRequest>) as "events",
        Kv(Box<KvRequest>) as "kv",
        Controllers(Box<ControllerRequest>) as "controllers",
        Sites(Box<SiteRequest>) as "sites",
        Digest(Box<CompareDigest>) as "summary",
        Sorted(Box<ListSortedDevices>) as "sorted",
        WithdrawAudit(WithdrawAudit) as "withdraw_audit",
        WithContext(Box<WithContext>) as "with_context",
        Resend(Resend) as "resend",
        Connects(OpenSessions) as "connects",
        Changes(Box<ChangeRequest>) as "changes",
        Erasure(Box<ErasureRequest>) as "erasure",
        EndOfflineSession(EndOfflineSession) as "end_session",
        Binding(GetBinding) since V0_5 as "binding",
        Bind(Box<BindDevice>) since V0_5 as "bind",
        Rejection(RecordRejection) since V0_5 as "rejection",
    }
}

responses! {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub enum FleetResponse {
        /// The node does not own the shard. Nothing was done.
        NotOwner(Option<Owner>),
        Refused(Refused),
        Done(()),
        Opened(Opened),
        /// The clients whose disconnect or review is recorded.
        Recorded(Vec<ClientId>),
        Shadow(Reply),
        Edited(Box<DeviceView>),
        NotEdited(EditError),
        Client(Option<Box<DeviceView>>),
        NamedShadows(NamedPage),
        Devices(Page),
        ClientCounts(Counts),
        Quarantined(Vec<Quarantined>),
        /// `false` if the device was not quarantined, or the session was not offline.
        Released(bool),
        Resynced(ResyncResponse),
        ConnectionState(HoldStatus),
        Wills(Vec<(ClientId, SessionEpoch)>),
        /// Device counts in the order of the requested sites. Since 0.2.
        SiteCounts(Vec<u64>),
        Audit(EntryPage),
        Certificates(Box<CertificateResponse>),
        DeviceCounts(Box<Tally>),
        Configurations(ConfigurationProgress),
        Heartbeats(Box<HeartbeatResponse>),
        Lists(Box<ListResponse>),
        Rollouts(Box<RolloutResponse>),
        Streams(Box<StreamResponse>),
        Map(Box<DeviceMap>),
        Alerts(Box<AlertResponse>),
        Events(Box<EventResponse>),
        Kv(Box<Option<String>>),
        Controllers(Box<ControllerResponse>),
        Sites(Box<SiteResponse>),
        DigestMatches(DigestMatches),
        Sorted(Box<SortedPage>),
        Connects(Vec<FleetResponse>),
        Changes(Box<ChangeResponse>),
        Erasure(Box<ErasureResponse>),
        Binding(Box<Binding>),
    }
}
