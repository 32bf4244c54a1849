//! Decides when a subject pages ([`Health`]), and what each destination must still be sent ([`Dispatcher`]).
//!
//! It has no clock, files or sockets, which are in `quorate-pager`. Invariant: all state can be stored, so a restart
//! changes no decision.

mod dispatcher;
mod health;
mod incident;
mod outbox;
mod routing;

pub use dispatcher::{DeliveryState, Dispatcher, MAX_SILENCES, Silence};
pub use health::{Health, Input};
pub use incident::{Audience, Ending, Event, Incident, Labels, Message, Urgency};
pub use outbox::{Failure, Member, Notification, Outcome, Page};
pub use routing::{Channel, Destination, Route};
