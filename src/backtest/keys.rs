//! The keys and the signed root of a backtest's cluster. The keys are derived from names, so that the same
//! inputs produce the same bytes. They protect nothing, because nothing signed in a backtest is used outside
//! it.

use quorate_documents::{
    genesis::Genesis,
    root::{EpochParameters, ROOT_TYPE, Root, RootError, RootOwner, RootReplica, VerifiedRoot},
};
use quorate_types::{
    CommitteeSize, CommitteeSizeError, Digest, Envelope, Epoch, Protocol, SecretKey, TargetId, UnixMillis,
    encode_pae,
};

/// The root's expiry time, which is later than the end of any backtest.
const ROOT_EXPIRY: UnixMillis = UnixMillis::new(u64::MAX);

/// The secret keys of a backtest's replicas and owner.
#[derive(Debug)]
pub(crate) struct BacktestKeys {
    /// One key per replica.
    pub(crate) replicas: Vec<SecretKey>,
    owner: SecretKey,
}

impl BacktestKeys {
    pub(crate) fn new(replicas: usize) -> Result<Self, CommitteeSizeError> {
        let size = CommitteeSize::new(replicas)?;
        let replicas = (0..size.replicas()).map(|index| derive_key(&format!("replica {index}"))).collect();
        Ok(Self { replicas, owner: derive_key("owner") })
    }

    /// Builds the first root, with these replicas and a single owner.
    pub(crate) fn build_root(&self, genesis: &Genesis) -> Result<VerifiedRoot, RootError> {
        let raw = |key: &SecretKey| Digest::from_bytes(key.public().to_bytes());
        let body = Root {
            v: 1,
            cluster: Digest::ZERO,
            epoch: Epoch::new(1),
            replicas: self
                .replicas
                .iter()
                .map(|key| RootReplica {
                    keyid: key.public().id(),
                    ed25519: raw(key),
                    owner: OWNER_NAME.to_owned(),
                    address: None,
                    api: None,
                })
                .collect(),
            owners: vec![RootOwner { name: OWNER_NAME.to_owned(), ed25519: raw(&self.owner) }],
            operators: Vec::new(),
            owner_threshold: 1,
            genesis: genesis.digest(),
            not_after: ROOT_EXPIRY,
            prev: Digest::ZERO,
            rules: None,
            protocol: Protocol::default(),
            parameters: EpochParameters::default(),
            recovery: None,
            standby: false,
        }
        .to_bytes();
        let signature = self.owner.sign(&encode_pae(ROOT_TYPE, &body));
        let envelope = Envelope::new(ROOT_TYPE, body, vec![(self.owner.public().id(), signature)]);
        VerifiedRoot::verify_first(&envelope.to_json())
    }
}

/// The name of the only owner in a backtest.
pub const OWNER_NAME: &str = "owner-0";

/// Returns the key of a target's agent in a backtest.
#[must_use]
pub fn agent_key(target: &TargetId) -> SecretKey {
    derive_key(&format!("agent of {target}"))
}

fn derive_key(name: &str) -> SecretKey {
    SecretKey::from_seed(Digest::of(format!("backtest: {name}").as_bytes()).as_bytes())
}
