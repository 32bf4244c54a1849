//! The test cluster that all fuzz targets share, built from fixed seeds: four replicas, owners, operators,
//! agents, targets of every kind, and policies with every condition. The fuzz targets have all keys, so
//! signature checks block no input.
//!
//! Invariant: the cluster is identical in every process.

use std::sync::LazyLock;

use quorate_config::{GenesisDefaults, PolicyFile};
use quorate_documents::{
    genesis::Genesis,
    root::{EpochParameters, ROOT_TYPE, Root, RootOperator, RootOwner, RootReplica, Roots, VerifiedRoot},
    rules::Rules,
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_types::{
    Committee, Digest, Envelope, Epoch, Protocol, ReplicaIndex, SecretKey, TargetId, UnixMillis, encode_pae,
};

/// The number of replicas in the committee.
pub const REPLICA_COUNT: usize = 4;

/// The policy file, which has targets of every kind and policies with every condition.
pub const POLICIES_TOML: &str = include_str!("world.toml");

/// The pattern of the policy file, and a target that it can have as a member.
pub(crate) const PATTERN: &str = "airflow/dag/*";
pub(crate) const MEMBER: &str = "airflow/dag/etl";

/// The keys, genesis and root of the test cluster.
#[derive(Debug)]
pub struct FuzzCluster {
    /// The replicas' keys, in order.
    pub replicas: Vec<SecretKey>,
    /// The operators' keys: one for the first owner, two for the second and one for the third. A policy
    /// change needs operators of three owners.
    pub operators: Vec<SecretKey>,
    /// The keys available to agents. The first is the agent key of all targets.
    pub agents: Vec<SecretKey>,
    /// The key of the proposer that the policy file declares.
    pub proposer: SecretKey,
    /// The owners' keys.
    pub owners: Vec<SecretKey>,
    /// The cluster's genesis: its initial parameters, targets and policies.
    pub genesis: Genesis,
    /// The root of the first epoch.
    pub root: VerifiedRoot,
}

/// The test cluster that all fuzz targets share.
pub static CLUSTER: LazyLock<FuzzCluster> = LazyLock::new(FuzzCluster::new);

impl FuzzCluster {
    fn new() -> Self {
        let keys = |seeds: std::ops::Range<u8>| -> Vec<SecretKey> {
            seeds.map(|seed| SecretKey::from_seed(&[seed; 32])).collect()
        };
        let (replicas, owners) = (keys(1..5), keys(11..15));
        let (agents, operators) = (keys(21..31), keys(31..35));
        let genesis = genesis(&agents);
        let root = root(&replicas, &owners, &operators, &genesis);
        let envelope = signed_envelope(ROOT_TYPE, root.to_bytes(), &owners);
        let root = VerifiedRoot::verify_first(&envelope).expect("the test cluster's root verifies");
        let proposer = SecretKey::from_seed(&[41; 32]);
        Self { replicas, operators, agents, proposer, owners, genesis, root }
    }

    /// Returns the chain of roots, which contains only the first root.
    #[must_use]
    pub fn roots(&self) -> Roots {
        Roots::new(self.root.clone())
    }

    /// Returns an unsigned root for the second epoch, with the same members.
    #[must_use]
    pub fn next_root(&self) -> Root {
        let mut root = Root {
            v: 2,
            cluster: self.committee().cluster(),
            epoch: Epoch::new(2),
            prev: self.committee().root(),
            rules: Some(Rules::NEWEST.number()),
            ..self.root.root().clone()
        };
        for (index, replica) in root.replicas.iter_mut().enumerate() {
            replica.address = Some(format!("r{index}.example:7000"));
        }
        root
    }

    /// Returns the envelope of a root's body, signed by all owners and replicas.
    #[must_use]
    pub fn sign_next_root(&self, body: Vec<u8>) -> Vec<u8> {
        signed_envelope(ROOT_TYPE, body, self.owners.iter().chain(&self.replicas))
    }

    /// Returns the committee of the first epoch.
    #[must_use]
    pub fn committee(&self) -> &Committee {
        self.root.committee()
    }

    /// Returns the initial replicated state, before any command is applied.
    #[must_use]
    pub fn initial_state(&self) -> ReplicatedState {
        let operators = self.root.operators().clone();
        ReplicatedState::new(self.genesis.clone(), self.committee().clone(), operators)
            .expect("the genesis is valid")
    }

    /// Returns the ID of the genesis target at this index. A large index wraps around, and one index value
    /// returns an ID that is a target only while it is a member of the pattern.
    #[must_use]
    pub fn target(&self, index: usize) -> TargetId {
        let known = self.genesis.targets.get(index % (self.genesis.targets.len() + 1));
        known.map_or_else(|| TargetId::new(MEMBER).expect("a valid name"), |target| target.id.clone())
    }
}

/// Converts a number to a replica index, modulo the committee size.
#[must_use]
pub fn replica_index(replica: usize) -> ReplicaIndex {
    ReplicaIndex::new(u16::try_from(replica % REPLICA_COUNT).expect("committees are small"))
}

/// Returns the JSON of an envelope that holds `body` and is signed by `signers`.
#[must_use]
pub fn signed_envelope<'a>(
    document_type: &str,
    body: Vec<u8>,
    signers: impl IntoIterator<Item = &'a SecretKey>,
) -> Vec<u8> {
    let bytes = encode_pae(document_type, &body);
    let signatures = signers.into_iter().map(|key| (key.public().id(), key.sign(&bytes))).collect();
    Envelope::new(document_type, body, signatures).to_json()
}

fn genesis(agents: &[SecretKey]) -> Genesis {
    let file = PolicyFile::parse("world.toml", POLICIES_TOML).expect("the test cluster's policies are valid");
    let agent = agents.first().expect("there are agents").public();
    let agents = file.targets_without_agent().map(|target| (target.clone(), agent)).collect();
    let completion = GenesisDefaults { rules: Rules::NEWEST, agents, owner: Some("owner-0".to_owned()) };
    file.genesis(&completion).expect("the test cluster's policies are complete")
}

fn root(replicas: &[SecretKey], owners: &[SecretKey], operators: &[SecretKey], genesis: &Genesis) -> Root {
    let raw = |key: &SecretKey| Digest::from_bytes(key.public().to_bytes());
    let owner = |index: usize| format!("owner-{index}");
    let replica = |(index, key): (usize, &SecretKey)| RootReplica {
        keyid: key.public().id(),
        ed25519: raw(key),
        owner: owner(index),
        address: None,
        api: None,
    };
    let operator = |(key, (name, index)): (&SecretKey, (&str, usize))| RootOperator {
        name: name.to_owned(),
        ed25519: raw(key),
        owner: owner(index),
        scope: quorate_documents::root::OperatorScope::UNLIMITED,
    };
    Root {
        v: 1,
        cluster: Digest::ZERO,
        epoch: Epoch::new(1),
        replicas: replicas.iter().enumerate().map(replica).collect(),
        owners: owners
            .iter()
            .enumerate()
            .map(|(index, key)| RootOwner { name: owner(index), ed25519: raw(key) })
            .collect(),
        operators: operators
            .iter()
            .zip([("ana", 0), ("bea", 1), ("bob", 1), ("cem", 2)])
            .map(operator)
            .collect(),
        owner_threshold: 3,
        genesis: genesis.digest(),
        not_after: UnixMillis::new(4_000_000_000_000),
        prev: Digest::ZERO,
        rules: None,
        protocol: Protocol::default(),
        parameters: EpochParameters::default(),
        recovery: None,
        standby: false,
    }
}
