//! Generates fabricated commands for adversaries.
//!
//! The caller decides where to send them. Invariant: an adversary generates a few commands and then repeats
//! them, so the cluster can become idle.

use crate::rng::Stream;
use quorate_consensus::Command;

/// The maximum number of distinct commands that one adversary fabricates.
const MAX_FABRICATED_COMMANDS: usize = 10;

/// A generator of fabricated commands.
#[derive(Debug, Default)]
pub(super) struct CommandFabricator {
    invented: Vec<Command>,
}

impl CommandFabricator {
    pub(super) fn fabricate_command(&mut self, stream: &mut Stream) -> Command {
        if self.invented.len() == MAX_FABRICATED_COMMANDS {
            return self.invented[stream.index(MAX_FABRICATED_COMMANDS)].clone();
        }
        let head = [b"invented ".as_slice(), &stream.next().to_le_bytes()].concat();
        let command = Command::new(head, Vec::new()).expect("it is small");
        self.invented.push(command.clone());
        command
    }
}
