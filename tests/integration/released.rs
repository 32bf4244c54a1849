//! Checks that this version reads what released versions signed and stored, and reproduces the same bytes.
//! Invariant: files in `data/released` are never regenerated.

use std::{collections::BTreeSet, fs::File, io::Read as _, path::Path, sync::Arc};

use bytes::BytesMut;
use flate2::read::GzDecoder;
use quorate_config::{GenesisDefaults, PolicyFile, policy_text};
use quorate_consensus::{Config, CoreRecovery, Input, Output, ViewTimeouts};
use quorate_consensus_io::{task, transport::LinkFrame};
use quorate_cycle::{Cycle, CycleConfig};
use quorate_disk::{SALT_BYTES, Salt};
use quorate_documents::{
    certified::Certified, genesis::Genesis, head::Head, plan::Plan, root::VerifiedRoot, rules::Rules,
};
use quorate_plan::EvidenceBundle;
use quorate_types::{Committee, Digest, Envelope, Epoch, Millis, ReplicaIndex, SecretKey};

const RELEASE_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/released/41e5dad");

fn read_fixture(name: &str) -> Vec<u8> {
    std::fs::read(Path::new(RELEASE_DIR).join(name)).expect("the fixture exists")
}

fn read_gzip(name: &str) -> Vec<u8> {
    let (packed, mut bytes) =
        (File::open(Path::new(RELEASE_DIR).join(name)).expect("it is there"), Vec::new());
    GzDecoder::new(packed).read_to_end(&mut bytes).expect("it is gzip");
    bytes
}

fn root() -> VerifiedRoot {
    VerifiedRoot::verify_first(&read_fixture("root.json")).expect("its owners signed it")
}

fn genesis() -> Genesis {
    let file = PolicyFile::read(&Path::new(RELEASE_DIR).join("genesis.toml")).expect("it is a policy file");
    file.genesis(&GenesisDefaults::default()).expect("a created cluster's genesis is complete")
}

#[test]
fn a_genesis_without_a_rules_version_has_rules_1_and_still_matches_its_signed_root() {
    let genesis = genesis();
    assert_eq!(genesis.rules, Rules::One);
    root().check_genesis(&genesis).expect("the root commits to it");
    let written = policy_text(&genesis);
    assert_eq!(
        written.as_bytes(),
        read_fixture("genesis.toml"),
        "the first release reads only this exact text"
    );
    let bytes = borsh::to_vec(&genesis).expect("writing to memory does not fail");
    assert_eq!(borsh::from_slice::<Genesis>(&bytes).ok(), Some(genesis));
}

#[test]
fn a_plan_from_an_earlier_release_verifies_and_is_recomputed_from_its_evidence() {
    let root = root();
    let plan =
        Certified::<Plan>::verify(&read_fixture("plan.json"), root.committee()).expect("a quorum signed it");
    Certified::<Head>::verify(&read_fixture("head.json"), root.committee()).expect("a quorum signed it");
    let bundle = EvidenceBundle::from_bytes(&read_fixture("evidence.bundle")).expect("it is a bundle");
    assert_eq!(bundle.digest(), plan.document().evidence);
    let replayed = bundle.replay();
    let signed = Envelope::from_json(&read_fixture("plan.json")).expect("it is an envelope");
    assert_eq!(replayed.plans[0].to_bytes(), signed.unverified_body());
    assert_eq!(replayed.bundle, Some(read_fixture("evidence.bundle")));
}

/// The state roots that the cluster's quorum certified at its checkpoints, by height.
const CERTIFIED_STATE_ROOTS: [(u64, &str); 2] = [
    (256, "2019914f66dbf1ff737b407d067b942479366c168582e3923bcccfe73db5e11a"),
    (512, "be5399de65f07cc748c05be3cacb1f15ab04057e2d300597a80a09a7bb50fcd8"),
];

#[test]
fn a_journal_from_an_earlier_release_replays_to_the_states_that_its_quorum_certified() {
    let (root, genesis) = (root(), genesis());
    let key: Digest =
        String::from_utf8_lossy(&read_fixture("replica.key")).trim().parse().expect("64 digits");
    let key = SecretKey::from_seed(key.as_bytes());
    let committee = Arc::new(root.committee().clone());
    let me = committee.index_of(&key.public()).expect("it is a member's key");
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let segment = read_gzip("0000000000000002.journal.gz");
    std::fs::write(directory.path().join("0000000000000002.journal"), segment).expect("it can be written");
    std::fs::write(directory.path().join("begun"), []).expect("it can be written");

    let config = Config {
        committee: Arc::clone(&committee),
        me,
        key: key.clone(),
        times: ViewTimeouts::default(),
        checkpoint_interval: genesis.parameters.checkpoint_interval,
    };
    let (_, recovered) =
        task::open(config, directory.path(), Salt::new([0; SALT_BYTES])).expect("the journal is intact");
    let operators = root.operators().clone();
    let mut cycle = Cycle::new(CycleConfig { former: Vec::new(), genesis, committee, operators, me, key })
        .expect("the genesis is valid");
    let base = recovered.base.expect("older blocks have left the journal");
    cycle.install(&base.snapshot.to_bytes()).expect("the snapshot's format is supported");
    let mut certified = vec![(base.checkpoint.height().number(), cycle.snapshot_root_digest().to_string())];
    for committed in recovered.blocks {
        cycle.commit(&committed.block);
        while cycle.poll_output().is_some() {}
        let height = committed.block.height().number();
        if height.is_multiple_of(256) {
            certified.push((height, cycle.snapshot_root_digest().to_string()));
        }
    }
    assert_eq!(certified, CERTIFIED_STATE_ROOTS.map(|(height, root)| (height, root.to_owned())));
}

/// The frames that one of four replicas received while the other three ran without it. Each entry has the
/// time, the sender and the frame.
type ReceivedFrames = Vec<(u64, u16, Vec<u8>)>;

#[test]
fn a_replica_decodes_frames_from_an_earlier_release_and_commits_the_same_blocks() {
    let (received, committed): (ReceivedFrames, Vec<Digest>) =
        borsh::from_slice(&read_gzip("frames.borsh.gz")).expect("it was recorded");
    let key = |index: u8| SecretKey::from_seed(&[index + 1; 32]);
    let members = (0..4).map(|index| key(index).public()).collect();
    let committee = Committee::new(Digest::of(b"released"), Epoch::new(1), members).expect("distinct keys");
    let config = Config {
        committee: Arc::new(committee),
        me: ReplicaIndex::new(3),
        key: key(3),
        times: ViewTimeouts::default(),
        checkpoint_interval: 4,
    };
    let (mut core, mut follows, mut kinds) =
        (CoreRecovery::new(config).finish(), Vec::new(), BTreeSet::new());
    for (at, from, bytes) in received {
        let (now, from) = (Millis::new(at), ReplicaIndex::new(from));
        if core.next_timeout().is_some_and(|due| due <= now) {
            core.handle(now, Input::Timer).expect("a timer input cannot be rejected");
        }
        let frame = LinkFrame::decode_from_buffer(&mut BytesMut::from(&bytes[..]))
            .expect("the frame is valid")
            .expect("the frame is complete");
        assert_eq!(frame.to_bytes(), bytes, "released replicas would read the same");
        let LinkFrame::Data(data) = frame else { continue };
        let text: task::PeerPayload = borsh::from_slice(&data).expect("the input is recognized");
        assert_eq!(borsh::to_vec(&text).expect("writing to memory does not fail"), data);
        if let task::PeerPayload::Consensus(message) = text {
            kinds.insert(data[1]);
            let refused = core.handle(now, Input::Message { from, message });
            assert!(
                refused.is_ok_and(|()| true) || at == 60_000,
                "messages from honest replicas are accepted"
            );
        }
        while let Some(output) = core.poll_output() {
            if let Output::Commit(block) = output {
                follows.push(block.block.id());
            }
        }
    }
    assert_eq!(follows, committed);
    assert_eq!(kinds.len(), 13, "the recording has every kind of message");
}
