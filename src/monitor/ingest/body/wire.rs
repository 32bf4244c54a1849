//! A zero-copy reader for the protobuf wire format, independent of any message schema.

/// An error for a body that is not valid protobuf or does not match the expected message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtobufError {
    /// The input ends in the middle of a field.
    #[error("the input is truncated")]
    CutShort,
    /// A varint has more than 64 bits.
    #[error("a varint is longer than 64 bits")]
    LongVarint,
    /// A field's tag is zero, or its wire type is not known.
    #[error("a field's tag is invalid")]
    BadTag,
    /// A field's wire type does not match the message schema.
    #[error("field {0} has the wrong wire type")]
    WrongType(u32),
    /// A string is not UTF-8.
    #[error("field {0} is not valid UTF-8")]
    NotText(u32),
}

/// A protobuf field's raw value, with one variant per wire type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum WireValue<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Fixed32(u32),
}

/// One field of a protobuf message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Field<'a> {
    pub(crate) number: u32,
    value: WireValue<'a>,
}

impl<'a> Field<'a> {
    pub(crate) const fn as_varint(self) -> Result<u64, ProtobufError> {
        match self.value {
            WireValue::Varint(number) => Ok(number),
            WireValue::Fixed64(_) | WireValue::Bytes(_) | WireValue::Fixed32(_) => {
                Err(ProtobufError::WrongType(self.number))
            }
        }
    }

    pub(crate) const fn as_fixed64(self) -> Result<u64, ProtobufError> {
        match self.value {
            WireValue::Fixed64(number) => Ok(number),
            WireValue::Varint(_) | WireValue::Bytes(_) | WireValue::Fixed32(_) => {
                Err(ProtobufError::WrongType(self.number))
            }
        }
    }

    pub(crate) const fn as_double(self) -> Result<f64, ProtobufError> {
        match self.as_fixed64() {
            Ok(bits) => Ok(f64::from_bits(bits)),
            Err(error) => Err(error),
        }
    }

    pub(crate) const fn as_bytes(self) -> Result<&'a [u8], ProtobufError> {
        match self.value {
            WireValue::Bytes(bytes) => Ok(bytes),
            WireValue::Varint(_) | WireValue::Fixed64(_) | WireValue::Fixed32(_) => {
                Err(ProtobufError::WrongType(self.number))
            }
        }
    }

    pub(crate) fn as_str(self) -> Result<&'a str, ProtobufError> {
        std::str::from_utf8(self.as_bytes()?).map_err(|_| ProtobufError::NotText(self.number))
    }

    /// Returns the values of a repeated 64-bit field, packed or unpacked.
    pub(crate) fn iter_fixed64_values(self) -> Result<impl Iterator<Item = u64>, ProtobufError> {
        let (one, packed): (_, &[u8]) = match self.value {
            WireValue::Fixed64(number) => (Some(number), &[]),
            WireValue::Bytes(bytes) if bytes.len() % 8 == 0 => (None, bytes),
            WireValue::Bytes(_) | WireValue::Varint(_) | WireValue::Fixed32(_) => {
                return Err(ProtobufError::WrongType(self.number));
            }
        };
        // The length is a multiple of 8, so there is no remainder.
        let (numbers, _) = packed.as_chunks();
        Ok(one.into_iter().chain(numbers.iter().map(|bytes| u64::from_le_bytes(*bytes))))
    }

    /// Appends the values of a repeated varint field, packed or unpacked, until `into` has `most` elements.
    pub(crate) fn append_varints_to(self, into: &mut Vec<u64>, most: usize) -> Result<(), ProtobufError> {
        match self.value {
            WireValue::Varint(number) if into.len() < most => into.push(number),
            WireValue::Varint(_) => {}
            WireValue::Bytes(bytes) => {
                let mut packed = FieldReader(bytes);
                while !packed.unread().is_empty() {
                    // Values beyond the limit are still read, to detect a malformed field.
                    let number = packed.read_varint()?;
                    if into.len() < most {
                        into.push(number);
                    }
                }
            }
            WireValue::Fixed64(_) | WireValue::Fixed32(_) => {
                return Err(ProtobufError::WrongType(self.number));
            }
        }
        Ok(())
    }

    pub(crate) const fn as_message(self) -> Result<FieldReader<'a>, ProtobufError> {
        match self.as_bytes() {
            Ok(bytes) => Ok(FieldReader(bytes)),
            Err(error) => Err(error),
        }
    }
}

/// A reader over the fields of a protobuf message, in wire order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldReader<'a>(pub(crate) &'a [u8]);

impl<'a> FieldReader<'a> {
    /// Returns the bytes that have not been read yet.
    #[inline]
    pub(crate) const fn unread(&self) -> &'a [u8] {
        self.0
    }

    /// Reads the next field. Returns `None` at the end of the message.
    // Without inlining, the field is returned through memory, which costs more than parsing it.
    #[inline(always)]
    pub(crate) fn next(&mut self) -> Result<Option<Field<'a>>, ProtobufError> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let tag = self.read_varint()?;
        // The low three bits of a tag are the wire type, and the rest is the field number.
        let number = u32::try_from(tag >> 3).map_err(|_| ProtobufError::BadTag)?;
        if number == 0 {
            return Err(ProtobufError::BadTag);
        }
        let value = match tag & 7 {
            0 => WireValue::Varint(self.read_varint()?),
            1 => WireValue::Fixed64(u64::from_le_bytes(self.read_byte_array()?)),
            2 => {
                let length = usize::try_from(self.read_varint()?).map_err(|_| ProtobufError::CutShort)?;
                let (bytes, rest) = self.0.split_at_checked(length).ok_or(ProtobufError::CutShort)?;
                self.0 = rest;
                WireValue::Bytes(bytes)
            }
            5 => WireValue::Fixed32(u32::from_le_bytes(self.read_byte_array()?)),
            // Groups (3 and 4) are deprecated, and the other wire types are undefined.
            _ => return Err(ProtobufError::BadTag),
        };
        Ok(Some(Field { number, value }))
    }

    fn read_byte_array<const N: usize>(&mut self) -> Result<[u8; N], ProtobufError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(ProtobufError::CutShort)?;
        self.0 = rest;
        Ok(*bytes)
    }

    #[inline]
    fn read_varint(&mut self) -> Result<u64, ProtobufError> {
        // Nearly all tags and lengths are one byte.
        if let [byte @ 0..=0x7f, rest @ ..] = self.0 {
            self.0 = rest;
            return Ok(u64::from(*byte));
        }
        self.read_multibyte_varint()
    }

    #[inline(never)]
    fn read_multibyte_varint(&mut self) -> Result<u64, ProtobufError> {
        let mut number = 0;
        // A varint has up to ten bytes of seven bits each. The high bit is set in all but the last.
        for (index, byte) in self.0.iter().enumerate().take(10) {
            let bits = u64::from(byte & 0x7f);
            // Nine bytes hold 63 bits, so the tenth may add only one more.
            if index == 9 && bits > 1 {
                return Err(ProtobufError::LongVarint);
            }
            number |= bits << (7 * index);
            if byte & 0x80 == 0 {
                self.0 = &self.0[index + 1..];
                return Ok(number);
            }
        }
        Err(if self.0.len() < 10 { ProtobufError::CutShort } else { ProtobufError::LongVarint })
    }
}

#[cfg(test)]
mod tests {
    use super::{FieldReader, ProtobufError};

    #[test]
    fn invalid_protobuf_is_rejected() {
        let table: [(&[u8], ProtobufError); 6] = [
            (&[0x08], ProtobufError::CutShort),
            (&[0x08, 0xff], ProtobufError::CutShort),
            (&[0x08, 255, 255, 255, 255, 255, 255, 255, 255, 255, 2], ProtobufError::LongVarint),
            (&[0x00, 0x00], ProtobufError::BadTag),
            (&[0x0b, 0x00], ProtobufError::BadTag),
            (&[0x0a, 0x05, 1, 2, 3, 4], ProtobufError::CutShort),
        ];
        for (bytes, error) in table {
            assert_eq!(FieldReader(bytes).next(), Err(error), "{bytes:?}");
        }
    }

    #[test]
    fn the_largest_64_bit_varint_is_decoded() {
        let bytes = [0x08, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1];
        let field = FieldReader(&bytes).next().expect("it is valid").expect("there is one");
        assert_eq!(field.as_varint(), Ok(u64::MAX));
    }
}
