//! Pins how rules 4 combine several senders. A recorded journal cannot, because it starts from finished reports.
//!
//! The digest also depends on the generator. Change that only in a commit that changes no product code.

use crate::{
    ORIGIN,
    cluster::{self, Faults},
    policies::genesis,
    requests,
    senders::Job,
    transcript::assert_matches_transcript,
};
use quorate_types::Digest;

const SEEDS: [u64; 13] = [0, 1, 2, 3, 4, 5, 6, 7, 1_677, 1_781, 1_862, 3_789, 3_857];

#[test]
fn several_senders_lead_to_the_same_bytes_on_every_machine() {
    let describe = |seed| {
        let job = Job::draw(seed);
        let requests = requests::for_replicas(&job, ORIGIN);
        let outcome = cluster::run(&genesis(&job), requests, &Faults::draw(seed), ORIGIN);
        let digest = Digest::of_value(&(&outcome.digests, &outcome.firings));
        let Job { transport, processes, .. } = job;
        format!(
            "seed {seed}: {transport:?}, {} processes, {} firings, {digest}",
            processes.len(),
            outcome.firings.len()
        )
    };
    let lines = SEEDS.map(describe).to_vec();
    let digest = Digest::of_value(&lines).to_string();
    assert_matches_transcript("senders-rules-4", &lines, &digest);
    // The digest is also pinned here, where `just transcripts` cannot rewrite it.
    assert_eq!(digest, "20a631fe2aa390f7a5eec041acba2808761c2d20d13ccef4173cb4317f830343");
}
