//! Maps each Postgres or driver error to one [`StoreTrouble`].

use quorate_knowledge::StoreTrouble;

pub(crate) fn classify(error: &sqlx::Error) -> StoreTrouble {
    if let Some(refusal) = error.as_database_error() {
        return classify_code(&refusal.code().unwrap_or_default());
    }
    if is_connection_failure(error) { StoreTrouble::Unreachable } else { StoreTrouble::Faulty }
}

/// Classifies an error by its SQLSTATE class, or by the full code where that is more specific.
fn classify_code(code: &str) -> StoreTrouble {
    match code {
        "55P03" => StoreTrouble::Locked,
        "53100" => StoreTrouble::DiskFull,
        "57014" => StoreTrouble::Timeout,
        "57P01" | "57P02" => StoreTrouble::Unreachable,
        "57P03" | "57P05" | "25006" => StoreTrouble::NotWriting,
        "3D000" | "42501" => StoreTrouble::Refused,
        _ => match code.get(..2).unwrap_or_default() {
            "08" => StoreTrouble::Unreachable,
            // A conflict with another transaction.
            "40" => StoreTrouble::Locked,
            "53" => StoreTrouble::Overloaded,
            "57" => StoreTrouble::NotWriting,
            // An I/O error on the server.
            "58" => StoreTrouble::NotWriting,
            "28" => StoreTrouble::Refused,
            _ => StoreTrouble::Faulty,
        },
    }
}

fn is_connection_failure(error: &sqlx::Error) -> bool {
    matches!(
        error,
        sqlx::Error::Io(_)
            | sqlx::Error::Tls(_)
            | sqlx::Error::Protocol(_)
            | sqlx::Error::PoolTimedOut
            | sqlx::Error::PoolClosed
            | sqlx::Error::WorkerCrashed
    )
}

#[cfg(test)]
mod tests {
    use super::{StoreTrouble, classify_code};

    #[test]
    fn a_servers_refusal_is_named_by_its_code() {
        let cases = [
            ("55P03", StoreTrouble::Locked),
            ("40P01", StoreTrouble::Locked),
            ("53100", StoreTrouble::DiskFull),
            ("53300", StoreTrouble::Overloaded),
            ("57014", StoreTrouble::Timeout),
            ("57P01", StoreTrouble::Unreachable),
            ("57P03", StoreTrouble::NotWriting),
            ("58030", StoreTrouble::NotWriting),
            ("28P01", StoreTrouble::Refused),
            ("3D000", StoreTrouble::Refused),
            ("42P01", StoreTrouble::Faulty),
            ("", StoreTrouble::Faulty),
        ];
        for (code, expected) in cases {
            assert_eq!(classify_code(code), expected, "{code}");
        }
    }
}
