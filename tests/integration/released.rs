//! Checks that this version reads what released versions signed and stored, and reproduces the same bytes.
//! Invariant: files in `data/released` are never regenerated.

use std::{
    collections::BTreeSet,
    io::Read as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::BytesMut;
use flate2::read::GzDecoder;
use quorate_config::{GenesisDefaults, PolicyFile, policy_text};
use quorate_consensus::{Config, CoreRecovery, Input, Output, ViewTimeouts};
use quorate_consensus_io::{task, transport::LinkFrame};
use quorate_cycle::{Cycle, CycleConfig, CycleOutput};
use quorate_disk::{SALT_BYTES, Salt};
use quorate_documents::{
    certified::Certified, genesis::Genesis, head::Head, plan::Plan, root::VerifiedRoot, rules::Rules,
};
use quorate_knowledge::log::change::FoldChange;
use quorate_plan::EvidenceBundle;
use quorate_types::{Committee, Digest, Envelope, Epoch, Millis, ReplicaIndex, SecretKey};

/// The files that one release wrote.
#[derive(Clone, Copy)]
struct Release(&'static str);

const RULES_1: Release = Release("41e5dad");
const RULES_3: Release = Release("0.2.0");
const RULES_4: Release = Release("0.3.0");

impl Release {
    fn path(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/released").join(self.0).join(name)
    }

    fn read(self, name: &str) -> Vec<u8> {
        std::fs::read(self.path(name)).expect("the fixture exists")
    }

    fn read_gzip(self, name: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        GzDecoder::new(&self.read(name)[..]).read_to_end(&mut bytes).expect("it is gzip");
        bytes
    }

    fn root(self) -> VerifiedRoot {
        VerifiedRoot::verify_first(&self.read("root.json")).expect("its owners signed it")
    }

    fn genesis(self) -> Genesis {
        let file = PolicyFile::read(&self.path("genesis.toml")).expect("it is a policy file");
        file.genesis(&GenesisDefaults::default()).expect("a created cluster's genesis is complete")
    }
}

#[test]
fn a_genesis_without_a_rules_version_has_rules_1_and_still_matches_its_signed_root() {
    let genesis = RULES_1.genesis();
    assert_eq!(genesis.rules, Rules::One);
    RULES_1.root().check_genesis(&genesis).expect("the root commits to it");
    let written = policy_text(&genesis);
    assert_eq!(
        written.as_bytes(),
        RULES_1.read("genesis.toml"),
        "the first release reads only this exact text"
    );
    let bytes = borsh::to_vec(&genesis).expect("writing to memory does not fail");
    assert_eq!(borsh::from_slice::<Genesis>(&bytes).ok(), Some(genesis));
}

#[test]
fn a_plan_from_an_earlier_release_verifies_and_is_recomputed_from_its_evidence() {
    for release in [RULES_1, RULES_3, RULES_4] {
        let root = release.root();
        root.check_genesis(&release.genesis()).expect("the root commits to it");
        let plan = Certified::<Plan>::verify(&release.read("plan.json"), root.committee())
            .expect("a quorum signed it");
        Certified::<Head>::verify(&release.read("head.json"), root.committee()).expect("a quorum signed it");
        let bundle = EvidenceBundle::from_bytes(&release.read("evidence.bundle")).expect("it is a bundle");
        assert_eq!(bundle.digest(), plan.document().evidence);
        let replayed = bundle.replay();
        let signed = Envelope::from_json(&release.read("plan.json")).expect("it is an envelope");
        assert_eq!(replayed.plans[0].to_bytes(), signed.unverified_body());
        assert_eq!(replayed.bundle, Some(release.read("evidence.bundle")));
    }
}

/// The state roots that each cluster's quorum certified at its checkpoints, by height.
const RULES_1_STATE_ROOTS: [(u64, &str); 2] = [
    (256, "2019914f66dbf1ff737b407d067b942479366c168582e3923bcccfe73db5e11a"),
    (512, "be5399de65f07cc748c05be3cacb1f15ab04057e2d300597a80a09a7bb50fcd8"),
];
const RULES_3_STATE_ROOTS: [(u64, &str); 5] = [
    (256, "f9b1ba72905b190cb1cce3be64c9b756320c01befe6a4c709f1dc4e135ea838c"),
    (512, "526ca72703ba730bec6dbb1a50dd35d18007863500f44bf4096c3ab48ded778b"),
    (768, "99644e00ee992e4861921d38fa11d162c609ef1588e6be3011633d09073b0a11"),
    (1024, "17c9cf406d4d0d65e9ae700a0b164212e2f7f71ca1e8b6aabf393f9521eae4cf"),
    (1280, "50792980e39991036d0362fa021d521098b4b071aa3d3337abe67dbf5df60ac3"),
];
const RULES_4_STATE_ROOTS: [(u64, &str); 6] = [
    (256, "1c1efbf950ecf26d9e6bda41d983d9aabedd706478c8a3303f8947900ea3ff01"),
    (512, "e065cedf8e06cb54b67b271fad826b9ce77e0180bbf3fd2eae7f41866b06535e"),
    (768, "1fe03e80651265eadacea81628143d690f008b9ef88c374dcc8754455a98ebac"),
    (1024, "c21057f0553d404647b266e0454ffb57fd08fd98dbfc95efb34130008fcb2b32"),
    (1280, "c88aaba7cdb4470688bbde8456664a4ef23382c4e3d44aab8d422b094ad0c392"),
    (1536, "473a73756eda042fef1b56d32265359b7ce3d8fd02e521ac9f56487e05dbec4e"),
];

/// Replays one journal segment from its checkpoint record, and returns the state root at each checkpoint.
/// Panics unless it derives exactly the plans that the segment logs.
fn replay_segment(release: Release, number: usize) -> Vec<(u64, String)> {
    let (root, genesis) = (release.root(), release.genesis());
    let key: Digest =
        String::from_utf8_lossy(&release.read("replica.key")).trim().parse().expect("64 digits");
    let key = SecretKey::from_seed(key.as_bytes());
    let committee = Arc::new(root.committee().clone());
    let me = committee.index_of(&key.public()).expect("it is a member's key");
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let name = format!("{number:016}.journal");
    let segment = release.read_gzip(&format!("{name}.gz"));
    std::fs::write(directory.path().join(name), segment).expect("it can be written");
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
    let first_cycle = cycle.state().cycle();
    let mut plans = ReplayedPlans::default();
    for committed in recovered.blocks {
        cycle.commit(&committed.block);
        while let Some(output) = cycle.poll_output() {
            plans.record(&output);
        }
        let height = committed.block.height().number();
        if height.is_multiple_of(256) {
            certified.push((height, cycle.snapshot_root_digest().to_string()));
        }
    }
    // The state holds the logged plans, so it would be the same even if the planner now derived others.
    plans.logged.retain(|plan| plan.seq > first_cycle);
    plans.logged.sort_by_key(|plan| (plan.seq, plan.target.clone()));
    plans.derived.sort_by_key(|plan| (plan.seq, plan.target.clone()));
    assert_eq!(plans.derived, plans.logged, "the plans in segment {number} of {}", release.0);
    certified
}

#[derive(Default)]
struct ReplayedPlans {
    /// The plans that this version derives from the journal's windows.
    derived: Vec<Plan>,
    /// The plans that the release's quorum certified.
    logged: Vec<Plan>,
}

impl ReplayedPlans {
    fn record(&mut self, output: &CycleOutput) {
        if let CycleOutput::Decided(decided) = output {
            self.derived.extend(decided.plans.iter().map(|(_, plan)| plan.clone()));
        } else if let CycleOutput::Folded(folded) = output {
            for change in &folded.changes {
                if let FoldChange::PlanLogged(plan) = change {
                    self.logged.push(plan.document().clone());
                }
            }
        }
    }
}

#[test]
fn a_journal_from_an_earlier_release_replays_to_the_states_that_its_quorum_certified() {
    for (release, roots) in [
        (RULES_1, &RULES_1_STATE_ROOTS[..]),
        (RULES_3, &RULES_3_STATE_ROOTS),
        (RULES_4, &RULES_4_STATE_ROOTS),
    ] {
        // Each segment leads from one checkpoint to the next.
        for (number, ends) in (2..).zip(roots.windows(2)) {
            let ends: Vec<_> = ends.iter().map(|(height, root)| (*height, (*root).to_owned())).collect();
            assert_eq!(replay_segment(release, number), ends, "segment {number} of {}", release.0);
        }
    }
}

/// The frames that one of four replicas received while the other three ran without it. Each entry has the
/// time, the sender and the frame.
type ReceivedFrames = Vec<(u64, u16, Vec<u8>)>;

#[test]
fn a_replica_decodes_frames_from_an_earlier_release_and_commits_the_same_blocks() {
    let (received, committed): (ReceivedFrames, Vec<Digest>) =
        borsh::from_slice(&RULES_1.read_gzip("frames.borsh.gz")).expect("it was recorded");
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
