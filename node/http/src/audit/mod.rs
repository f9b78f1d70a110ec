//! The audit log: each request that changes something, and each that was refused, becomes an entry.
//!
//! The layer stands where it is known who asks, and not yet whether they may: so it sees refusals, too. A handler puts a
//! [`Change`] into the extensions of its answer, which says what was changed; [`action`] knows from the route what the request is
//! about, and [`journal`] makes the entry durable. What rules an entry follows is core's.

mod action;
mod change;
mod policies;
mod provisioning;
mod resource;
mod stream;

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    sync::Arc,
    time::Duration,
};

use axum::{
    extract::{RawPathParams, Request, State, rejection::RawPathParamsRejection},
    http::StatusCode,
    middleware::Next,
    response::Response,
};
use futures_util::FutureExt;
use tokio::sync::{Semaphore, watch};
use umbel_core::{
    audit::{Entry, Proof},
    quota::Quota,
};
use umbel_services::{
    Services,
    access::{self, ByteRate, Principal, Requester, Share},
    audit::Journal,
};

use self::action::Act;
pub(crate) use self::policies::policy_change;
pub(crate) use self::{
    action::singular,
    change::{About, Change},
    stream::Streamed,
};
use crate::{
    limits::Limits,
    problem::{Kind, Problem},
    server::{Origin, layers::RequestId},
};

/// What the layer needs.
pub(crate) struct Audit {
    journal: Arc<Journal>,
    /// One permit for each change that is being made: they go on when their client is gone.
    changes: Arc<Semaphore>,
    /// Bytes of entries by caller.
    rate: ByteRate,
}

impl Audit {
    /// Keeps what cannot be written at once, until `stop` holds true.
    pub(crate) fn start(
        services: Arc<Services>,
        limits: &Limits,
        stop: watch::Receiver<bool>,
    ) -> Arc<Self> {
        let reserves = limits.quotas.reserved_requests.saturating_mul(2);
        let slots = limits.requests_max.saturating_add(reserves);
        Arc::new(Self {
            journal: Journal::start(services, stop),
            changes: Arc::new(Semaphore::new(slots.min(Semaphore::MAX_PERMITS))),
            rate: ByteRate::new(
                Quota::AuditBytes,
                limits.quotas.audit_bytes_per_hour,
                Duration::from_hours(1),
            ),
        })
    }

    /// Returns the caller that an entry is charged to; administrators have no quota. A caller above the quota cannot make changes:
    /// dropping its entries instead would let it hide them.
    fn admit(&self, request: &Request) -> Result<Option<Arc<str>>, Problem> {
        let caller = request.extensions().get::<Principal>().map(Requester::of);
        let caller = caller.filter(|caller| !caller.is_administrator());
        let name = caller.and_then(|caller| caller.name);
        name.iter().try_for_each(|name| self.rate.check(name))?;
        Ok(name)
    }

    async fn write(&self, entry: Entry, payer: Option<&str>) {
        if let Some(payer) = payer {
            self.rate.charge(payer, entry.weight());
        }
        self.journal.write(entry).await;
    }
}

/// Has a request answered, and answers its client once there is an entry of it.
pub(crate) async fn record(
    State(audit): State<Arc<Audit>>,
    segments: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    // A path that cannot be read is the handler's to refuse.
    let act = segments
        .ok()
        .and_then(|segments| Act::of(&request, &segments));
    let Some(act) = act else {
        return Ok(next.run(request).await);
    };
    let payer = audit.admit(&request)?;
    let share = request.extensions().get::<Share>().cloned();
    let permit = Arc::clone(&audit.changes).try_acquire_owned();
    let permit = permit
        .map_err(|_full| Problem::new(Kind::Overloaded).with_detail("too many changes at once"))?;
    let asked = asked(&request);
    let before = act
        .resource(None)
        .and_then(|(kind, name)| resource::look(audit.journal.services(), kind, name));
    // A task of its own: whoever hangs up after the request must not leave a change without an entry.
    let answered = tokio::spawn(async move {
        let _held = (permit, share);
        let mut answer = AssertUnwindSafe(next.run(request)).catch_unwind().await;
        if let Ok(response) = &mut answer
            && response.status().is_success()
            && let made = action::made(response)
            && let Some((kind, name)) = act.resource(made.as_deref())
        {
            let after = resource::look(audit.journal.services(), kind, name);
            resource::tell(response, before.as_ref(), after.as_ref());
        }
        if let (Ok(response), Some(door)) = (&mut answer, act.door) {
            provisioning::tell(response, door);
        }
        let nothing = Response::default();
        let (status, told) = match &answer {
            Ok(response) => (response.status(), response),
            Err(_panic) => (StatusCode::INTERNAL_SERVER_ERROR, &nothing),
        };
        let asked = match told.extensions().get::<Principal>() {
            // Whoever logs in was nobody before.
            Some(who) => Entry {
                by: who.name.as_ref().to_owned(),
                proof: proof(&who.by),
                ..asked
            },
            None => asked,
        };
        let entry = Entry {
            stamp: audit.journal.stamp(),
            ..act.entry(asked, status, told)
        };
        if let Some(streamed) = told.extensions().get::<Streamed>().cloned() {
            let journal = Arc::clone(&audit.journal);
            drop(tokio::spawn(async move {
                let status = streamed.end().await;
                journal.write(Entry { status, ..entry }).await;
            }));
            return answer;
        }
        match verdict(&act, status, told) {
            Verdict::Changed if !is_report(&entry) => audit.write(entry, payer.as_deref()).await,
            Verdict::Refused => audit.journal.refused(entry),
            Verdict::Changed | Verdict::Nothing => {},
        }
        answer
    });
    match answered.await {
        Ok(Ok(response)) => Ok(response),
        // The edge counts it.
        Ok(Err(panic)) => resume_unwind(panic),
        Err(_stopped) => Err(Problem::new(Kind::Stopping)),
    }
}

/// Whether a device wrote its own shadow. That is telemetry, which is not audited over MQTT either.
fn is_report(entry: &Entry) -> bool {
    matches!(entry.proof, Proof::Certificate(_)) && entry.kind == "shadow"
}

/// What a request was, for the log.
enum Verdict {
    /// It changed something, or may have.
    Changed,
    /// Whoever asked may not do this.
    Refused,
    /// Nothing came of it.
    Nothing,
}

fn verdict(act: &Act, status: StatusCode, answer: &Response) -> Verdict {
    let change = answer.extensions().get::<Change>();
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Verdict::Refused,
        _ if act.door.is_some() && !status.is_success() => Verdict::Refused,
        _ if act.is_trial || matches!(change, Some(Change::Nothing)) => Verdict::Nothing,
        // What a handler said was done was done, whatever went wrong afterwards.
        _ if change.is_some() || status.is_success() => Verdict::Changed,
        StatusCode::INTERNAL_SERVER_ERROR | StatusCode::GATEWAY_TIMEOUT => Verdict::Changed,
        _ => Verdict::Nothing,
    }
}

/// Who asks, and from where.
fn asked(request: &Request) -> Entry {
    let extensions = request.extensions();
    let (by, proof) = match extensions.get::<Principal>() {
        Some(principal) => (principal.name.as_ref(), proof(&principal.by)),
        None => ("local", Proof::Local),
    };
    let id = extensions.get::<RequestId>();
    Entry {
        stamp: umbel_core::audit::Stamp::default(),
        by: by.to_owned(),
        proof,
        address: extensions
            .get::<Origin>()
            .map(|Origin(ip)| ip.to_canonical()),
        request: id.map_or_else(String::new, |RequestId(id)| id.as_ref().to_owned()),
        verb: String::new(),
        kind: String::new(),
        name: None,
        device: None,
        status: 0,
        before: None,
        after: None,
        count: 1,
    }
}

fn proof(by: &access::Proof) -> Proof {
    match by {
        access::Proof::Session(id) => Proof::Session(id.as_str().to_owned()),
        access::Proof::Token(name) => Proof::Token(name.as_str().to_owned()),
        access::Proof::Certificate(device) => Proof::Certificate(device.as_str().to_owned()),
        access::Proof::Local => Proof::Local,
        access::Proof::Nothing => Proof::Nothing,
    }
}
