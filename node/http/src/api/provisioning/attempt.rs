//! One request at a door over HTTPS: who came, for the provisioning log, and the brake on those who are refused again and again.

use std::sync::Arc;

use axum::{
    extract::FromRequestParts,
    http::request::Parts,
    response::{IntoResponse, Response},
};
use rustls::pki_types::CertificateDer;
use tokio::time::Instant;
use umbel_core::ids::DeviceId;
use umbel_pki::Bearer;
use umbel_services::{
    access::{Principal, Scope, of_address},
    provisioning::enrolment::Proof,
};

use crate::{
    api::Context,
    audit::About,
    auth::Asker,
    problem::{Kind, Problem},
    server::{Origin, Peer},
};

/// Refusals in a minute after which a certificate has to wait. They are counted by address, too: a whole batch of devices has one
/// certificate for bootstrap, and whoever stole it must not shut the others out.
pub(crate) const REFUSALS_PER_MINUTE: u32 = 120;

/// See the module.
pub(crate) struct Visit {
    pub(super) context: Context,
    /// Who came, as far as that is known by now.
    pub(super) principal: Principal,
    /// The device that is asked for, once the request has been read.
    pub(super) device: Option<DeviceId>,
    /// The device whose own certificate was shown.
    own: Option<DeviceId>,
    chain: Vec<CertificateDer<'static>>,
    address: String,
    /// Under which name a refusal is counted.
    account: Option<String>,
}

impl FromRequestParts<Context> for Visit {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &Context) -> Result<Self, Problem> {
        let asker = parts.extensions.get::<Asker>();
        let asker = asker.ok_or_else(|| Problem::new(Kind::Internal))?;
        let (peer, origin) = (
            parts.extensions.get::<Peer>(),
            parts.extensions.get::<Origin>(),
        );
        Ok(Self {
            context: context.clone(),
            principal: asker.principal.clone(),
            device: None,
            own: asker.device().cloned(),
            chain: peer
                .map(|peer| peer.certificates.to_vec())
                .unwrap_or_default(),
            address: origin.map(|Origin(ip)| of_address(*ip)).unwrap_or_default(),
            account: None,
        })
    }
}

impl Visit {
    /// What the visitor has shown; `scope` is how far a token or session of theirs reaches.
    pub(super) fn proof(&mut self, scope: &Scope) -> Result<Proof, Problem> {
        let leaf = self.chain.first().cloned();
        if let Some(device) = self.own.clone() {
            return Ok(Proof::Own(device, leaf));
        }
        if !scope.is_empty() {
            return Ok(Proof::Person(Arc::clone(&self.principal.rights)));
        }
        let refused = |kind, why: String| Problem::new(kind).with_detail(why);
        let Some(bearer) = leaf.as_ref().and_then(|leaf| Bearer::of(leaf).ok()) else {
            if let umbel_services::access::Proof::Token(name) = &self.principal.by {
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
        if let Some(wait) = self.context.refusals.wait(&account, Instant::now()) {
            let why = format!(
                "the certificate {} was refused too often from this address: fix its request, or revoke it",
                bearer.certificate_id
            );
            return Err(refused(Kind::TooManyRequests, why).retry_after(wait));
        }
        self.account = Some(account);
        let judged = self.context.services.issuer.judge_bootstrap(&self.chain);
        judged.map_err(|why| refused(Kind::Unauthorized, why))?;
        Ok(Proof::Bootstrap(leaf))
    }

    /// The answer, with what the log has to know.
    pub(super) fn end(self, outcome: Result<Response, Problem>) -> Response {
        let mut response = outcome.into_response();
        if let Some(account) = self.account.filter(|_| response.status().is_client_error()) {
            // The next visit is the one that waits.
            let _left = self.context.refusals.take(&account, Instant::now());
        }
        response.extensions_mut().insert(self.principal);
        if let Some(device) = self.device {
            response.extensions_mut().insert(About(device));
        }
        response
    }
}
