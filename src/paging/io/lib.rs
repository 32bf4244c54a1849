//! Sends a sender's pages to chat, PagerDuty and Alertmanager, and stores what has arrived.
//!
//! `quorate-paging` decides what to send. Invariants: the sender never waits for a destination, and a destination's URL
//! or key, which are secrets, appear in no message, log or stored file.

mod address;
mod links;
pub mod own_incidents;
mod pager;
mod settings;
mod state_file;
mod wire;
mod words;

pub use links::{PageLinkError, PageLinks};
pub use pager::{Assessment, MAX_SILENCE, Pager, SilenceError, TestResult};
pub use settings::{DestinationText, PagerSettings, PagerText, RouteText};
#[doc(hidden)]
pub use state_file::parse_state_file;
pub use state_file::{STATE_FILE, StateFile};
pub use words::{Sender, Text, host_name};
