//! Camera upload metrics.

use metrics::{counter, describe_counter};

use crate::problem::Problem;

const UPLOADS: &str = "umbel_camera_uploads_total";

/// Registers the metrics and initializes them to zero.
pub fn describe() {
    describe_counter!(
        UPLOADS,
        "Camera uploads, by outcome: stored, refused (invalid upload) or failed (server error or limit)"
    );
    for outcome in ["stored", "refused", "failed"] {
        counter!(UPLOADS, "outcome" => outcome).increment(0);
    }
}

pub(super) fn count_upload(failure: Option<&Problem>) {
    let outcome = match failure {
        None => "stored",
        Some(problem) if problem.kind.status().is_client_error() => "refused",
        Some(_) => "failed",
    };
    counter!(UPLOADS, "outcome" => outcome).increment(1);
}
