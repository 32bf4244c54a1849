//! Reads text files as editors and shells save them: with a byte-order mark, or in UTF-16.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

/// The size limit of a file. A policy file with 20,000 targets in separate tables has about 6 MiB.
const MAX_FILE_BYTES: u64 = 32 * 1024 * 1024;

/// Converts text that starts with a byte-order mark to UTF-8 without the mark. Returns any other input
/// unchanged.
#[must_use]
pub fn to_utf8(bytes: Vec<u8>) -> Vec<u8> {
    let decoded = encoding_rs::Encoding::for_bom(&bytes).and_then(|(encoding, mark)| {
        encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark..]).map(String::from)
    });
    decoded.map_or(bytes, String::into_bytes)
}

/// Reads all text from a reader.
///
/// # Errors
/// Returns the reader's error, or `InvalidData` if the input is not text in a supported encoding.
pub fn read_from(mut reader: impl io::Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes)?;
    let not_text = |_| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the text is neither UTF-8 nor UTF-16 with a byte-order mark",
        )
    };
    String::from_utf8(to_utf8(bytes)).map_err(not_text)
}

/// Reads a text file.
///
/// # Errors
/// Returns the same errors as [`read_from`], and `FileTooLarge` for a file of more than 32 MiB.
pub fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            "the file is larger than the limit of 32 MiB",
        ));
    }
    read_from(bytes.as_slice())
}

#[cfg(test)]
mod tests {
    use super::read_from;

    #[test]
    fn an_endless_file_is_refused() {
        let error = super::read("/dev/zero".as_ref()).expect_err("it has no end");
        assert_eq!(error.kind(), std::io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_invalid_text_is_rejected() {
        let units = || "\u{feff}clé\r\n".encode_utf16();
        let saved = [
            "clé\r\n".into(),
            "\u{feff}clé\r\n".into(),
            units().flat_map(u16::to_le_bytes).collect(),
            units().flat_map(u16::to_be_bytes).collect::<Vec<u8>>(),
        ];
        for bytes in saved {
            assert_eq!(read_from(bytes.as_slice()).expect("it is text"), "clé\r\n");
        }
        assert!(read_from(b"cl\xe9".as_slice()).is_err_and(|error| error.to_string().contains("UTF-8")));
    }
}
