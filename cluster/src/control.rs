//! Dispatches [`Service::Control`] messages to handlers by their first byte.

use std::sync::{Arc, OnceLock};

use bytes::{BufMut, Bytes, BytesMut};
use umbel_core::ids::NodeId;

use crate::link::{BoxFuture, Handler, Service, Transport};

/// Selects the handler of a message. The discriminant is part of the wire format and is never
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Shard ownership announcements ([`crate::Owners`]).
    Ownership = 1,
    /// Membership and the shard map.
    Meta = 2,
    /// Clock sampling ([`crate::ClockOffsets`]). Since 0.2.0.
    Clock = 3,
    /// Catalog freshness checks ([`crate::meta::Freshness`]). Since 0.3.0.
    Freshness = 4,
    /// Link checks ([`crate::meta::Meta::links`]). Since 0.4.0.
    Links = 5,
}

/// Dispatcher for [`Service::Control`].
#[derive(Default)]
pub struct Control {
    ownership: OnceLock<Arc<dyn Handler>>,
    meta: OnceLock<Arc<dyn Handler>>,
    clock: OnceLock<Arc<dyn Handler>>,
    links: OnceLock<Arc<dyn Handler>>,
    freshness: OnceLock<Arc<dyn Handler>>,
}

impl Control {
    /// Registers the dispatcher with the transport. Messages without a handler are rejected.
    pub fn start(transport: &dyn Transport) -> Arc<Self> {
        let control = Arc::new(Self::default());
        transport.serve(Service::Control, Arc::clone(&control) as Arc<dyn Handler>);
        control
    }

    /// Registers the handler for a message kind. It receives bodies without the first byte. Later
    /// calls for the same kind are ignored.
    pub fn register(&self, kind: Kind, handler: Arc<dyn Handler>) {
        let slot = match kind {
            Kind::Ownership => &self.ownership,
            Kind::Meta => &self.meta,
            Kind::Clock => &self.clock,
            Kind::Freshness => &self.freshness,
            Kind::Links => &self.links,
        };
        if slot.set(handler).is_err() {
            tracing::debug!(?kind, "this kind of control message has a handler already");
        }
    }

    /// Prefixes `body` with its kind byte.
    pub fn frame(kind: Kind, body: &[u8]) -> Bytes {
        let mut framed = BytesMut::with_capacity(body.len() + 1);
        framed.put_u8(kind as u8);
        framed.put_slice(body);
        framed.freeze()
    }

    fn handler(&self, body: &Bytes) -> Option<(&Arc<dyn Handler>, Bytes)> {
        let slot = match *body.first()? {
            1 => &self.ownership,
            2 => &self.meta,
            3 => &self.clock,
            4 => &self.freshness,
            5 => &self.links,
            _ => return None,
        };
        Some((slot.get()?, body.slice(1..)))
    }
}

impl Handler for Control {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        match self.handler(&body) {
            Some((handler, body)) => handler.request(from, body),
            None => Box::pin(async {
                Err("this node has no handler for this control message".to_owned())
            }),
        }
    }

    fn notice(&self, from: NodeId, body: Bytes) {
        if let Some((handler, body)) = self.handler(&body) {
            handler.notice(from, body);
        }
    }
}
