//! Chunked snapshot transfer on a dedicated connection.
//!
//! Both sides stream from and to files. A snapshot's ID is derived from its content, and the
//! receiver reports how many bytes of that ID it has. An interrupted transfer can thus resume, even
//! from another sender. The receiver then verifies and syncs the file. It replaces the old snapshot
//! only if openraft installs it.

pub(crate) mod receiver;

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use openraft::{Snapshot, Vote, raft::SnapshotResponse};
use serde::{Deserialize, Serialize};
use umbel_core::ids::NodeId;
use umbel_storage::{PeerError, log::GroupId, snapshot::Source, state::AppliedMark};

use super::{rpc::WireVote, types::Types};
use crate::{
    link::{Service, Transport},
    wire,
};

/// Chunk size: large enough to saturate a connection, small enough to resend.
const CHUNK_BYTES: usize = 512 << 10;
/// Timeout for sending and writing one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for verification and installation, which writes rows one by one.
const INSTALL_TIMEOUT: Duration = Duration::from_mins(10);
/// Retries per chunk before the transfer fails. openraft starts another soon.
const RETRIES_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Debug, Serialize, Deserialize)]
enum TransferRequest {
    /// Requests the resume offset.
    Begin(SnapshotRef),
    /// The next chunk and its checksum.
    Chunk {
        snapshot: SnapshotRef,
        offset: u64,
        crc: u32,
        bytes: Bytes,
    },
    /// Ends the transfer and installs the snapshot under the leader's vote.
    Finish {
        snapshot: SnapshotRef,
        vote: WireVote,
    },
}

/// Identifies a snapshot.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct SnapshotRef {
    group: u64,
    id: u64,
    length: u64,
}

#[derive(Debug, Serialize, Deserialize)]
enum TransferResponse {
    /// Number of bytes received.
    BytesReceived(u64),
    /// The snapshot was processed. Carries the receiver's vote, which may name another leader.
    Done(WireVote),
}

/// Sends a snapshot and waits until it is installed.
pub(crate) async fn send(
    transport: Arc<dyn Transport>,
    to: NodeId,
    group: u64,
    vote: Vote<u64>,
    snapshot: Snapshot<Types>,
) -> Result<SnapshotResponse<u64>, String> {
    let body = snapshot.snapshot.0.ok_or("there is no snapshot")?;
    let source = blocking(move || body.source()).await?;
    let source = Arc::new(source.map_err(|error| error.to_string())?);

    let mark = {
        let source = Arc::clone(&source);
        blocking(move || source.mark()).await?
    };
    let snapshot_ref = SnapshotRef {
        group,
        id: snapshot_id(&mark.map_err(|error| error.to_string())?, source.length()),
        length: source.length(),
    };

    tracing::info!(
        shard = %GroupId(group),
        node = to.0,
        bytes = snapshot_ref.length,
        "sending a snapshot"
    );
    let sender = Sender { transport, to };
    sender.send_chunks(snapshot_ref, &source).await?;

    let vote = vote.into();
    match sender
        .call(
            &TransferRequest::Finish {
                snapshot: snapshot_ref,
                vote,
            },
            INSTALL_TIMEOUT,
        )
        .await?
    {
        TransferResponse::Done(vote) => Ok(SnapshotResponse::new(vote.into())),
        TransferResponse::BytesReceived(_) => {
            Err("the receiver has an incomplete snapshot".to_owned())
        },
    }
}

/// Derives an ID that is equal on all nodes for the same rows at the same index.
fn snapshot_id(mark: &AppliedMark, length: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    (mark.index, mark.digest.0, &mark.meta, length).hash(&mut hasher);
    hasher.finish()
}

struct Sender {
    transport: Arc<dyn Transport>,
    to: NodeId,
}

impl Sender {
    async fn send_chunks(
        &self,
        snapshot_ref: SnapshotRef,
        source: &Arc<Source>,
    ) -> Result<(), String> {
        let mut offset = None;
        let mut retries = 0;
        loop {
            let outcome = match offset {
                None => {
                    self.call(&TransferRequest::Begin(snapshot_ref), CHUNK_TIMEOUT)
                        .await
                },
                Some(offset) if offset >= snapshot_ref.length => return Ok(()),
                Some(offset) => self.send_chunk(snapshot_ref, source, offset).await,
            };

            match outcome {
                Ok(TransferResponse::BytesReceived(received_bytes)) => {
                    offset = Some(received_bytes);
                    retries = 0;
                },
                Ok(TransferResponse::Done(_)) => return Err("unexpected response".to_owned()),
                Err(error) if retries < RETRIES_MAX => {
                    tracing::debug!(node = self.to.0, error, "resending a snapshot chunk");
                    retries += 1;
                    offset = None;
                    tokio::time::sleep(RETRY_DELAY).await;
                },
                Err(error) => return Err(error),
            }
        }
    }

    async fn send_chunk(
        &self,
        snapshot_ref: SnapshotRef,
        source: &Arc<Source>,
        offset: u64,
    ) -> Result<TransferResponse, String> {
        let source = Arc::clone(source);
        let bytes = blocking(move || source.read_at(offset, CHUNK_BYTES)).await?;
        let bytes = Bytes::from(bytes.map_err(|error| error.to_string())?);

        let request = TransferRequest::Chunk {
            snapshot: snapshot_ref,
            offset,
            crc: crc32fast::hash(&bytes),
            bytes,
        };
        self.call(&request, CHUNK_TIMEOUT).await
    }

    async fn call(
        &self,
        request: &TransferRequest,
        timeout: Duration,
    ) -> Result<TransferResponse, String> {
        let body = wire::encode(request);
        let response = self
            .transport
            .request(self.to, Service::Bulk, body, timeout);
        let response = response
            .await
            .map_err(|error: PeerError| error.to_string())?;
        wire::decode(&response).map_err(|error| error.to_string())
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    umbel_storage::spawn_blocking(work)
        .await
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::golden::assert_golden;

    #[test]
    fn snapshot_transfer_wire_format_is_stable() {
        let snapshot = SnapshotRef {
            group: 3,
            id: 300,
            length: 7,
        };
        let vote = WireVote::from(Vote::new_committed(4, 2));
        let chunk = TransferRequest::Chunk {
            snapshot,
            offset: 5,
            crc: 6,
            bytes: Bytes::from_static(b"ab"),
        };
        assert_golden(&TransferRequest::Begin(snapshot), "0003fb2c0107");
        assert_golden(&chunk, "0103fb2c01070506026162");
        assert_golden(
            &TransferRequest::Finish { snapshot, vote },
            "0203fb2c0107040201",
        );
        assert_golden(&TransferResponse::BytesReceived(5), "0005");
        assert_golden(&TransferResponse::Done(vote), "01040201");
    }
}
