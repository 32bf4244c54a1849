//! Explains the control loop to people.

pub mod text;
