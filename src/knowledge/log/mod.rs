//! The input and output of the fold: committed commands, the changes they cause, and the reasons for refusing
//! one.

pub mod change;
pub mod command;
pub mod confirmation;
pub mod refusal;
