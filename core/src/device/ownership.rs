//! Client ID ownership.
//!
//! Sessions, queues and presence are keyed by the client ID, which most clients merely claim. The
//! listener determines what a client has proved ([`Rules::listener_proofs`]), both for a new client and for
//! the existing session.
//!
//! | New client ↓, ID held by → | Own certificate | Fleet certificate | Account | Unauthenticated | No session |
//! | --- | --- | --- | --- | --- | --- |
//! | [`ClientIdProof::Own`] | yes | yes | yes, reset | yes | yes |
//! | [`ClientIdProof::Account`] | no | no | same account | apps only, reset | unless a device has the ID |
//! | [`ClientIdProof::Fleet`] | no | same fleet | no | yes | unless an app used it recently |
//! | [`ClientIdProof::Claim`] | no | no | no | yes | unless an app used it recently |
//!
//! "Reset" means that the old connection is closed and its session and queue are discarded.
//!
//! Credentials in the style of AWS add an [`IdClaim`]. A claim never displaces an authenticated client of another style,
//! except for the stored session of a device that may enroll again.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Attributes, Connect, ENTRIES_MAX, IdClaim, Kind, Link, Rules, Session, UnattachedUse,
    machine::RecordUpdate,
};

/// The strength with which a listener authenticates client IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientIdProof {
    /// The client ID is not authenticated.
    Claim,
    /// A shared certificate proves fleet membership, but not the device ID.
    Fleet,
    /// An account with a password. The account chooses its client ids.
    Account,
    /// The client id itself, by a certificate that names it.
    Own,
}

/// The authentication level by listener name.
pub type ListenerProofs = Arc<BTreeMap<String, ClientIdProof>>;

/// Separates the listener name from the profile that accepted a shared certificate.
pub const PROFILE_SEPARATOR: &str = " as ";

impl Rules {
    pub(super) fn connect_proof(&self, connect: &Connect) -> ClientIdProof {
        self.proof(&connect.listener, &connect.claim, connect.kind)
    }

    fn session_proof(&self, session: &Session) -> ClientIdProof {
        self.proof(&session.listener, &session.claim, session.kind)
    }

    /// Returns the listener's authentication level, unless the client has a claim of its own.
    fn listener_proof(&self, listener: &str, claim: &IdClaim) -> Option<ClientIdProof> {
        let proof = self.listener_proofs.get(listener).copied();
        proof.filter(|_| *claim == IdClaim::Listener)
    }

    /// If the listener does not decide, infers the level from the kind of client.
    fn proof(&self, listener: &str, claim: &IdClaim, kind: Kind) -> ClientIdProof {
        self.listener_proof(listener, claim)
            .unwrap_or_else(|| match kind {
                Kind::Device if listener.contains(PROFILE_SEPARATOR) => ClientIdProof::Fleet,
                Kind::Device => ClientIdProof::Own,
                Kind::App => ClientIdProof::Account,
            })
    }
}

impl RecordUpdate<'_> {
    /// Returns whether a client may use this ID. It must not disconnect a more strongly
    /// authenticated client, resume its session, or impersonate it during a short absence.
    pub(super) fn may_use_client_id(&self, connect: &Connect) -> bool {
        if self.is_withdrawn_replacement(&connect.claim, &connect.principal) {
            return false;
        }

        let live_session = self.record.session.as_ref();
        let live_session =
            live_session.filter(|session| session.expires_at().is_none_or(|at| self.now < at));
        let new_proof = self.rules.connect_proof(connect);
        let Some(session) = live_session else {
            // The record remembers a device's ID permanently, and an app's ID for a while.
            return new_proof == ClientIdProof::Own || self.record.kind == connect.kind;
        };
        if let Some(is_allowed) = self.decide_by_claims(session, connect) {
            return is_allowed;
        }

        let has_same_principal = is_same_principal(session, connect);
        let listener_proof = self.rules.listener_proof(&session.listener, &session.claim);
        if has_same_principal && listener_proof.is_none() && session.kind == Kind::Device {
            return true; // A claim, or a renamed listener: the same principal is the same device.
        }

        match (new_proof, self.rules.session_proof(session)) {
            (ClientIdProof::Own, _)
            | (ClientIdProof::Fleet | ClientIdProof::Claim, ClientIdProof::Claim) => true,
            // After a fleet certificate is renewed, devices present the new one on the same
            // listener.
            (ClientIdProof::Fleet, ClientIdProof::Fleet) => {
                has_same_principal || session.listener == connect.listener
            },
            (ClientIdProof::Account, ClientIdProof::Account) => {
                (has_same_principal || self.is_former_guest(session, connect))
                    && self.record.kind == Kind::App
            },
            (ClientIdProof::Account, ClientIdProof::Claim) => self.record.kind == Kind::App,
            (
                ClientIdProof::Fleet | ClientIdProof::Claim,
                ClientIdProof::Own | ClientIdProof::Account,
            )
            | (ClientIdProof::Account, ClientIdProof::Own | ClientIdProof::Fleet)
            | (ClientIdProof::Claim, ClientIdProof::Fleet) => false,
        }
    }

    /// Release 0.3 named an app without a user name after its client ID. That app may replace its
    /// session. It cannot resume it, because a user of that name has the same principal.
    fn is_former_guest(&self, session: &Session, connect: &Connect) -> bool {
        let is_guest = authorizer_of(&connect.principal).is_some()
            && connect
                .principal
                .split_once('/')
                .is_some_and(|(_, user)| user.is_empty());
        is_guest
            && session.link != Link::Up
            && session.principal.strip_prefix(&connect.principal) == Some(self.client.as_str())
    }

    /// Returns `None` if the listeners decide.
    fn decide_by_claims(&self, session: &Session, connect: &Connect) -> Option<bool> {
        let holder_claim = &session.claim;
        let is_app_id = self.record.kind == Kind::App;

        match &connect.claim {
            IdClaim::Assigned => {
                let is_connected = session.link == Link::Up
                    && self.rules.session_proof(session) == ClientIdProof::Own;
                // A session from before the upgrade does not record how it got its ID.
                let is_legacy =
                    *holder_claim == IdClaim::Listener && session.principal == connect.principal;
                Some(!is_connected || *holder_claim == IdClaim::Assigned || is_legacy)
            },
            IdClaim::Policy | IdClaim::Replacement => {
                let may_enroll = self.record.attributes.may_enroll_again();
                let is_repeat = connect.claim == IdClaim::Replacement && !may_enroll;
                let is_attached =
                    holder_claim.device().is_some() || *holder_claim == IdClaim::Assigned;
                // The session of an attached certificate shows that the replacement is complete.
                if is_repeat && is_attached {
                    return Some(false);
                }

                let is_displaceable = is_attached
                    || holder_claim.is_by_policy()
                    || session.principal == connect.principal
                    || matches!(session.link, Link::Down { .. }) && (may_enroll || is_repeat)
                    || is_app_id && self.rules.session_proof(session) == ClientIdProof::Claim;
                Some(is_displaceable && self.record.kind == connect.kind)
            },
            IdClaim::Device(device) | IdClaim::Successor { device, .. } => (is_app_id
                && (holder_claim.device() == Some(device)
                    || holder_claim.is_by_policy()
                    || is_predecessor(session, connect)))
            .then_some(true),
            IdClaim::Authorizer => {
                let has_same_authorizer = authorizer_of(&session.principal)
                    .is_some_and(|name| Some(name) == authorizer_of(&connect.principal));
                (is_app_id && has_same_authorizer).then_some(true)
            },
            IdClaim::User(_) | IdClaim::Token { .. } | IdClaim::StaticUser => None,
            IdClaim::Listener => {
                let is_fleet = self.rules.connect_proof(connect) == ClientIdProof::Fleet;
                (is_fleet && holder_claim.is_by_policy() && !is_app_id).then_some(true)
            },
        }
    }

    /// Replaces the attributes. An [`IdClaim::Replacement`] loses the ID when `enrolment=allowed` is
    /// withdrawn, or used up by another credential.
    pub(super) fn replace_attributes(&mut self, attributes: Attributes) {
        self.record.record_edit_times(&attributes, self.now);
        self.record.attributes = attributes;
        let session = self.record.session.as_ref();
        if session.is_some_and(|session| {
            self.is_withdrawn_replacement(&session.claim, &session.principal)
        }) {
            self.discard_session(true);
        }
    }

    fn is_withdrawn_replacement(&self, claim: &IdClaim, principal: &str) -> bool {
        *claim == IdClaim::Replacement && !self.record.attributes.admits_replacement(principal)
    }

    /// Call this before the connection is counted.
    pub(super) fn record_unattached_use(&mut self, connect: &Connect) {
        let is_first_connect = self.record.version_number.is_none();
        let is_unused = !self.record.is_in_service();
        let this_use = UnattachedUse::from_certificate_id(&connect.principal);
        let usage = &mut self.record.attributes.unattached_use;
        *usage = if !connect.claim.is_by_policy() {
            None
        } else if is_first_connect && is_unused || *usage == Some(this_use) {
            Some(this_use)
        } else {
            (is_first_connect || usage.is_some()).then_some(UnattachedUse::Several)
        };
    }

    /// Records the profile of a shared certificate in the same commit as the session. A known
    /// device without that attribute counts as foreign and would be rejected next time.
    pub(super) fn record_profile(&mut self, listener: &str) {
        let free_form = &mut self.record.attributes.free_form;
        if let Some((_, profile)) = listener.split_once(PROFILE_SEPARATOR)
            && !self.rules.listener_proofs.contains_key(listener)
            && !free_form.contains_key(PROFILE_ATTRIBUTE)
            && free_form.len() < ENTRIES_MAX
        {
            free_form.insert(PROFILE_ATTRIBUTE.to_owned(), profile.to_owned());
            self.record.increment_revision(self.rules);
        }
    }

    /// Returns whether an accepted client may resume the session. A device can change its
    /// credentials, but an app's messages belong to one account.
    pub(super) fn may_resume(session: &Session, connect: &Connect) -> bool {
        let holder_claim = &session.claim;
        let claim = &connect.claim;
        if holder_claim.device().is_some() && session.kind == Kind::App {
            // The certificate may have been moved to another device, or detached.
            connect.kind == Kind::App && holder_claim.device() == claim.device()
        } else if let Some((holder, user)) = holder_claim.user_revision().zip(claim.user_revision())
        {
            let has_same_name = token_user_name(holder_claim)
                .is_none_or(|name| Some(name) == token_user_name(claim));
            holder == user && has_same_name && is_same_principal(session, connect)
        } else if holder_claim.is_by_policy() || claim.is_by_policy() {
            is_same_principal(session, connect)
        } else {
            session.kind == Kind::Device && connect.kind == Kind::Device
                || is_same_principal(session, connect)
                || is_predecessor(session, connect)
        }
    }
}

fn token_user_name(claim: &IdClaim) -> Option<&str> {
    let IdClaim::Token { user_name, .. } = claim else {
        return None;
    };
    Some(user_name)
}

fn is_predecessor(session: &Session, connect: &Connect) -> bool {
    session.claim == IdClaim::Listener
        && matches!(&connect.claim, IdClaim::Successor { predecessor, .. } if **predecessor == *session.principal)
}

fn authorizer_of(principal: &str) -> Option<&str> {
    Some(principal.strip_prefix("authorizer:")?.split_once('/')?.0)
}

fn is_same_principal(session: &Session, connect: &Connect) -> bool {
    // Release 0.3 kept the metrics that AWS SDKs append to a user name.
    let is_metrics =
        |suffix: &str| suffix.starts_with("?SDK=") && authorizer_of(&connect.principal).is_some();
    let suffix = session.principal.strip_prefix(connect.principal.as_str());
    session.kind == connect.kind
        && suffix.is_some_and(|suffix| suffix.is_empty() || is_metrics(suffix))
}

/// The attribute of a device that names its profile.
pub const PROFILE_ATTRIBUTE: &str = "profile";
