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
    pub fn byte(&mut self) -> u8 {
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
        usize::from(self.byte()) % of.max(1)
    }

    /// Returns a boolean that the fuzz input selects.
    pub fn flag(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    /// Returns a number: usually a small one, sometimes one near the limit of an integer type, or an
    /// arbitrary one.
    pub fn number(&mut self) -> u64 {
        match self.byte() {
            small @ 0..=199 => u64::from(small),
            200..=207 => u64::MAX,
            208..=215 => u64::MAX - u64::from(self.byte()),
            216..=221 => i64::MAX.unsigned_abs(),
            222..=227 => u64::from(u32::MAX) + u64::from(self.byte()),
            228..=239 => u64::from(u16::from_le_bytes([self.byte(), self.byte()])),
            240..=255 => u64::from_le_bytes(std::array::from_fn(|_| self.byte())),
        }
    }

    /// Reads a two-byte length and returns that many bytes, or all remaining bytes if there are fewer.
    pub fn bytes(&mut self) -> &'a [u8] {
        let length = usize::from(u16::from_le_bytes([self.byte(), self.byte()]));
        self.take(length)
    }

    /// Returns the next `length` bytes, or all remaining bytes if there are fewer.
    pub fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(length.min(self.rest.len()));
        self.rest = rest;
        taken
    }

    /// Consumes and returns all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// Mutates `bytes` as the script directs, by flipping bits, truncating, appending, inserting or removing
    /// bytes.
    pub fn mutate(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..=self.pick(4) {
            let index = usize::from(u16::from_le_bytes([self.byte(), self.byte()])) % bytes.len().max(1);
            match self.pick(6) {
                0 => bytes.truncate(index),
                1 => bytes.extend_from_slice(self.bytes()),
                2 => bytes.splice(index..index, std::iter::once(self.byte())).for_each(drop),
                3 if !bytes.is_empty() => drop(bytes.remove(index)),
                _ => {
                    let byte = self.byte();
                    if let Some(changed) = bytes.get_mut(index) {
                        *changed ^= byte.max(1);
                    }
                }
            }
        }
    }
}
