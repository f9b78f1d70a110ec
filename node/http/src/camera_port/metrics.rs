//! What is counted of uploads.

use metrics::{counter, describe_counter};

use crate::problem::Problem;

const UPLOADS: &str = "umbel_camera_uploads_total";

/// Describes the metrics, and has them begin at zero.
pub fn describe() {
    describe_counter!(
        UPLOADS,
        "Camera uploads, by outcome: stored, refused (invalid upload) or failed (server error or limit)"
    );
    for outcome in ["stored", "refused", "failed"] {
        counter!(UPLOADS, "outcome" => outcome).increment(0);
    }
}

pub(super) fn count(failure: Option<&Problem>) {
    let outcome = match failure {
        None => "stored",
        Some(problem) if problem.kind.status().is_client_error() => "refused",
        Some(_) => "failed",
    };
    counter!(UPLOADS, "outcome" => outcome).increment(1);
}
