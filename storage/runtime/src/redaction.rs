//! Removes secrets from messages that quote a user's input.

const MASK: &str = "***";

/// The ends of the names whose values are secret, in connection strings and environment files.
const SECRET_NAMES: [&str; 4] = ["password", "secret", "secret_access_key", "token"];

/// Masks the secret in each `USER:SECRET@HOST`, and the rest of a line after `password=` and the
/// like, or after SQL's `PASSWORD '`.
#[must_use]
pub fn redact(message: &str) -> String {
    let lines = message.split('\n').map(|line| {
        let line: String = line.split_inclusive(' ').map(redact_url).collect();
        redact_literal(redact_assignment(line))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// The secret may itself contain `/`, `:` and `@`, so no URL parser finds its end.
fn redact_url(word: &str) -> String {
    let masked = word.rsplit_once('@').and_then(|(before, host)| {
        let login = before.split_once("://").map_or(before, |(_, login)| login);
        let (_, secret) = login.split_once(':')?;
        Some(format!("{}{MASK}@{host}", before.strip_suffix(secret)?))
    });
    masked.unwrap_or_else(|| word.into())
}

fn redact_assignment(line: String) -> String {
    let mut splits = line.match_indices('=').map(|(index, _)| line.split_at(index + 1));
    let secret = splits.find(|(name, value)| {
        let name = name.trim_end_matches(['=', ' ']).to_ascii_lowercase();
        // A hint may name the keyword alone, in backticks.
        SECRET_NAMES.iter().any(|end| name.ends_with(end)) && !value.starts_with('`')
    });
    secret.map(|(name, _)| format!("{name}{MASK}")).unwrap_or(line)
}

/// A statement that has failed may create a role or a user mapping.
fn redact_literal(line: String) -> String {
    const KEYWORD: &str = "password '";
    let start = line.to_ascii_lowercase().find(KEYWORD);
    let kept = start.and_then(|start| line.get(..start + KEYWORD.len()));
    kept.map(|kept| format!("{kept}{MASK}'")).unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_and_other_text_is_kept() {
        for (message, redacted) in [
            ("bad 's3://KEY:a/b@c:d@bucket/x' here", "bad 's3://KEY:***@bucket/x' here"),
            ("KEY:hunter2@minio:9000", "KEY:***@minio:9000"),
            ("bad 'host=a password = 'b c''\nUsage", "bad 'host=a password =***\nUsage"),
            ("AWS_SECRET_ACCESS_KEY=a=", "AWS_SECRET_ACCESS_KEY=***"),
            ("ALTER ROLE é PASSWORD 'a''b';\nDETAIL", "ALTER ROLE é PASSWORD '***'\nDETAIL"),
        ] {
            assert_eq!(redact(message), redacted);
        }
        for message in ["postgresql://admin@db:5432", "me@nas:/x", "remove `password=`", "a = é"] {
            assert_eq!(redact(message), message);
        }
    }
}
