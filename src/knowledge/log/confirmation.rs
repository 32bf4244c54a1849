//! A replica's statement of when it saw waiting requests in the log (rule FOLD-O30).

use borsh::{BorshDeserialize, BorshSerialize};

use quorate_types::{
    Committee, ReplicaIndex, SecretKey, Signature, StatementKind, UnixMillis, statement_bytes,
};

/// A clock reading that a replica signed after it had applied the commands of some waiting requests.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Confirmation {
    pub(crate) replica: ReplicaIndex,
    pub(crate) signed_at: UnixMillis,
    /// The number of the newest waiting request that the replica had seen.
    pub(crate) through: u64,
    signature: Signature,
}

impl Confirmation {
    /// Signs that the replica had seen the waiting requests up to the number `through` at `signed_at`.
    #[must_use]
    pub fn sign(
        replica: ReplicaIndex,
        signed_at: UnixMillis,
        through: u64,
        committee: &Committee,
        key: &SecretKey,
    ) -> Self {
        let signature = key.sign(&signed_bytes(replica, signed_at, through, committee));
        Self { replica, signed_at, through, signature }
    }

    pub(crate) fn is_authentic(&self, committee: &Committee) -> bool {
        let bytes = signed_bytes(self.replica, self.signed_at, self.through, committee);
        committee.key(self.replica).is_some_and(|key| key.verify(&bytes, &self.signature).is_ok())
    }
}

/// The body is longer than that of a plain clock reading, so neither can pass for the other.
fn signed_bytes(
    replica: ReplicaIndex,
    signed_at: UnixMillis,
    through: u64,
    committee: &Committee,
) -> Vec<u8> {
    let body = borsh::to_vec(&(replica, signed_at, through)).expect("writing to memory does not fail");
    statement_bytes(StatementKind::Tick, &committee.domain(0), &body)
}
