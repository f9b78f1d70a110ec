//! Reasons to reject a catalog change.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{kind::Kind, spec::Fault};
use crate::ids::Name;

/// Why a change must not be. The order is part of the format between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Rejected {
    /// There is no such resource.
    #[error("there is no {0} `{1}`")]
    NotFound(Kind, Name),
    /// It was to be made, and there is one.
    #[error("the {0} `{1}` already exists")]
    Exists(Kind, Name),
    /// The condition does not hold for the resource there is, if there is one.
    #[error("the precondition failed")]
    Condition {
        /// Its revision.
        current: Option<u64>,
    },
    /// The resource cannot be so.
    #[error("{}", .0.detail)]
    Invalid(Fault),
    /// Others need it.
    #[error("{}", in_use(.by, *.all))]
    InUse {
        /// A few of them.
        by: Vec<(Kind, Name)>,
        /// How many there are.
        all: usize,
    },
    /// A bound of one resource.
    #[error("a resource can have at most {max} bytes, and this one would have {bytes}")]
    TooLarge {
        /// What it would have.
        bytes: usize,
        /// Most bytes.
        max: usize,
    },
    /// A bound of the whole catalog.
    #[error("the catalog is full: it holds at most {max} {what}")]
    Full {
        /// Of what.
        what: std::borrow::Cow<'static, str>,
        /// How many.
        max: usize,
    },
    /// Not every node would understand it.
    #[error(
        "a node of the cluster runs release {oldest}, which has no catalog: upgrade it first; `umbel ctl nodes` shows which"
    )]
    TooOld {
        /// The oldest release.
        oldest: String,
    },
    /// The resource is in no state for it.
    #[error("{0}")]
    State(String),
}

fn in_use(by: &[(Kind, Name)], all: usize) -> String {
    let shown: Vec<String> = by
        .iter()
        .take(5)
        .map(|(kind, name)| format!("{kind} `{name}`"))
        .collect();
    let more = match all - shown.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    format!("the resource is used by {}{more}", shown.join(", "))
}
