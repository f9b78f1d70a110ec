//! Detects recorded connections that no gateway holds, before a takeover or when a gateway reports
//! an abandoned connect.
//!
//! They end like those of a lost gateway: without an event or a will. The client is stale until it
//! reconnects or its grace period ends. A connect that the gateway never accepted loses its will.

use umbel_core::{
    device::{DeviceRecord, Disconnect, Input, Link, Session},
    ids::{ClientId, NodeId},
};

use crate::{
    bookkeeping::incarnations::{self, Incarnation, Liveness},
    gateway::rpc::HoldStatus,
    model::Refused,
    shard::Shard,
};

/// The actual state of a connection that is recorded as open.
enum ConnectionCheck {
    /// The gateway holds it.
    Held,
    /// The gateway does not hold the connection, and never will.
    Phantom(Box<Input>),
    /// It has ended, but the owner has not recorded that yet.
    Ended(Disconnect),
    /// The gateway is unreachable.
    Lost,
    /// The gateway does not respond.
    Silent,
}

/// Returns the input to apply before a new connection replaces the recorded one.
pub(crate) async fn before_connect(
    shard: &Shard,
    client: &ClientId,
    record: Option<&DeviceRecord>,
) -> Option<Input> {
    let session = connected_session(record)?;
    let epoch = session.epoch;
    match Box::pin(check_connection(shard, client, session)).await {
        ConnectionCheck::Held => None,
        ConnectionCheck::Ended(end) => Some(Input::Disconnect(end)),
        ConnectionCheck::Phantom(input) => {
            shard.common.meters.phantoms.0.increment(1);
            Some(*input)
        },
        // The client noticed the gateway loss first. This is a reconnect, not a takeover.
        ConnectionCheck::Lost | ConnectionCheck::Silent => Some(Input::GatewayLost { epoch }),
    }
}

/// Returns the input to apply after a gateway abandoned a connect that may have been recorded.
pub(crate) async fn recheck_session(
    shard: &Shard,
    client: &ClientId,
    record: Option<&DeviceRecord>,
    gateway: NodeId,
) -> Result<Option<Input>, Refused> {
    // A reconciliation may have marked the connection as lost, which keeps its will.
    let session = record.and_then(|record| record.session.as_ref());
    let session = session.filter(|session| session.link == Link::Up || session.will.is_some());
    let Some(session) = session.filter(|session| session.gateway == gateway) else {
        return Ok(None);
    };
    match Box::pin(check_connection(shard, client, session)).await {
        ConnectionCheck::Held => Ok(None),
        ConnectionCheck::Ended(end) => Ok(Some(Input::Disconnect(end))),
        ConnectionCheck::Phantom(input) => {
            if session.link == Link::Up {
                shard.common.meters.phantoms.1.increment(1);
            }
            Ok(Some(*input))
        },
        // The gateway just sent this request and will retry.
        ConnectionCheck::Lost | ConnectionCheck::Silent => Err(Refused::Unavailable),
    }
}

fn connected_session(record: Option<&DeviceRecord>) -> Option<&Session> {
    let session = record?.session.as_ref()?;
    (session.link == Link::Up).then_some(session)
}

async fn check_connection(shard: &Shard, client: &ClientId, session: &Session) -> ConnectionCheck {
    let common = &shard.common;
    let incarnation = Incarnation::from_session(session);
    if incarnation.is_known() && incarnations::is_cut_off(incarnation, common.nodes.as_ref()) {
        return ConnectionCheck::Lost;
    }

    let Some(gateways) = common.gateways() else {
        return ConnectionCheck::Held;
    };
    let epoch = session.epoch;
    match gateways.query_hold_status(incarnation, client, epoch).await {
        Some(HoldStatus::Held) => ConnectionCheck::Held,
        // A restarted gateway does not know the connections that it accepted before.
        Some(HoldStatus::NeverAccepted)
            if incarnations::check_liveness(incarnation, common.nodes.as_ref())
                == Liveness::Alive =>
        {
            ConnectionCheck::Phantom(Box::new(Input::NeverAccepted { epoch }))
        },
        Some(HoldStatus::NotHeld | HoldStatus::NeverAccepted) => {
            ConnectionCheck::Phantom(Box::new(Input::GatewayLost { epoch }))
        },
        Some(HoldStatus::Ended(end)) => ConnectionCheck::Ended(end),
        None => ConnectionCheck::Silent,
    }
}
