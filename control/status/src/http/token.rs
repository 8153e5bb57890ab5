//! The secret with which other machines read the status.

use std::io;
use std::path::{Path, PathBuf};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use quorate_runtime::env::real::random;
use quorate_runtime::{state_file, user_file};

/// The name of the token's file.
pub const TOKEN_FILE: &str = "status.token";

/// A shorter token could be guessed, because attempts are not limited.
const LENGTH_MIN: usize = 16;

/// The files that may hold the token. The first one that exists counts. It is read for each
/// request, so that a token can be added or replaced without a restart.
#[derive(Clone, Debug)]
pub struct StatusToken {
    files: Vec<PathBuf>,
}

impl StatusToken {
    /// Returns the token that is in one of `directories`.
    pub fn in_directories<'a>(directories: impl IntoIterator<Item = &'a Path>) -> Self {
        Self { files: directories.into_iter().map(|home| home.join(TOKEN_FILE)).collect() }
    }

    /// Returns the token's file. If there is none, it is generated in the last directory.
    ///
    /// # Errors
    /// The file is unusable, or cannot be created.
    pub fn provide(&self) -> io::Result<&Path> {
        if let Some((file, _)) = self.load()? {
            return Ok(file);
        }
        let file = self.files.last().ok_or(io::ErrorKind::NotFound)?;
        let token = format!("{:016x}{:016x}", random()?, random()?);
        state_file::store_private(file, token).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot create {}: {error}", file.display()))
        })?;
        Ok(file)
    }

    /// The same for a server, which must run without a token too.
    pub fn provide_or_warn(&self) {
        if let Err(error) = self.provide() {
            tracing::warn!(%error, "other machines cannot read the status or the metrics");
        }
    }

    /// Returns whether `offered` is the token. Nothing matches a missing or unusable one.
    pub(super) fn matches(&self, offered: &[u8]) -> bool {
        let token = self.load().ok().flatten();
        token.is_some_and(|(_, token)| verify_slices_are_equal(token.as_bytes(), offered).is_ok())
    }

    fn load(&self) -> io::Result<Option<(&Path, String)>> {
        for file in &self.files {
            let token = match user_file::read_password(file) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read.map_err(|error| {
                    io::Error::new(error.kind(), format!("cannot read {}: {error}", file.display()))
                })?,
            };
            if token.len() < LENGTH_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
                let problem = format!(
                    "{} must hold at least {LENGTH_MIN} ASCII characters without spaces. Hint: \
                     generate them with `openssl rand -hex 16`",
                    file.display()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
            }
            return Ok(Some((file, token)));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_first_file_counts_from_the_moment_that_it_exists() -> io::Result<()> {
        let (bundle, data) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let token = StatusToken::in_directories([bundle.path(), data.path()]);
        assert!(!token.matches(b""));
        let generated = fs::read(token.provide()?)?;
        assert_eq!(token.provide()?, data.path().join(TOKEN_FILE));
        assert!(token.matches(&generated));
        fs::write(bundle.path().join(TOKEN_FILE), "\u{feff}0123456789abcdef\r\n")?;
        assert!(token.matches(b"0123456789abcdef") && !token.matches(&generated));
        for weak in ["", "short", "two words of enough length"] {
            fs::write(bundle.path().join(TOKEN_FILE), weak)?;
            assert!(!token.matches(weak.as_bytes()) && !token.matches(&generated), "{weak}");
            assert!(token.provide().is_err(), "{weak}");
        }
        Ok(())
    }
}
