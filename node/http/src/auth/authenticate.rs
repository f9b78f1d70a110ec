//! Authentication: finds out who asks.

use std::{borrow::Cow, sync::Arc, time::Duration};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, header, request::Parts},
    middleware::Next,
    response::{IntoResponse, Response},
};
use tokio::time::Instant;
use umbel_core::{ids::DeviceId, time::Timestamp};
use umbel_services::{
    Services,
    access::{self, Caller, Left, Pool, Principal, Proof, Requester, Share},
    catalog::Refused,
    identity::AccessControl,
    users::{Denied, Secret},
};

use super::{Cookie, Entry, Guard, revalidation::Credential};
use crate::{
    problem::{Kind, Problem},
    server::{Origin, Peer, layers::is_local, policy::RoutePolicy},
};

/// What all our secrets begin with. What another program's secret says is not for us to judge.
const OURS: &str = "umbel_";
/// What a proxy says of a request that it brings from elsewhere.
const BROUGHT: [&str; 3] = ["forwarded", "x-forwarded-for", "via"];

/// Everything that a request says about who asks. In its extensions, beside the [`Principal`].
#[derive(Clone)]
pub(crate) struct Asker {
    pub(crate) principal: Principal,
    /// Why what was shown proves nothing.
    pub(super) why_not: Option<Denied>,
    /// What a request that changes something has to bring, if a browser adds the proof by itself.
    pub(crate) csrf: Option<Arc<str>>,
    /// When the session ends by itself.
    pub(crate) ends_at: Option<Timestamp>,
    /// Whether only what a listener without TLS offers to the network is offered.
    pub(super) is_far: bool,
    /// What the policy of a device allows it.
    pub(super) device: Option<Caller>,
    /// The secret of a session that is to get another one.
    due: Option<Secret>,
}

impl Asker {
    /// Whether it is a device, with its certificate.
    pub(crate) const fn is_device(&self) -> bool {
        self.device.is_some()
    }

    fn new(principal: Principal) -> Self {
        Self {
            principal,
            why_not: None,
            csrf: None,
            ends_at: None,
            is_far: false,
            device: None,
            due: None,
        }
    }

    /// The device whose certificate was shown.
    pub(crate) fn device(&self) -> Option<&DeviceId> {
        self.device.as_ref().map(|caller| &caller.device)
    }

    /// Whoever showed the certificate of a device.
    pub(crate) const fn caller(&self) -> Option<&Caller> {
        self.device.as_ref()
    }

    fn nobody(why_not: Option<Denied>) -> Self {
        Self {
            why_not,
            ..Self::new(Principal::nobody())
        }
    }
}

/// Identifies the caller again from a current catalog, if its secret is unknown or may have been withdrawn.
async fn confirmed(
    guard: &Guard,
    asker: Asker,
    parts: &Parts,
    (is_throttled, is_diagnostic): (bool, bool),
) -> Asker {
    // Asking the cluster costs more than a look into memory: never more often than requests may come.
    let is_unknown = asker.why_not.is_some() && !asker.is_far && shows_secret(&parts.headers);
    let current = if is_unknown && !is_throttled {
        guard.gatekeeper.catch_up().await
    } else if !is_diagnostic && matches!(asker.principal.by, Proof::Token(_) | Proof::Session(_)) {
        guard.gatekeeper.confirm().await
    } else {
        return asker;
    };
    match current {
        Ok(()) => guard.who(parts).await,
        Err(why) => Asker::nobody(Some(why)),
    }
}

/// Finds out who asks, and lets everybody pass: a wrong proof is refused where one is needed.
pub(super) async fn recognise(
    State((guard, services)): State<(Guard, Arc<Services>)>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let policy = parts.extensions.get::<RoutePolicy>();
    let is_diagnostic = parts.method == "GET" && policy.is_some_and(|policy| policy.diagnostic);
    let asker = guard.who(&parts).await;
    let left = guard.count(&asker, &parts);
    let asker = confirmed(
        &guard,
        asker,
        &parts,
        (matches!(left, Some(Err(_))), is_diagnostic),
    );
    let mut asker = asker.await;
    let credential = Credential::of(&guard, &asker, &parts).filter(|_| !is_diagnostic);
    let _share = match share_of_device(&asker, &parts) {
        Ok(share) => share,
        Err(problem) => return problem.into_response(),
    };
    let due = asker.due.take();
    parts.extensions.insert(asker.principal.clone());
    parts.extensions.insert(asker);
    let request = Request::from_parts(parts, body);
    let mut response = match &left {
        Some(Err((_, wait))) => Problem::new(Kind::TooManyRequests)
            .with_detail("too many requests in a minute")
            .retry_after(*wait)
            .into_response(),
        Some(Ok(_)) | None => match credential {
            Some(credential) => Box::pin(credential.run(request, next)).await,
            None => next.run(request).await,
        },
    };
    if let Some(Ok(left) | Err((left, _))) = left {
        super::rate_limit_headers::insert(left, response.headers_mut());
    }
    // A login or a logout has set it already.
    if let Some(secret) = due
        && !response.headers().contains_key(header::SET_COOKIE)
    {
        match guard.gatekeeper.rotate(secret.reveal()).await {
            Ok(fresh) => {
                let cookie = Cookie::set(&fresh, services.clock.wall());
                let cookie = cookie.map(|cookie| (header::SET_COOKIE, cookie));
                response.headers_mut().extend(cookie);
            },
            // The old one stays good, and the next request tries again.
            Err(error) => tracing::debug!(%error, "a session keeps its secret for now"),
        }
    }
    response
}

/// Assigns a request with a valid token or session to its caller's quota, before its body is read.
pub(crate) async fn name_requester(State(guard): State<Guard>, mut request: Request) -> Request {
    let asker = guard.proven(request.headers());
    if let Some(asker) = asker.filter(|asker| asker.why_not.is_none()) {
        let requester = Requester::of(&asker.principal);
        request.extensions_mut().insert(requester);
    }
    request
}

/// The edge counts requests by certificate. This counts them again by device, which may have many certificates.
fn share_of_device(asker: &Asker, request: &Parts) -> Result<Share, Problem> {
    match request.extensions.get::<Arc<Pool>>() {
        Some(slots) if asker.is_device() => {
            Ok(slots.shares.take(&Requester::of(&asker.principal), 1)?)
        },
        Some(_) | None => Ok(Share::default()),
    }
}

impl Guard {
    /// Counts a request of somebody whose number is limited.
    fn count(&self, asker: &Asker, request: &Parts) -> Option<Result<Left, (Left, Duration)>> {
        let Entry::Secure { rates, .. } = &self.entry else {
            return None;
        };
        let now = Instant::now();
        if asker.principal.by != Proof::Nothing {
            return Some(rates.take(&asker.principal.name, now));
        }
        let Origin(address) = request.extensions.get::<Origin>()?;
        Some(rates.take(&access::of_address(*address), now))
    }

    async fn who(&self, request: &Parts) -> Asker {
        match &self.entry {
            Entry::Plain => self.who_in_the_clear(request),
            Entry::Secure { devices, .. } => {
                if let Some(asker) = self.proven(&request.headers) {
                    return asker;
                }
                let peer = request.extensions.get::<Peer>();
                match peer.filter(|peer| !peer.certificates.is_empty()) {
                    Some(peer) => by_certificate(devices.as_ref(), peer).await,
                    None => Asker::nobody(None),
                }
            },
        }
    }

    /// Without TLS a proof counts only if it did not cross a network, and who is on this machine needs none.
    fn who_in_the_clear(&self, request: &Parts) -> Asker {
        let headers = &request.headers;
        let origin = request.extensions.get::<Origin>();
        let is_here = origin.is_some_and(|Origin(ip)| ip.to_canonical().is_loopback());
        if is_here && let Some(asker) = self.proven(headers) {
            return asker;
        }
        if token(headers).is_some() {
            let why = "tokens are accepted over HTTPS only (see [api]); this token was sent unencrypted: replace it";
            return Asker {
                is_far: true,
                ..Asker::nobody(Some(Denied::Unproven(Cow::Borrowed(why))))
            };
        }
        // A proxy on this machine speaks for others, and a page of the Internet may make a browser of this machine ask under
        // another name.
        let is_brought = BROUGHT.iter().any(|name| headers.contains_key(*name));
        let is_far = !is_here || is_brought || !is_local(&request.uri, headers);
        let mut principal = self.gatekeeper.local();
        if is_far {
            principal.name = Principal::nobody().name;
            principal.by = Proof::Nothing;
        }
        Asker {
            is_far,
            ..Asker::new(principal)
        }
    }

    /// Who proves by a token or a session who they are; `None` if there is neither.
    fn proven(&self, headers: &HeaderMap) -> Option<Asker> {
        if let Some(token) = token(headers) {
            return Some(match self.gatekeeper.token(token) {
                Ok(principal) => Asker::new(principal),
                Err(why) => Asker::nobody(Some(why)),
            });
        }
        let secret = Cookie::read(headers)?;
        match self.gatekeeper.session(secret) {
            Ok(session) => Some(Asker {
                csrf: Some(session.csrf),
                ends_at: Some(session.ends_at),
                due: session.is_due.then(|| Secret::new(secret)),
                ..Asker::new(session.principal)
            }),
            // A browser keeps showing a cookie that has ended: on this machine nobody needs one.
            Err(_) if matches!(self.entry, Entry::Plain) => None,
            Err(why) => Some(Asker::nobody(Some(why))),
        }
    }
}

/// The token in `Authorization: Bearer …`, if it is one of ours.
pub(super) fn token(headers: &HeaderMap) -> Option<&str> {
    let given = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = given.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && token.starts_with(OURS)).then_some(token)
}

fn shows_secret(headers: &HeaderMap) -> bool {
    token(headers).is_some() || Cookie::read(headers).is_some()
}

pub(super) async fn by_certificate(devices: &AccessControl, peer: &Peer) -> Asker {
    let caller = match devices.identify(&peer.certificates).await {
        Ok(caller) => caller,
        Err(refused) => {
            // Not 401, which makes a device discard its certificate or register again.
            tracing::debug!(%refused, "a client certificate cannot be checked now");
            return Asker::nobody(Some(Refused::NoQuorum.into()));
        },
    };
    let Some(caller) = caller else {
        let why = "the client certificate is no longer valid, or its device is not admitted";
        return Asker::nobody(Some(Denied::Unproven(why.into())));
    };
    let principal = Principal {
        name: format!("device:{}", caller.device).into(),
        by: Proof::Certificate(caller.device.clone()),
        rights: Principal::nobody().rights,
    };
    Asker {
        device: Some(caller),
        ..Asker::new(principal)
    }
}
