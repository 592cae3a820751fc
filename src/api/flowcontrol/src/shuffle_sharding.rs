//! Shuffle sharding: deals each flow a *hand* of a few queues by its hash, so that two flows rarely
//! share all of their queues. No I/O.

/// The maximum number of queues of one flow. More would need more than the 60 bits of a hash that
/// validation allows.
pub(crate) const HAND_SIZE_MAX: u32 = 15;

/// Deals `hand_size` different queues of `queues`, which the hash selects.
pub(crate) fn deal_hand(mut hash: u64, queues: u32, hand_size: u32, mut visit: impl FnMut(u32)) {
    let hand_size = hand_size.min(queues).min(HAND_SIZE_MAX);
    // The queues dealt so far, in ascending order.
    let mut dealt = [0_u32; HAND_SIZE_MAX as usize];
    for n in 0..hand_size {
        let undealt = u64::from(queues - n);
        let mut card = u32::try_from(hash % undealt).expect("it is less than the number of queues");
        hash /= undealt;
        // `card` is an index among the remaining queues, so queues that were already dealt are
        // skipped.
        let (n, mut position) = (n as usize, 0);
        while position < n && dealt[position] <= card {
            card += 1;
            position += 1;
        }
        dealt.copy_within(position..n, position + 1);
        dealt[position] = card;
        visit(card);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn hand(hash: u64, queues: u32, hand_size: u32) -> Vec<u32> {
        let mut hand = Vec::new();
        deal_hand(hash, queues, hand_size, |q| hand.push(q));
        hand
    }

    #[test]
    fn a_hand_has_different_queues() {
        for hash in (0..5000).map(|n: u64| n.wrapping_mul(0x9E37_79B9_7F4A_7C15)) {
            let hand = hand(hash, 16, 15);
            let different: BTreeSet<u32> = hand.iter().copied().collect();
            assert!(
                different.len() == 15 && hand.iter().all(|q| *q < 16),
                "{hand:?}"
            );
        }
        assert_eq!(hand(7, 1, 8), [0]);
    }

    #[test]
    fn every_hand_is_dealt_equally_often() {
        // 4 * 3 hashes select each of the ordered hands once.
        let hands: BTreeSet<Vec<u32>> = (0..12).map(|hash| hand(hash, 4, 2)).collect();
        assert_eq!(hands.len(), 12);
    }
}
