//! Context of an HTTPS provisioning request: identifies the caller for the provisioning log, and
//! throttles repeated rejections.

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
    authenticated_device: Option<DeviceId>,
    chain: Vec<CertificateDer<'static>>,
    address: String,
    /// Rate limit key for rejections.
    rate_limit_key: Option<String>,
}

impl FromRequestParts<Context> for EnrolmentContext {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &Context) -> Result<Self, Problem> {
        let auth = parts.extensions.get::<AuthContext>();
        let auth = auth.ok_or_else(|| Problem::new(Kind::Internal))?;
        let peer = parts.extensions.get::<Peer>();
        let client_address = parts.extensions.get::<ClientAddress>();

        Ok(Self {
            context: context.clone(),
            principal: auth.principal.clone(),
            device: None,
            authenticated_device: auth.device().cloned(),
            chain: peer.map_or_default(|peer| peer.certificates.to_vec()),
            address: client_address.map_or_default(|ClientAddress(ip)| address_key(*ip)),
            rate_limit_key: None,
        })
    }
}

impl EnrolmentContext {
    /// Authenticates the caller. `scope` is the device scope of its token or session.
    pub(super) fn authenticate(&mut self, scope: &Scope) -> Result<EnrolmentCredential, Problem> {
        let client_certificate = self.chain.first().cloned();
        if let Some(device) = self.authenticated_device.clone() {
            return Ok(EnrolmentCredential::Renewal(device, client_certificate));
        }
        if let Some(credential) = EnrolmentCredential::for_user(&self.principal, scope) {
            return Ok(credential);
        }

        let problem = |kind, reason: String| Problem::new(kind).with_detail(reason);
        let Some(identity) = client_certificate.as_ref().and_then(|client_certificate| {
            CertificateIdentity::from_certificate(client_certificate).ok()
        }) else {
            if let umbel_services::access::AuthMethod::Token(name) = &self.principal.auth_method {
                return Err(problem(
                    Kind::Forbidden,
                    format!("token:{name} has no permission to write devices"),
                ));
            }
            let reason = "authentication required: present the device's client certificate or a bootstrap certificate, or send a token";
            return Err(problem(Kind::Unauthorized, reason.to_owned()));
        };
        self.principal = Principal::with_certificate(&identity.common_name);

        let rate_limit_key = format!("{} {}", identity.certificate_id, self.address);
        if let Some(retry_after) = self
            .context
            .rejection_limiter
            .retry_after(&rate_limit_key, Instant::now())
        {
            let reason = format!(
                "the certificate {} was refused too often from this address: fix its request, or revoke it",
                identity.certificate_id
            );
            return Err(problem(Kind::TooManyRequests, reason).retry_after(retry_after));
        }
        self.rate_limit_key = Some(rate_limit_key);

        let verification = self
            .context
            .services
            .issuer
            .verify_bootstrap_chain(&self.chain);
        verification.map_err(|reason| problem(Kind::Unauthorized, reason))?;
        Ok(EnrolmentCredential::Bootstrap(client_certificate))
    }

    /// Builds the response and attaches the data for the audit log.
    pub(super) fn finish(self, outcome: Result<Response, Problem>) -> Response {
        let mut response = outcome.into_response();
        if let Some(rate_limit_key) = self
            .rate_limit_key
            .filter(|_| response.status().is_client_error())
        {
            // The limit applies to the next request.
            let _remaining = self
                .context
                .rejection_limiter
                .try_acquire(&rate_limit_key, Instant::now());
        }
        response.extensions_mut().insert(self.principal);
        if let Some(device) = self.device {
            response.extensions_mut().insert(AuditedDevice(device));
        }
        response
    }
}
