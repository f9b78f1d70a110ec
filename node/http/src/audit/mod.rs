//! Audit middleware: records every change and every denied change request.
//!
//! The layer runs after authentication and before authorization, so it also sees denials. A handler
//! describes its change with a [`Change`] in the response's extensions. [`action`] derives the
//! action from the route, and the audit service stores the entry. The core crate defines the rules
//! for entries. After authorization, a [`provisional`] entry is stored before the handler runs.

mod action;
mod change;
mod devices;
mod policies;
mod provisional;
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
use tracing::Instrument as _;
use umbel_actors::caller::RequestContext;
use umbel_core::{
    audit::{AuditCredential, AuditId, Entry},
    ids::ShardId,
    quota::{Quota, TrustedNames},
};
use umbel_services::{
    Services,
    access::{self, ByteRate, Principal, Requester, Share},
    audit::AuditWriter,
};

pub(crate) use self::policies::policy_change;
use self::{action::AuditAction, provisional::Provisional};
pub(crate) use self::{
    action::singular,
    change::{AuditedDevice, Change},
    devices::DeviceAudit,
    provisional::write_provisional,
    stream::StreamOutcome,
};
use crate::{
    limits::Limits,
    problem::{Kind, Problem},
    server::{ClientAddress, layers::RequestId},
};

/// State of the audit middleware.
pub(crate) struct Audit {
    writer: Arc<AuditWriter>,
    /// One permit per change in progress. Changes continue after the client disconnects.
    change_permits: Arc<Semaphore>,
    /// Bytes of entries by caller.
    byte_quota: ByteRate,
    trusted_callers: TrustedNames,
}

impl Audit {
    /// Starts the writer, which retries failed writes until `stop` is `true`.
    pub(crate) fn start(
        services: Arc<Services>,
        limits: &Limits,
        stop: watch::Receiver<bool>,
    ) -> Arc<Self> {
        let reserved_slots = limits.quotas.reserved_requests.saturating_mul(2);
        // Uploads have their own request slots.
        let slots = limits
            .requests_max
            .saturating_add(reserved_slots)
            .saturating_mul(2);
        Arc::new(Self {
            writer: AuditWriter::start(services, stop),
            change_permits: Arc::new(Semaphore::new(slots.min(Semaphore::MAX_PERMITS))),
            trusted_callers: limits.trusted_callers.clone(),
            byte_quota: ByteRate::new(
                Quota::AuditBytes,
                limits.quotas.audit_bytes_per_hour,
                Duration::from_hours(1),
            ),
        })
    }

    /// A local caller has no quota of its own, but the quotas on stored data apply to its writes.
    fn is_trusted(&self, principal: &Principal) -> bool {
        let is_local = principal.auth_method == access::AuthMethod::Local;
        Requester::for_principal(principal).is_trusted(&self.trusted_callers)
            || (is_local && self.trusted_callers.contains(&principal.name))
    }

    /// Returns the caller that an entry is charged to; administrators have no quota. A caller above the quota cannot make changes:
    /// dropping its entries instead would let it hide them.
    fn check_caller_quota(&self, request: &Request) -> Result<Option<Arc<str>>, Problem> {
        let caller = request
            .extensions()
            .get::<Principal>()
            .map(Requester::for_principal);
        let caller = caller.filter(|caller| !caller.is_administrator());
        let name = caller.and_then(|caller| caller.name);
        name.iter()
            .try_for_each(|name| self.byte_quota.check(name))?;
        Ok(name)
    }

    /// Writes the entry of a finished request, and replaces or deletes its provisional entry.
    async fn finish(
        &self,
        outcome: AuditOutcome,
        entry: Entry,
        provisional: Option<(ShardId, AuditId)>,
        quota_key: Option<&str>,
    ) {
        match outcome {
            AuditOutcome::Changed if !is_device_shadow_write(&entry) => {
                if let Some(quota_key) = quota_key {
                    self.byte_quota.charge(quota_key, entry.estimated_bytes());
                }
                match provisional {
                    Some((shard, entry_id)) => {
                        self.writer
                            .finish(
                                shard,
                                Entry {
                                    id: entry_id,
                                    ..entry
                                },
                            )
                            .await;
                    },
                    None => self.writer.write(entry).await,
                }
                return;
            },
            AuditOutcome::Refused => self.writer.record_denial(entry),
            AuditOutcome::Changed | AuditOutcome::Nothing => {},
        }

        if let Some((shard, id)) = provisional {
            self.writer.withdraw(shard, id).await;
        }
    }
}

/// Runs an authenticated request with its caller's quotas, and responds after its audit entry is written or queued.
pub(crate) async fn record(
    State(audit): State<Arc<Audit>>,
    segments: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let principal = request.extensions().get::<Principal>();
    let context = RequestContext {
        is_trusted: principal.is_some_and(|principal| audit.is_trusted(principal)),
        author: principal
            .filter(|principal| principal.auth_method != access::AuthMethod::Anonymous)
            .map(Principal::author),
        ..RequestContext::current()
    };
    context
        .scope(run_audited(audit, segments, request, next))
        .await
}

async fn run_audited(
    audit: Arc<Audit>,
    segments: Result<RawPathParams, RawPathParamsRejection>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    // The handler rejects an invalid path.
    let action = segments
        .ok()
        .and_then(|segments| AuditAction::from_request(&request, &segments));
    let Some(action) = action else {
        return Ok(next.run(request).await);
    };

    let quota_key = audit.check_caller_quota(&request)?;
    DeviceAudit::attach(&audit, &mut request, &action, quota_key.as_ref());
    let quota_share = request.extensions().get::<Share>().cloned();
    let permit = Arc::clone(&audit.change_permits).try_acquire_owned();
    let permit = permit
        .map_err(|_full| Problem::new(Kind::Overloaded).with_detail("too many changes at once"))?;

    let base_entry = caller_entry(&request);
    let provisional = Provisional::attach(&audit.writer, &mut request, &action, &base_entry);
    let before = action
        .resource(None)
        .and_then(|(kind, name)| resource::snapshot(audit.writer.services(), kind, name));

    let audited_task = async move {
        let _guards = (permit, quota_share);
        let mut result = AssertUnwindSafe(next.run(request)).catch_unwind().await;
        if let Ok(response) = &mut result
            && response.status().is_success()
            && let created_name = action::created_name(response)
            && let Some((kind, name)) = action.resource(created_name.as_deref())
        {
            let after = resource::snapshot(audit.writer.services(), kind, name);
            resource::annotate_response(response, before.as_ref(), after.as_ref());
        }
        if let (Ok(response), Some(method)) = (&mut result, action.enrolment_method) {
            provisioning::annotate_response(response, method);
        }

        let empty_response = Response::default();
        let (status, response) = match &result {
            Ok(response) => (response.status(), response),
            Err(_panic) => (StatusCode::INTERNAL_SERVER_ERROR, &empty_response),
        };
        let base_entry = match response.extensions().get::<Principal>() {
            // A login establishes the principal only in its response.
            Some(principal) => Entry {
                caller: principal.name.as_ref().to_owned(),
                credential: audit_credential(&principal.auth_method),
                ..base_entry
            },
            None => base_entry,
        };
        let entry = Entry {
            id: audit.writer.next_entry_id(),
            ..action.entry(base_entry, status, response)
        };

        if let Some(stream_outcome) = response.extensions().get::<StreamOutcome>().cloned() {
            let writer = Arc::clone(&audit.writer);
            drop(tokio::spawn(async move {
                let status = stream_outcome.end().await;
                writer.write(Entry { status, ..entry }).await;
            }));
            return result;
        }

        let outcome = classify_outcome(&action, status, response);
        let provisional = provisional.and_then(|provisional| provisional.stored());
        Box::pin(audit.finish(outcome, entry, provisional, quota_key.as_deref())).await;
        result
    };

    // Spawn a task, so that a client disconnect cannot leave a change unaudited.
    match tokio::spawn(
        RequestContext::current()
            .scope(audited_task)
            .in_current_span(),
    )
    .await
    {
        Ok(Ok(response)) => Ok(response),
        // The outer middleware counts the panic.
        Ok(Err(panic)) => resume_unwind(panic),
        Err(_stopped) => Err(Problem::new(Kind::Stopping)),
    }
}

/// Returns `true` if a device wrote its own shadow. That is telemetry, which is not audited over
/// MQTT either.
fn is_device_shadow_write(entry: &Entry) -> bool {
    matches!(entry.credential, AuditCredential::Certificate(_)) && entry.kind == "shadow"
}

/// Classification of a request for the audit log.
enum AuditOutcome {
    /// It changed something, or may have.
    Changed,
    /// The request was denied.
    Refused,
    /// The request had no effect.
    Nothing,
}

fn classify_outcome(action: &AuditAction, status: StatusCode, response: &Response) -> AuditOutcome {
    let change = response.extensions().get::<Change>();
    match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => AuditOutcome::Refused,
        _ if action.enrolment_method.is_some() && !status.is_success() => AuditOutcome::Refused,
        _ if action.is_dry_run || matches!(change, Some(Change::Nothing)) => AuditOutcome::Nothing,
        // Audit a change that the handler reported, even if a later step failed.
        _ if change.is_some() || status.is_success() => AuditOutcome::Changed,
        StatusCode::INTERNAL_SERVER_ERROR | StatusCode::GATEWAY_TIMEOUT => AuditOutcome::Changed,
        _ => AuditOutcome::Nothing,
    }
}

/// Starts an entry with the caller and its address.
fn caller_entry(request: &Request) -> Entry {
    let extensions = request.extensions();
    let (caller, credential) = match extensions.get::<Principal>() {
        Some(principal) => (
            principal.name.as_ref(),
            audit_credential(&principal.auth_method),
        ),
        None => ("local", AuditCredential::Local),
    };
    let request_id = extensions.get::<RequestId>();

    Entry {
        id: AuditId::default(),
        caller: caller.to_owned(),
        credential,
        address: extensions
            .get::<ClientAddress>()
            .map(|ClientAddress(ip)| ip.to_canonical()),
        request_id: request_id.map_or_else(String::new, |RequestId(request_id)| {
            request_id.as_ref().to_owned()
        }),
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

fn audit_credential(method: &access::AuthMethod) -> AuditCredential {
    match method {
        access::AuthMethod::Session(id) => AuditCredential::Session(id.as_str().to_owned()),
        access::AuthMethod::Token(name) => AuditCredential::Token(name.as_str().to_owned()),
        access::AuthMethod::Certificate(device) => {
            AuditCredential::Certificate(device.as_str().to_owned())
        },
        access::AuthMethod::Jwt(authorizer) => AuditCredential::Jwt(authorizer.to_string()),
        access::AuthMethod::Local => AuditCredential::Local,
        access::AuthMethod::Anonymous => AuditCredential::Nothing,
    }
}
