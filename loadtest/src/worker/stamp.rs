//! The payload header: sender, sequence number and scheduled time.

use super::clock::Micros;
use crate::shape::STAMP_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    /// Distinguishes this run's messages from those of other runs.
    pub(super) run_id: u32,
    /// Identifies the worker and the activity.
    pub(super) stream: u32,
    pub(super) device: u32,
    pub(super) number: u32,
    pub(super) due: Micros,
}

/// Returns the unique stream ID of a worker's activity.
pub(super) const fn stream(worker: u32, activity: u8) -> u32 {
    worker << 8 | activity as u32
}

impl Stamp {
    pub(super) fn write(&self, payload: &mut [u8]) {
        let numbers = [self.run_id, self.stream, self.device, self.number];
        let numbers = numbers.into_iter().flat_map(u32::to_le_bytes);
        let bytes = numbers.chain(self.due.to_le_bytes());
        for (slot, byte) in payload.iter_mut().zip(bytes) {
            *slot = byte;
        }
    }

    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        let stamp = payload.first_chunk::<STAMP_BYTES>()?;
        let (numbers, _) = stamp.as_chunks::<4>();
        let number = |index: usize| numbers.get(index).copied().map(u32::from_le_bytes);
        Some(Self {
            run_id: number(0)?,
            stream: number(1)?,
            device: number(2)?,
            number: number(3)?,
            due: u64::from(number(4)?) | u64::from(number(5)?) << 32,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_round_trips() {
        let stamp = Stamp {
            run_id: 1,
            stream: stream(2, 3),
            device: 4,
            number: 5,
            due: 6 << 40,
        };
        let mut payload = [0; STAMP_BYTES + 1];
        stamp.write(&mut payload);
        assert_eq!(Stamp::read(&payload), Some(stamp));
        assert_eq!(Stamp::read(&payload[2..]), None);
    }
}
