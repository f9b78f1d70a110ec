//! The state of the firmware files.

use axum::{Json, extract::State};
use umbel_services::artifacts::ArtifactStatus;

use crate::api::{Context, openapi::problems::CommonErrors};

/// Get the state of each artifact's file.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster/artifact-status",
    permission = Scoped(Catalog(Kind::Artifact), Read),
    operation_id = "getArtifactStatus",
    tag = "cluster",
    responses((status = 200, description = "The files, and the nodes that lack them", body = ArtifactStatus), CommonErrors)
)]
pub(super) async fn status(State(context): State<Context>) -> Json<ArtifactStatus> {
    Json(context.services.cluster.artifact_status().await)
}
