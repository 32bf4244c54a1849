//! Interprets a fuzzer's bytes as a script of choices, so that generated inputs get past signature and
//! checksum checks.
//!
//! It uses no randomness. Invariant: it never fails. Once the bytes run out, every choice is the first
//! option.

/// The unread part of a fuzz input, consumed as a sequence of choices.
#[derive(Clone, Debug)]
pub struct FuzzScript<'a> {
    rest: &'a [u8],
}

impl<'a> FuzzScript<'a> {
    /// Creates a script (a sequence of choices) that is read from the fuzz input `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns whether all bytes have been consumed.
    #[must_use]
    pub const fn is_exhausted(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the next byte, or 0 if none is left.
    pub fn read_u8(&mut self) -> u8 {
        match self.rest.split_first() {
            Some((byte, rest)) => {
                self.rest = rest;
                *byte
            }
            None => 0,
        }
    }

    /// Returns an index in `0..of` that the fuzz input selects.
    pub fn pick(&mut self, of: usize) -> usize {
        usize::from(self.read_u8()) % of.max(1)
    }

    /// Returns a boolean that the fuzz input selects.
    pub fn read_bool(&mut self) -> bool {
        self.read_u8() & 1 == 1
    }

    /// Returns a number: usually a small one, sometimes one near the limit of an integer type, or an
    /// arbitrary one.
    pub fn read_u64(&mut self) -> u64 {
        match self.read_u8() {
            small @ 0..=199 => u64::from(small),
            200..=207 => u64::MAX,
            208..=215 => u64::MAX - u64::from(self.read_u8()),
            216..=221 => i64::MAX.unsigned_abs(),
            222..=227 => u64::from(u32::MAX) + u64::from(self.read_u8()),
            228..=239 => u64::from(u16::from_le_bytes([self.read_u8(), self.read_u8()])),
            240..=255 => u64::from_le_bytes(std::array::from_fn(|_| self.read_u8())),
        }
    }

    /// Reads a two-byte length and returns that many bytes, or all remaining bytes if there are fewer.
    pub fn read_bytes(&mut self) -> &'a [u8] {
        let length = usize::from(u16::from_le_bytes([self.read_u8(), self.read_u8()]));
        self.take(length)
    }

    /// Returns the next `length` bytes, or all remaining bytes if there are fewer.
    pub fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(length.min(self.rest.len()));
        self.rest = rest;
        taken
    }

    /// Consumes and returns all remaining bytes.
    pub fn take_rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// Mutates `bytes` as the script directs, by flipping bits, truncating, appending, inserting or removing
    /// bytes.
    pub fn mutate(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..=self.pick(4) {
            let index =
                usize::from(u16::from_le_bytes([self.read_u8(), self.read_u8()])) % bytes.len().max(1);
            match self.pick(6) {
                0 => bytes.truncate(index),
                1 => bytes.extend_from_slice(self.read_bytes()),
                2 => bytes.splice(index..index, std::iter::once(self.read_u8())).for_each(drop),
                3 if !bytes.is_empty() => drop(bytes.remove(index)),
                _ => {
                    let byte = self.read_u8();
                    if let Some(changed) = bytes.get_mut(index) {
                        *changed ^= byte.max(1);
                    }
                }
            }
        }
    }
}
