//! The top-level wire enums. A feature with several requests has one row here, and its own table in its `rpc.rs`.
//!
//! These types go over the wire between releases: a variant or field is only ever added at the end, and a field only
//! together with a new format number of the link.

use serde::{Deserialize, Serialize};
use umbel_core::{
    device::Opened,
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
        EditDevice, EndOfflineSession, GetClient, ListNamedShadows, ReadStaleShadow, ShadowCall,
        Unquarantine,
    },
    gateway::connect_batches::OpenSessions,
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
        Connect(Box<OpenSession>) since FIRST as "connect",
        Disconnects(RecordDisconnects) since FIRST as "ended",
        ConnectionLost(MarkConnectionLost) since FIRST as "lost",
        Shadow(ShadowCall) since FIRST as "shadow",
        StaleRead(ReadStaleShadow) since FIRST as "glance",
        Edit(EditDevice) since FIRST as "edit",
        Client(GetClient) since FIRST as "client",
        NamedShadows(ListNamedShadows) since FIRST as "named",
        Devices(ListDevices) since FIRST as "devices",
        ClientCounts(CountClients) since FIRST as "counts",
        Quarantined(ListQuarantined) since FIRST as "quarantined",
        Unquarantine(Unquarantine) since FIRST as "release",
        Activity(RecordActivity) since FIRST as "touched",
        Resync(Box<Resync>) since FIRST as "resync",
        ConnectionState(GetConnectionState) since FIRST as "holds",
        ReviewConnects(ReviewConnects) since FIRST as "review",
        Wills(FindPublishedWills) since V0_2 as "wills",
        ClientError(RecordClientError) since V0_2 as "failed",
        Query(Box<QueryDevices>) since V0_2 as "find",
        SiteCounts(CountAtSites) since V0_2 as "at_sites",
        AppendAudit(AppendAudit) since V0_2 as "note",
        ListAudit(Box<ListAudit>) since V0_2 as "entries",
        Certificates(Box<CertificateRequest>) since V0_2 as "certificates",
        DeviceCounts(Box<CountDevices>) since V0_2 as "count",
        Configurations(GetConfigurationProgress) since V0_2 as "configured",
        Heartbeats(Box<HeartbeatRequest>) since V0_2 as "heartbeats",
        Lists(Box<ListRequest>) since V0_2 as "lists",
        Rollouts(Box<RolloutRequest>) since V0_2 as "executions",
        Streams(Box<StreamRequest>) since V0_2 as "reports",
        Map(Box<MapDevices>) since V0_2 as "draw",
        Alerts(Box<AlertRequest>) since V0_2 as "alerts",
        Events(Box<EventRequest>) since V0_2 as "events",
        Kv(Box<KvRequest>) since V0_2 as "kv",
        Controllers(Box<ControllerRequest>) since V0_2 as "controllers",
        Sites(Box<SiteRequest>) since V0_2 as "sites",
        Digest(Box<CompareDigest>) since V0_2 as "summary",
        Sorted(Box<ListSortedDevices>) since V0_3 as "sorted",
        WithdrawAudit(WithdrawAudit) since V0_3 as "withdraw_audit",
        WithContext(Box<WithContext>) since V0_4 as "with_context",
        Resend(Resend) since V0_4 as "resend",
        Connects(OpenSessions) since V0_4 as "connects",
        Changes(Box<ChangeRequest>) since V0_4 as "changes",
        Erasure(Box<ErasureRequest>) since V0_4 as "erasure",
        EndOfflineSession(EndOfflineSession) since V0_4 as "end_session",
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
    }
}
