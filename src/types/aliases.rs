//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use crate::{
    Committee, CommitteeSize, ConductCounts, Digest, EpochOrigin, Evidence, Height, InclusionProof, KeyId,
    MerkleTree, Millis, ProofTree, Protocol, PublicKey, ReplicaIndex, SignedStatement, StatementKind,
    UnixMillis, Utc, WindowIndex,
};

crate::aliases! {
    impl Committee: fn appointed_by(self, root: Digest) -> Self = with_root_digest;
    impl Committee: fn agreeing_by(self, protocol: Protocol) -> Self = with_protocol;
    impl Committee: fn beginning_at(self, origin: EpochOrigin) -> Self = with_origin;
    impl Committee: fn place_of(&self, key: &PublicKey) -> Option<ReplicaIndex> = index_of;
    impl Committee: fn place_of_id(&self, id: KeyId) -> Option<ReplicaIndex> = index_of_key_id;
    impl CommitteeSize: const fn faults(self) -> usize = max_faults;
    impl CommitteeSize: const fn one_honest(self) -> usize = weak_quorum;
    impl CommitteeSize: fn places(self) -> impl Iterator<Item = ReplicaIndex> + Clone = indices;
    impl ConductCounts: fn since(&self, earlier: &Self) -> Option<Self> = increase_since;
    impl EpochOrigin: const fn begins_at(&self) -> Height = start_height;
    impl Evidence: fn contradiction(offender: ReplicaIndex, one: SignedStatement, other: SignedStatement) -> Self = from_contradiction;
    impl InclusionProof: fn proves(&self, leaf: Digest, index: u64, items: u64, root: Digest) -> bool = proves_inclusion;
    impl InclusionProof: fn of(leaves: &[Digest], index: usize) -> Option<Self> = build_for_leaf;
    impl MerkleTree: fn is_sound(&self) -> bool = is_well_formed;
    impl ProofTree: fn of(leaves: Vec<Digest>) -> Self = from_leaves;
    impl Protocol: fn named(name: &str) -> Option<Self> = from_name;
    impl ReplicaIndex: const fn place(self) -> u16 = as_u16;
    impl StatementKind: const fn numbered(number: u8) -> Option<Self> = from_number;
    impl Utc: fn rfc_3339(self) -> String = to_rfc_3339;
    impl WindowIndex: const fn containing(time: UnixMillis, length: Millis) -> Self = from_time;
    impl WindowIndex: const fn close(self, length: Millis) -> UnixMillis = end_time;
    impl WindowIndex: fn resized(self, before: Millis, now: Millis) -> Self = convert_length;
}
