//! New devices that show no more than what their maker put into them: they may ask for an identity, and nothing else.

use rustls::pki_types::CertificateDer;
use umbel_core::{
    device::Kind,
    ids::ClientId,
    policy::{Context, Policy},
};
use umbel_mqtt::{
    authenticate::{AuthError, Credentials, Identity},
    peer::ListenerId,
};
use umbel_pki::template_of_claim;

use super::{
    AccessControl, denied,
    jit::Newcomer,
    settings::AuthMethod,
    trust_store::{Invalid, Valid},
};

/// How their names begin here. No device can be called so: whatever such a client calls itself, it takes nobody's place.
const PREFIX: &str = "claim/";
/// The same for those who may ask by one template only, whose name follows.
const BOUND: &str = "claim-for/";

/// Who asks for an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claimant<'a> {
    /// The only template by which they may ask.
    pub template: Option<&'a str>,
    /// What they call themselves.
    pub client: &'a str,
}

impl<'a> Claimant<'a> {
    /// From the name that such a client has here.
    pub fn of(client: &'a ClientId) -> Self {
        let name = client.as_str();
        let bound = name.strip_prefix(BOUND);
        match bound.and_then(|rest| rest.split_once('/')) {
            Some((template, client)) => Self {
                template: Some(template),
                client,
            },
            None => Self {
                template: None,
                client: name.strip_prefix(PREFIX).unwrap_or(name),
            },
        }
    }
}

impl AccessControl {
    /// Who shows a certificate for bootstrap that is good now.
    pub(super) fn by_bootstrap(
        &self,
        client: &ClientId,
        chain: Option<&[CertificateDer<'static>]>,
    ) -> Option<Identity> {
        let Valid { bearer, until } = self.bootstrap(chain?)?;
        let prefix = match template_of_claim(&bearer.common_name) {
            Some(template) => format!("{BOUND}{template}/"),
            None => PREFIX.to_owned(),
        };
        let name = client.as_str();
        let room = ClientId::MAX_BYTES.checked_sub(prefix.len())?;
        let name = name.get(..name.floor_char_boundary(room))?;
        let client = ClientId::parse(&format!("{prefix}{name}")).ok()?;
        Some(Identity {
            kind: Kind::App,
            device: None,
            principal: bearer.certificate_id,
            policy: Policy::claim().compile(&Context::new(client.clone())),
            client,
            until: Some(until),
            profile: None,
        })
    }

    /// Whether a chain is good for enrolment now.
    pub(super) fn is_bootstrap(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.bootstrap(chain).is_some()
    }

    /// Whether each client of a listener shows a certificate of its own or, if it is no device, one for bootstrap.
    pub(crate) fn takes_own_certificates(&self, listener: &ListenerId) -> bool {
        let rule = self.rules.get(listener.as_str());
        rule.is_some_and(|rule| rule.identity == AuthMethod::Certificate)
    }

    /// What somebody is told whose certificate is one for bootstrap, and not good any more. The provisioning log hears of it.
    pub(super) fn refuse_claim(
        &self,
        client: &ClientId,
        shown: Credentials<'_>,
    ) -> Option<AuthError> {
        let chain = shown.certificates?;
        let (Err((Some(bearer), Invalid::Early(_) | Invalid::Late(_))) | Ok(Valid { bearer, .. })) =
            self.authorities.judge_bootstrap(chain, self.clock.wall())
        else {
            return None;
        };
        let newcomer = Newcomer {
            client,
            listener: shown.listener,
            address: shown.address,
            chain,
        };
        let why = self.reception.get()?.refuse_claim(newcomer)?;
        Some(denied(
            client.clone(),
            Kind::App,
            &bearer.certificate_id,
            &why,
        ))
    }

    fn bootstrap(&self, chain: &[CertificateDer<'_>]) -> Option<Valid> {
        let judged = self.authorities.judge_bootstrap(chain, self.clock.wall());
        let valid = judged.ok()?;
        (!self.has_revoked(&valid.bearer.certificate_id)).then_some(valid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_may_ask_by_one_template_is_told_from_everybody_else() {
        for (name, template, client) in [
            ("claim/box-7", None, "box-7"),
            ("claim-for/lamps/a/b", Some("lamps"), "a/b"),
            // What somebody without bounds calls themselves gives and takes nothing.
            ("claim/claim-for/lamps/a", None, "claim-for/lamps/a"),
        ] {
            let id = ClientId::parse(name).unwrap();
            assert_eq!(Claimant::of(&id), Claimant { template, client });
        }
    }
}
