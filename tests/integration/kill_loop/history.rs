//! Generates a long history quickly, by running the consensus of four replicas in memory and writing the
//! journals of the first few.
//!
//! Every block contains a command and has the votes of all replicas. Invariant: each journal matches what a
//! real replica would have written.

use std::{collections::VecDeque, path::Path, sync::Arc};

use crate::harness::journal::load_replica_config;
use quorate_consensus::{
    CONSENSUS_ENTRY_KIND, Command, Config, Core, CoreRecovery, Input, Message, Output, ViewTimeouts,
    journal::{Journal, JournalConfig, JournalIdentity, SEGMENT_BYTES},
};
use quorate_disk::{FileDisk, SALT_BYTES, Salt};
use quorate_replica::Membership;
use quorate_types::{Height, Millis, ReplicaIndex};

/// The size of a command in bytes, about that of a report with a few series.
const COMMAND_BYTES: usize = 1_000;

/// Writes journals with `blocks` committed blocks for the first `journals` replicas.
pub(crate) fn write_journals(replica_files: &[&Path], journals: usize, blocks: u64) {
    let members: Vec<Membership> = replica_files
        .iter()
        .map(|file| Membership::read(&load_replica_config(file)).expect("the cluster was created"))
        .collect();
    let written = replica_files.iter().zip(&members).take(journals);
    let mut journals: Vec<_> = written.map(|(file, member)| open_journal(file, member)).collect();
    let mut cores: Vec<Core> = members.iter().map(new_consensus_core).collect();
    let mut underway: VecDeque<(usize, usize, Message)> = VecDeque::new();
    let mut turn = 0_u64;
    while cores[0].committed_height() < Height::new(blocks) {
        let now = Millis::new(turn);
        if underway.is_empty() {
            turn += 1;
            let command = Command::new(turn.to_le_bytes().to_vec(), vec![b'x'; COMMAND_BYTES]);
            cores[0]
                .handle(now, Input::Submit(command.expect("the value is within the limit")))
                .expect("there is enough capacity");
            process_outputs(0, &mut cores[0], &mut underway, journals.get_mut(0));
        }
        let Some((from, to, message)) = underway.pop_front() else { continue };
        let from = ReplicaIndex::new(u16::try_from(from).expect("the value is within the limit"));
        // Late messages are rejected, which is normal, so the result is ignored.
        let _ = cores[to].handle(now, Input::Message { from, message });
        process_outputs(to, &mut cores[to], &mut underway, journals.get_mut(to));
    }
    for journal in &mut journals {
        journal.sync().expect("the disk works");
    }
}

fn open_journal(replica_file: &Path, member: &Membership) -> Journal<FileDisk> {
    let identity =
        JournalIdentity { cluster: member.root.committee().cluster(), key: member.key.public().id() };
    let disk = FileDisk::open(&load_replica_config(replica_file).data_dir.join("journal"))
        .expect("no replica has the journal open");
    let salt = Salt::new([7; SALT_BYTES]);
    let config = JournalConfig { identity, salt, segment_bytes: SEGMENT_BYTES };
    Journal::open(disk, config, |_| {}).expect("the directory is empty").0
}

fn new_consensus_core(member: &Membership) -> Core {
    let consensus = Config {
        committee: Arc::new(member.root.committee().clone()),
        me: member.me,
        key: member.key.clone(),
        times: ViewTimeouts::default(),
        // The application's states are not here.
        checkpoint_interval: 0,
    };
    CoreRecovery::new(consensus).finish()
}

fn process_outputs(
    me: usize,
    core: &mut Core,
    underway: &mut VecDeque<(usize, usize, Message)>,
    mut journal: Option<&mut Journal<FileDisk>>,
) {
    while let Some(output) = core.poll_output() {
        match output {
            Output::Persist(record) | Output::Append(record) => {
                if let Some(journal) = &mut journal {
                    let record = borsh::to_vec(&record).expect("writing to memory does not fail");
                    journal.append(CONSENSUS_ENTRY_KIND, &record).expect("the disk works");
                }
            }
            Output::Send { to, message } => underway.push_back((me, to.as_usize(), message)),
            Output::Broadcast(message) => {
                underway.extend((0..4).filter(|to| *to != me).map(|to| (me, to, message.clone())));
            }
            Output::Commit(_)
            | Output::ServeFromJournal { .. }
            | Output::ServeChunks { .. }
            | Output::Stable { .. }
            | Output::Diverged { .. }
            | Output::Evidence(_)
            | Output::Install { .. } => {}
        }
    }
}
