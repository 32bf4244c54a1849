//! Maps each Postgres or driver error to one [`StoreFailureKind`].

use quorate_knowledge::StoreFailureKind;

pub(crate) fn classify(error: &sqlx::Error) -> StoreFailureKind {
    if let Some(refusal) = error.as_database_error() {
        return classify_code(&refusal.code().unwrap_or_default());
    }
    // The server does not meet the URL's settings, such as those for TLS.
    if matches!(error, sqlx::Error::Configuration(_)) {
        return StoreFailureKind::Refused;
    }
    if is_connection_failure(error) { StoreFailureKind::Unreachable } else { StoreFailureKind::Faulty }
}

/// Classifies an error by its SQLSTATE class, or by the full code where that is more specific.
fn classify_code(code: &str) -> StoreFailureKind {
    match code {
        // lock_not_available
        "55P03" => StoreFailureKind::Locked,
        // disk_full
        "53100" => StoreFailureKind::DiskFull,
        // query_canceled, which is how a statement timeout is reported
        "57014" => StoreFailureKind::Timeout,
        // admin_shutdown, crash_shutdown
        "57P01" | "57P02" => StoreFailureKind::Unreachable,
        // cannot_connect_now, idle_session_timeout, read_only_sql_transaction
        "57P03" | "57P05" | "25006" => StoreFailureKind::NotWriting,
        // invalid_catalog_name (no such database), insufficient_privilege
        "3D000" | "42501" => StoreFailureKind::Refused,
        _ => match code.get(..2).unwrap_or_default() {
            // A connection exception.
            "08" => StoreFailureKind::Unreachable,
            // A conflict with another transaction.
            "40" => StoreFailureKind::Locked,
            // Insufficient resources.
            "53" => StoreFailureKind::Overloaded,
            // An operator's intervention.
            "57" => StoreFailureKind::NotWriting,
            // An I/O error on the server.
            "58" => StoreFailureKind::NotWriting,
            // Invalid authorization.
            "28" => StoreFailureKind::Refused,
            _ => StoreFailureKind::Faulty,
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
    use super::{StoreFailureKind, classify_code};

    #[test]
    fn server_errors_are_classified_by_sqlstate() {
        let cases = [
            ("55P03", StoreFailureKind::Locked),
            ("40P01", StoreFailureKind::Locked),
            ("53100", StoreFailureKind::DiskFull),
            ("53300", StoreFailureKind::Overloaded),
            ("57014", StoreFailureKind::Timeout),
            ("57P01", StoreFailureKind::Unreachable),
            ("57P03", StoreFailureKind::NotWriting),
            ("58030", StoreFailureKind::NotWriting),
            ("28P01", StoreFailureKind::Refused),
            ("3D000", StoreFailureKind::Refused),
            ("42P01", StoreFailureKind::Faulty),
            ("", StoreFailureKind::Faulty),
        ];
        for (code, expected) in cases {
            assert_eq!(classify_code(code), expected, "{code}");
        }
    }
}
