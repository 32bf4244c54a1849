//! Method names from earlier releases, which forward to the current names. Rows are never removed.

use quorate_consensus::{
    CheckpointRecord, CommittedBlock, EpochEnd, TimerAdjustment,
    certify::{Endorsement, EndorsementError},
};
use quorate_documents::{genesis::Parameters, observation::WindowSummary, root::VerifiedRoot};
use quorate_monitor::UnseenSources;
use quorate_types::{ConductCounts, Digest, Evidence, Millis, ReplicaIndex, UnixMillis, WindowIndex};

use crate::{Cycle, EpochEndProof, ReportSchedule, SigningRecord, WithheldEndorsements};

quorate_types::aliases! {
    impl Cycle: fn caution(&self) -> TimerAdjustment = timer_adjustment;
    impl Cycle: fn testify(&mut self, window: WindowIndex, observed: &ConductCounts) = submit_conduct_statement;
    impl Cycle: fn end_with(&self, last: &CommittedBlock) -> Option<EpochEnd> = epoch_end_at_block;
    impl Cycle: fn restore(&mut self, seal: SigningRecord) = restore_signing_record;
    impl Cycle: fn receive(&mut self, from: ReplicaIndex, endorsement: Endorsement) -> Result<(), EndorsementError> = receive_endorsement;
    impl Cycle: fn report(&mut self, window: WindowIndex, summary: WindowSummary, unseen: &UnseenSources, now: UnixMillis) = report_window;
    impl Cycle: fn resubmit(&mut self) = resubmit_after_restart;
    impl Cycle: fn tick(&mut self, now: UnixMillis) = run_periodic_work;
    impl Cycle: const fn withhold(&mut self, withheld: WithheldEndorsements) = set_withheld_endorsements;
    impl Cycle: const fn newest_report(&self) -> Option<WindowIndex> = newest_reported_window;
    impl Cycle: fn report_again(&mut self, before: &SigningRecord, now: UnixMillis) = resubmit_report_in_new_epoch;
    impl Cycle: fn pass(&mut self, now: UnixMillis) = run_periodic_work_without_signing;
    impl Cycle: fn accuse(&mut self, evidence: Evidence) = submit_evidence;
    impl Cycle: fn seals(&self) -> Vec<SigningRecord> = signing_records;
    impl Cycle: fn kept_of_one_peer(&self) -> usize = max_endorsements_per_peer;
    impl Cycle: fn hindered(&self) -> impl Iterator<Item = (&str, &'static str, String)> = unready_detectors;
    impl Cycle: fn root(&self) -> Digest = snapshot_root_digest;
    impl EpochEndProof: fn of(base: &CheckpointRecord) -> Option<Self> = from_checkpoint_record;
    impl EpochEndProof: fn chunk(next: Vec<u8>) -> Vec<u8> = encode_next_root_chunk;
    impl EpochEndProof: fn next_in(chunk: &[u8]) -> Option<Vec<u8>> = decode_next_root_chunk;
    impl EpochEndProof: fn lost(next: &VerifiedRoot) -> Self = from_recovery_root;
    impl ReportSchedule: const fn retime(&mut self, parameters: Parameters) = set_parameters;
    impl ReportSchedule: fn due(&mut self, now: UnixMillis) -> Option<WindowIndex> = take_due_window;
    impl ReportSchedule: const fn go_on_after(window: WindowIndex, parameters: Parameters) -> Self = continue_after;
    impl ReportSchedule: fn beat(parameters: &Parameters) -> Millis = check_interval;
}
