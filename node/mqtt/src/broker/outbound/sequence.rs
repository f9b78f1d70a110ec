//! Sequence numbers of one home after another.

use crate::broker::delivery::IDENTIFIERS;

/// The lowest number from `first` on, and above `last`, of which the packet identifier follows that of `last`: as if there
/// were no gap, so that identifiers of rows and of new messages do not meet before they have gone round.
pub(super) const fn follow(last: u64, first: u64) -> u64 {
    let next = last + 1;
    if first <= next {
        return next;
    }
    let ahead = (first - next) % IDENTIFIERS;
    if ahead == 0 {
        first
    } else {
        first + (IDENTIFIERS - ahead)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::delivery::packet_id;

    #[test]
    fn numbers_of_the_next_home_go_on_with_the_identifiers_of_the_last() {
        for (last, first) in [
            (0, 1),
            (7, 1),
            (7, 8),
            (7, 9),
            (7, 1 << 32),
            ((1 << 32) + 5, 2 << 32),
        ] {
            let next = follow(last, first);
            assert!(next > last && next >= first && next - first < IDENTIFIERS + last);
            assert_eq!(packet_id(next), packet_id(last + 1));
        }
    }
}
