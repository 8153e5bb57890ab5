//! Reads the files that users write or copy: configuration, certificates and secrets.
//!
//! Errors never quote a file's contents, and leave it to the caller to name the file. The kind
//! `InvalidData` means that the file exists, but is unusable.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

/// The largest configuration or PEM file. It has room for the addresses of thousands of groups.
pub const TEXT_BYTES_MAX: u64 = 4 << 20;

/// The largest file with a password or a key.
pub const SECRET_BYTES_MAX: u64 = 16 << 10;

/// Reads a text file of at most [`TEXT_BYTES_MAX`].
pub fn read(path: &Path) -> io::Result<String> {
    // Files that were joined with `cat` have a byte order mark each.
    Ok(decode(&read_bytes(path, TEXT_BYTES_MAX)?)?.replace('\u{feff}', ""))
}

/// Reads a password: the only line of a file, without the whitespace around it.
pub fn read_password(path: &Path) -> io::Result<String> {
    let text = decode(&read_bytes(path, SECRET_BYTES_MAX)?)?;
    match text.trim() {
        "" => Err(unusable("it is empty")),
        text if text.contains(['\n', '\r']) => Err(unusable("it has more than one line")),
        password => Ok(password.into()),
    }
}

/// Reads a regular file of at most `limit` bytes. Opening a pipe or a device could block forever.
pub fn read_bytes(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    if !fs::metadata(path)?.is_file() {
        return Err(unusable("it is not a regular file, but a directory, a pipe or a device"));
    }
    let mut bytes = Vec::new();
    if File::open(path)?.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        return Err(unusable(&format!("it is larger than {} KiB", limit >> 10)));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or the encoding that a byte order mark names.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed || text.contains('\0') {
        return Err(unusable("it is not text in UTF-8, or in UTF-16 with a byte order mark"));
    }
    Ok(text.into_owned())
}

fn unusable(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_read_as_editors_save_it_or_refused_with_the_cause() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let password = |bytes: &[u8]| fs::write(&file, bytes).and(read_password(file.path()));
        let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(unit).collect()
        };
        for bytes in [
            " pä ss\t\n\n".into(),
            "\u{feff}pä ss\r\n".into(),
            utf16("\u{feff}pä ss\r\n", u16::to_le_bytes),
            utf16("\u{feff}pä ss", u16::to_be_bytes),
        ] {
            assert_eq!(password(&bytes)?, "pä ss");
        }
        for (bytes, cause) in [
            (b" \r\n".into(), "empty"),
            (b"# comment\npass".into(), "more than one line"),
            (b"p\xe4ss".into(), "not text"),
            (utf16("pass", u16::to_le_bytes), "not text"),
            (vec![b'a'; (16 << 10) + 1], "larger than 16 KiB"),
        ] {
            assert!(password(&bytes).is_err_and(|it| it.to_string().contains(cause)), "{cause}");
        }
        Ok(())
    }

    #[test]
    fn huge_files_and_devices_are_refused() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        file.as_file().set_len(1 << 40)?;
        for (path, cause) in [(file.path(), "4096 KiB"), (Path::new("/dev/zero"), "regular")] {
            assert!(read(path).is_err_and(|error| error.to_string().contains(cause)), "{cause}");
        }
        Ok(())
    }
}
