//! Limits how often a refused password is sent again, because a directory service locks an account after a few failures.
//!
//! Invariant: changed secrets are tried at once.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::http::StatusCode;
use tokio::time::Instant;

use crate::Secret;

const FIRST_DELAY: Duration = Duration::from_secs(10);
/// With this growth, the first 15 minutes have five attempts.
const GROWTH: u32 = 3;
const MAX_DELAY: Duration = Duration::from_secs(15 * 60);

/// The latest refusal of one login, shared by everything that uses the login.
#[derive(Debug, Default)]
pub struct LoginBackoff(Mutex<Option<Refusal>>);

/// A login that the engine has refused. The same `secrets` are not tried again before `retry_at`.
#[derive(Debug)]
struct Refusal {
    secrets: Vec<Secret>,
    status: StatusCode,
    excerpt: String,
    delay: Duration,
    retry_at: Instant,
}

impl LoginBackoff {
    /// Returns the earlier refusal's status and text if these secrets must not be sent now, or `None` if they
    /// may. Allowing a refused secret another attempt also starts the next, longer delay.
    pub fn held_back(&self, secrets: &[Secret]) -> Option<(StatusCode, String)> {
        let mut latest = self.lock();
        // Changed secrets are tried at once.
        latest.take_if(|refusal| refusal.secrets != secrets);
        let refusal = latest.as_mut()?;
        if Instant::now() < refusal.retry_at {
            let excerpt = format!("{} (not tried again yet, to avoid locking the account)", refusal.excerpt);
            return Some((refusal.status, excerpt));
        }
        // Admit this caller, and start the next delay now, so that concurrent callers are still held back.
        refusal.delay = (refusal.delay * GROWTH).min(MAX_DELAY);
        refusal.retry_at = Instant::now() + refusal.delay;
        None
    }

    /// Records a refusal. Requests that were in flight together count once.
    pub fn refused(&self, secrets: &[Secret], status: StatusCode, excerpt: &str) {
        self.lock().get_or_insert_with(|| Refusal {
            secrets: secrets.to_vec(),
            status,
            excerpt: excerpt.to_owned(),
            delay: FIRST_DELAY,
            retry_at: Instant::now() + FIRST_DELAY,
        });
    }

    /// Forgets the last refusal, because a login has succeeded.
    pub fn accepted(&self) {
        *self.lock() = None;
    }

    fn lock(&self) -> MutexGuard<'_, Option<Refusal>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
