//! Context of an HTTPS provisioning request: identifies the caller for the provisioning log, and
//! throttles repeated rejections.

use std::sync::Arc;

use axum::{
    extract::FromRequestParts,
    http::request::Parts,
    response::{IntoResponse, Response},
};
use rustls::pki_types::CertificateDer;
use tokio::time::Instant;
use umbel_core::ids::DeviceId;
use umbel_pki::CertificateIdentity;
use umbel_services::{
    access::{Principal, Scope, address_key},
    provisioning::enrolment::EnrolmentCredential,
};

use crate::{
    api::Context,
    audit::AuditedDevice,
    auth::AuthContext,
    problem::{Kind, Problem},
    server::{ClientAddress, Peer},
};

/// Rejections per minute after which a client is throttled. They are counted per certificate and
/// address: many devices share a bootstrap certificate, and a thief must not lock them out.
pub(crate) const REFUSALS_PER_MINUTE: u32 = 120;

/// Extractor that authenticates and throttles a provisioning request.
pub(crate) struct EnrolmentContext {
    pub(super) context: Context,
    /// The caller, updated during authentication.
    pub(super) principal: Principal,
    /// The requested device, once the request is parsed.
    pub(super) device: Option<DeviceId>,
    /// The device whose certificate the client presented.
    own: Option<DeviceId>,
    chain: Vec<CertificateDer<'static>>,
    address: String,
    /// Rate limit key for rejections.
    account: Option<String>,
}

impl FromRequestParts<Context> for EnrolmentContext {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &Context) -> Result<Self, Problem> {
        let asker = parts.extensions.get::<AuthContext>();
        let asker = asker.ok_or_else(|| Problem::new(Kind::Internal))?;
        let (peer, origin) = (
            parts.extensions.get::<Peer>(),
            parts.extensions.get::<ClientAddress>(),
        );
        Ok(Self {
            context: context.clone(),
            principal: asker.principal.clone(),
            device: None,
            own: asker.device().cloned(),
            chain: peer
                .map(|peer| peer.certificates.to_vec())
                .unwrap_or_default(),
            address: origin
                .map(|ClientAddress(ip)| address_key(*ip))
                .unwrap_or_default(),
            account: None,
        })
    }
}

impl EnrolmentContext {
    /// Authenticates the caller. `scope` is the device scope of its token or session.
    pub(super) fn authenticate(&mut self, scope: &Scope) -> Result<EnrolmentCredential, Problem> {
        let leaf = self.chain.first().cloned();
        if let Some(device) = self.own.clone() {
            return Ok(EnrolmentCredential::Renewal(device, leaf));
        }
        if !scope.is_empty() {
            return Ok(EnrolmentCredential::User(Arc::clone(
                &self.principal.rights,
            )));
        }
        let refused = |kind, why: String| Problem::new(kind).with_detail(why);
        let Some(bearer) = leaf
            .as_ref()
            .and_then(|leaf| CertificateIdentity::from_certificate(leaf).ok())
        else {
            if let umbel_services::access::AuthMethod::Token(name) = &self.principal.by {
                return Err(refused(
                    Kind::Forbidden,
                    format!("token:{name} has no permission to write devices"),
                ));
            }
            let why = "authentication required: present the device's client certificate or a bootstrap certificate, or send a token";
            return Err(refused(Kind::Unauthorized, why.to_owned()));
        };
        self.principal = Principal::with_certificate(&bearer.common_name);
        let account = format!("{} {}", bearer.certificate_id, self.address);
        if let Some(wait) = self.context.refusals.retry_after(&account, Instant::now()) {
            let why = format!(
                "the certificate {} was refused too often from this address: fix its request, or revoke it",
                bearer.certificate_id
            );
            return Err(refused(Kind::TooManyRequests, why).retry_after(wait));
        }
        self.account = Some(account);
        let judged = self
            .context
            .services
            .issuer
            .verify_bootstrap_chain(&self.chain);
        judged.map_err(|why| refused(Kind::Unauthorized, why))?;
        Ok(EnrolmentCredential::Bootstrap(leaf))
    }

    /// Builds the response and attaches the data for the audit log.
    pub(super) fn finish(self, outcome: Result<Response, Problem>) -> Response {
        let mut response = outcome.into_response();
        if let Some(account) = self.account.filter(|_| response.status().is_client_error()) {
            // The limit applies to the next request.
            let _left = self.context.refusals.try_acquire(&account, Instant::now());
        }
        response.extensions_mut().insert(self.principal);
        if let Some(device) = self.device {
            response.extensions_mut().insert(AuditedDevice(device));
        }
        response
    }
}
