//! What the routes of sites' links need.

use umbel_core::{
    access::{
        Area::{self, Cluster, Devices, Shadows},
        Verb::{Read, Write},
    },
    catalog::Kind,
};

use super::{
    Need::{Right, Secrets},
    Route,
};

const SITES: Area = Area::Catalog(Kind::Site);

/// Whoever makes a link hands out devices and takes in an authority.
pub(super) const LINKS: &[Route] = &[
    (
        "/api/v1/site-links",
        &[("get", Right(SITES, Read)), ("post", Secrets)],
    ),
    (
        "/api/v1/sites/{name}/link",
        &[
            ("get", Right(SITES, Read)),
            ("patch", Right(Cluster, Write)),
            ("delete", Right(Cluster, Write)),
        ],
    ),
    ("/api/v1/sites/{name}/link/token", &[("post", Secrets)]),
    (
        "/api/v1/sites/{name}/link/sync",
        &[("post", Right(Devices, Write))],
    ),
    (
        "/api/v1/sites/{name}/conflicts",
        &[("get", Right(Shadows, Read))],
    ),
];
