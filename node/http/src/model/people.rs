//! Who asks, as our API shows it.

use std::collections::BTreeMap;

use serde::Serialize;
use umbel_core::{
    access::{Area, Reach, Rights, Verb},
    time::Timestamp,
};
use utoipa::ToSchema;

use crate::{
    guard::{Principal, Proof, Session, SessionView},
    time::Moment,
};

/// Who asks.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Me {
    /// A person (`anna`), a token (`token:deploy`), a device (`device:door-7`) or `local`.
    #[schema(example = "anna")]
    name: String,
    /// How they proved it.
    by: How,
    /// What a request that changes something brings in the header `X-CSRF-Token`; there with a session.
    #[serde(skip_serializing_if = "Option::is_none")]
    csrf: Option<String>,
    /// When the session ends by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    ends_at: Option<Moment>,
    /// Where the machine's own key lies: told to whoever is on this machine and did not say who they are. Who may read the file
    /// may do everything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_file: Option<String>,
    /// What they may `read`, `write` and `delete`, by area: the query of the devices that it is for, `*` for all.
    #[schema(example = json!({"devices": {"read": "*", "write": "site:hq"}}))]
    rights: BTreeMap<String, BTreeMap<String, String>>,
}

/// How somebody proved who they are.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum How {
    /// With the cookie of a session.
    Session,
    /// With a token.
    Token,
    /// With a device's certificate.
    Certificate,
    /// By being on this machine.
    Local,
    /// Not at all.
    Nothing,
}

impl From<&Proof> for How {
    fn from(proof: &Proof) -> Self {
        match proof {
            Proof::Session(_) => Self::Session,
            Proof::Token(_) => Self::Token,
            Proof::Certificate(_) => Self::Certificate,
            Proof::Local => Self::Local,
            Proof::Nothing => Self::Nothing,
        }
    }
}

impl Me {
    pub(crate) fn new(
        principal: &Principal,
        csrf: Option<&str>,
        ends_at: Option<Timestamp>,
    ) -> Self {
        Self {
            name: principal.name.as_ref().to_owned(),
            by: How::from(&principal.by),
            csrf: csrf.map(str::to_owned),
            ends_at: ends_at.map(Moment),
            key_file: None,
            rights: rights(&principal.rights),
        }
    }

    pub(crate) fn of_session(session: &Session) -> Self {
        Self::new(
            &session.principal,
            Some(&session.csrf),
            Some(session.ends_at),
        )
    }
}

fn rights(rights: &Rights) -> BTreeMap<String, BTreeMap<String, String>> {
    let reach = |area, verb| match rights.reach(area, verb) {
        Reach::Nothing => None,
        Reach::Devices(devices) => Some(devices.to_string()),
        Reach::Everything => Some("*".to_owned()),
    };
    let areas = Area::all().map(|area| {
        let verbs = Verb::ALL.into_iter();
        let verbs = verbs.filter_map(|verb| Some((verb.word().to_owned(), reach(area, verb)?)));
        (area.word().to_owned(), verbs.collect::<BTreeMap<_, _>>())
    });
    areas.filter(|(_, verbs)| !verbs.is_empty()).collect()
}

/// Where somebody is logged in.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LoginSession {
    /// Its public id.
    id: String,
    /// The device ID.
    user: String,
    /// Where its login came from.
    address: Option<String>,
    /// What its client called itself.
    agent: Option<String>,
    /// When the session began.
    made_at: Moment,
    /// When it ends by itself.
    ends_at: Moment,
    /// Whether it is the one of this request.
    is_this: bool,
}

impl LoginSession {
    pub(crate) fn new(session: &SessionView, is_this: bool) -> Self {
        Self {
            id: session.id.as_str().to_owned(),
            user: session.user.as_str().to_owned(),
            address: session.address.map(|address| address.to_string()),
            agent: session.agent.clone(),
            made_at: session.made_at.into(),
            ends_at: session.ends_at.into(),
            is_this,
        }
    }
}

/// Where somebody is logged in: at most 20 sessions.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LoginSessions {
    /// Sessions in the order of their ids.
    pub(crate) items: Vec<LoginSession>,
}

/// A page of the sessions of everybody.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct UserSessions {
    /// Sessions in the order of their ids.
    pub(crate) items: Vec<LoginSession>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}
