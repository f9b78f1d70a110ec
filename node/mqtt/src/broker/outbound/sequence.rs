//! Sequence numbers across owner changes.

use crate::broker::delivery::PACKET_ID_COUNT;

/// Returns the lowest number, at least `min_sequence` and above `last_sequence`, whose packet identifier follows
/// that of `last_sequence`. Identifiers of stored and new messages then collide only after wrapping around.
pub(super) const fn continue_sequence(last_sequence: u64, min_sequence: u64) -> u64 {
    let next = last_sequence + 1;
    if min_sequence <= next {
        return next;
    }
    let offset = (min_sequence - next) % PACKET_ID_COUNT;
    if offset == 0 {
        min_sequence
    } else {
        min_sequence + (PACKET_ID_COUNT - offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::delivery::packet_id;

    #[test]
    fn packet_identifiers_are_contiguous_across_owners() {
        for (last, first) in [
            (0, 1),
            (7, 1),
            (7, 8),
            (7, 9),
            (7, 1 << 32),
            ((1 << 32) + 5, 2 << 32),
        ] {
            let next = continue_sequence(last, first);
            assert!(next > last && next >= first && next - first < PACKET_ID_COUNT + last);
            assert_eq!(packet_id(next), packet_id(last + 1));
        }
    }
}
