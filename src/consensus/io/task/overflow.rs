//! A retry buffer for a replica's own commands that did not fit in the mempool. Only the newest are kept.
//!
//! This is not a second mempool: it stays empty while the replica is within its own quota. Invariant: it
//! holds at most [`MAX_RETRY_COMMANDS`] commands and retries the oldest first.

use std::collections::VecDeque;

use quorate_consensus::Command;

/// The maximum number of commands kept for retry. A replica submits only a few per window, and commands for
/// old windows are useless.
const MAX_RETRY_COMMANDS: usize = 64;

/// The commands waiting to be retried, oldest first.
#[derive(Debug, Default)]
pub(crate) struct CommandRetryQueue(VecDeque<Command>);

impl CommandRetryQueue {
    /// Adds a command, dropping the oldest if the buffer is full.
    pub(crate) fn push(&mut self, command: Command) {
        if self.0.len() == MAX_RETRY_COMMANDS {
            self.0.pop_front();
        }
        self.0.push_back(command);
    }

    /// Resubmits the buffered commands, oldest first, until the mempool rejects one again.
    pub(crate) fn retry(&mut self, mut had_capacity: impl FnMut(Command) -> bool) {
        while let Some(command) = self.0.front().cloned()
            && had_capacity(command)
        {
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Command, CommandRetryQueue, MAX_RETRY_COMMANDS};

    #[test]
    fn the_newest_commands_are_retried_in_order_until_one_is_rejected() {
        let command =
            |number: usize| Command::new(number.to_le_bytes().to_vec(), Vec::new()).expect("it is small");
        let mut overflow = CommandRetryQueue::default();
        (0..MAX_RETRY_COMMANDS + 2).for_each(|number| overflow.push(command(number)));
        let tried = |overflow: &mut CommandRetryQueue, capacity: usize| {
            let mut tried = Vec::new();
            overflow.retry(|command| {
                tried.push(command);
                tried.len() <= capacity
            });
            tried
        };
        assert_eq!(tried(&mut overflow, 0), [command(2)], "the two oldest are gone");
        assert_eq!(tried(&mut overflow, 1), [command(2), command(3)]);
        let rest: Vec<_> = (3..MAX_RETRY_COMMANDS + 2).map(command).collect();
        assert_eq!(tried(&mut overflow, usize::MAX), rest);
        assert_eq!(tried(&mut overflow, usize::MAX), []);
    }
}
