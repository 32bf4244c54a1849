//! Incompressible pseudorandom bytes for benchmark loads.
//!
//! They are not cryptographically secure, because the seed determines all of them. Invariant: equal seeds
//! produce equal bytes.

/// SplitMix64 (Steele, Lea and Flood, "Fast splittable pseudorandom number generators", 2014).
#[derive(Clone, Copy, Debug)]
pub(crate) struct BenchRng(u64);

impl BenchRng {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(crate) fn next_bytes(&mut self, count: usize) -> Vec<u8> {
        let words: Vec<_> = (0..count.div_ceil(8)).map(|_| self.next().to_le_bytes()).collect();
        let mut bytes = words.into_flattened();
        bytes.truncate(count);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::BenchRng;

    #[test]
    fn the_output_matches_the_splitmix64_reference_values() {
        let mut random = BenchRng::new(1_234_567);
        let first = [6_457_827_717_110_365_317, 3_203_168_211_198_807_973];
        assert_eq!([random.next(), random.next()], first);
        assert_eq!(random.next_bytes(11).len(), 11);
    }
}
