//! `[monitoring]`: the listener for probes and metrics.

use serde::{Deserialize, Serialize};

use super::{
    schema::{self, section},
    units::Bind,
};

section!(
    /// A plain HTTP listener that serves only `/metrics`, `/livez` and `/readyz`, for Prometheus and load balancers.
    Monitoring {
        /// Listen address, such as `0.0.0.0:9464`. The listener has no authentication.
        bind: Bind = Bind(None),
    }
);
