//! Record framing: length, checksum of length and record, then the record. Numbers are
//! little-endian.

/// Bytes before each record.
pub(crate) const OVERHEAD: usize = 8;

/// Appends the frame of the record that `write` appends. Records are far below 4 GiB.
pub(crate) fn put(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; OVERHEAD]);
    write(out);
    let (head, record) = out.split_at_mut(start).1.split_at_mut(OVERHEAD);
    let length = u32::try_from(record.len())
        .unwrap_or(u32::MAX)
        .to_le_bytes();
    head.copy_from_slice([length, checksum(length, record)].as_flattened());
}

/// Returns the declared size of the first frame, including its header.
pub(super) fn length(frames: &[u8]) -> Option<usize> {
    let length = u32::from_le_bytes(*frames.first_chunk()?);
    usize::try_from(length).ok()?.checked_add(OVERHEAD)
}

/// Returns the first record and the remaining bytes, if the frame is intact.
pub(super) fn take(frames: &[u8]) -> Option<(&[u8], &[u8])> {
    let (frame, rest) = frames.split_at_checked(length(frames)?)?;
    let (length, frame) = frame.split_first_chunk::<4>()?;
    let (stored_checksum, record) = frame.split_first_chunk::<4>()?;
    (*stored_checksum == checksum(*length, record)).then_some((record, rest))
}

/// Splits off whole frames up to about `bytes_max`, but at least one. Returns them, their count and
/// the rest.
pub(crate) fn split(frames: &[u8], bytes_max: usize) -> (&[u8], u64, &[u8]) {
    let mut end = 0;
    let mut count = 0;
    while let Some(frame_length) = frames.get(end..).and_then(length) {
        if count > 0 && end + frame_length > bytes_max {
            break;
        }
        end += frame_length;
        count += 1;
    }
    let split = frames.split_at_checked(end).filter(|_| count > 0);
    let (first, rest) = split.unwrap_or((frames, &[]));
    (first, count, rest)
}

/// Covers the length, so that all-zero bytes are not a valid frame.
fn checksum(length: [u8; 4], record: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length);
    hasher.update(record);
    hasher.finalize().to_le_bytes()
}
