//! Ownership of names: a name belongs to whoever proved it.
//!
//! Sessions, queues and presence hang on the client id, which most clients only claim. What a client proved follows from
//! the listener it came in by ([`Rules::proofs`]), for the newcomer as well as for the session that is there.
//!
//! | newcomer ↓, the name is held by → | its own certificate | a fleet's | an account | a claim | nobody |
//! | --- | --- | --- | --- | --- | --- |
//! | [`Proof::Own`] | yes | yes | yes, anew | yes | yes |
//! | [`Proof::Account`] | no | no | if it is its own | an app's, anew | unless it is a device's |
//! | [`Proof::Fleet`] | no | the same fleet's | no | yes | unless an app had it lately |
//! | [`Proof::Claim`] | no | no | no | yes | unless an app had it lately |
//!
//! "Anew": the connection of before ends, and nothing of its session and queue goes on.

use std::{collections::BTreeMap, sync::Arc};

use super::{Connect, ENTRIES_MAX, Kind, Rules, Session, machine::Turn};

/// What a listener has its clients prove about their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// Nothing: the client id is the client's word.
    Claim,
    /// That it belongs to a fleet which shares a certificate; which device of it, is its word.
    Fleet,
    /// An account with a password. The account chooses its client ids.
    Account,
    /// The client id itself, by a certificate that names it.
    Own,
}

/// What each listener has its clients prove, by the name of the listener.
pub type Proofs = Arc<BTreeMap<String, Proof>>;

/// Stands behind the name of the listener, with the name of a profile, if that let a client in by a shared certificate.
pub const SHARED_MARK: &str = " as ";

impl Rules {
    /// What a client has proved. A listener that this node does not know is taken at what its clients are.
    pub(super) fn proof(&self, listener: &str, kind: Kind) -> Proof {
        self.proofs
            .get(listener)
            .copied()
            .unwrap_or_else(|| match kind {
                Kind::Device if listener.contains(SHARED_MARK) => Proof::Fleet,
                Kind::Device => Proof::Own,
                Kind::App => Proof::Account,
            })
    }
}

impl Turn<'_> {
    /// Whether a client may have this name: it must not throw out who proved more, nor go on with their session, nor be
    /// taken for them while they are away for a moment.
    pub(super) fn may_have_name(&self, connect: &Connect) -> bool {
        let holder = self.record.session.as_ref();
        let holder = holder.filter(|held| held.expires_at().is_none_or(|at| self.now < at));
        let newcomer = self.rules.proof(&connect.listener, connect.kind);
        let Some(held) = holder else {
            // The record remembers whether the name is a device's, and for a while that it was an app's.
            return newcomer == Proof::Own || self.record.kind == connect.kind;
        };
        let is_same = held.principal == connect.principal && held.kind == connect.kind;
        let is_listener_gone = !self.rules.proofs.contains_key(&held.listener);
        if is_same && is_listener_gone && held.kind == Kind::Device {
            return true; // it was renamed: the same proof is the same device
        }
        match (newcomer, self.rules.proof(&held.listener, held.kind)) {
            (Proof::Own, _) | (Proof::Fleet | Proof::Claim, Proof::Claim) => true,
            // A fleet's certificate is renewed, and its devices come with the new one to the listener they know.
            (Proof::Fleet, Proof::Fleet) => is_same || held.listener == connect.listener,
            (Proof::Account, Proof::Account) => is_same && self.record.kind == Kind::App,
            (Proof::Account, Proof::Claim) => self.record.kind == Kind::App,
            (Proof::Fleet | Proof::Claim, Proof::Own | Proof::Account)
            | (Proof::Account, Proof::Own | Proof::Fleet)
            | (Proof::Claim, Proof::Fleet) => false,
        }
    }

    /// A device that comes with a profile's shared certificate gets that profile in the commit of its session: one that was here
    /// and has none is taken for somebody else's, and would not be let in again.
    pub(super) fn note_profile(&mut self, listener: &str) {
        let free = &mut self.record.attributes.free;
        if let Some((_, profile)) = listener.split_once(SHARED_MARK)
            && !self.rules.proofs.contains_key(listener)
            && !free.contains_key(ATTRIBUTE)
            && free.len() < ENTRIES_MAX
        {
            free.insert(ATTRIBUTE.to_owned(), profile.to_owned());
            self.record.revision = self.record.revision.saturating_add(1);
        }
    }

    /// Whether a session goes on with a client that may have its name. Devices prove one name in many ways, and change
    /// their certificates; an app's messages are for its account alone.
    pub(super) fn may_go_on(session: &Session, connect: &Connect) -> bool {
        let are_devices = session.kind == Kind::Device && connect.kind == Kind::Device;
        are_devices || session.kind == connect.kind && session.principal == connect.principal
    }
}

/// The attribute of a device that names its profile.
pub const ATTRIBUTE: &str = "profile";
