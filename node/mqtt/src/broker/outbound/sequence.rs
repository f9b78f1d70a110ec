//! Sequence numbers across owner changes.

use crate::broker::delivery::PACKET_ID_COUNT;

/// Returns the lowest number, at least `first` and above `last`, whose packet identifier follows
/// that of `last`. Identifiers of stored and new messages then collide only after wrapping around.
pub(super) const fn continue_sequence(last: u64, first: u64) -> u64 {
    let next = last + 1;
    if first <= next {
        return next;
    }
    let offset = (first - next) % PACKET_ID_COUNT;
    if offset == 0 {
        first
    } else {
        first + (PACKET_ID_COUNT - offset)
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
