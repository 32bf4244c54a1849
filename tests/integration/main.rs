//! Tests of the `quorate` binary and of several crates together, most of them against real processes and a
//! real Postgres.
//!
//! They are one program so that the harness is compiled and linked once. To run one module:
//! `cargo test --test integration epochs::`.
#![cfg(feature = "service")]

mod actuators;
mod agents;
mod backtest;
mod backtest_recorded;
mod bench;
mod checkpoints;
mod cli;
mod conduct;
mod decisions;
mod deploy;
mod dev;
mod documents;
mod epochs;
mod evidence;
mod faults;
mod fleets;
mod grpc;
mod harness;
mod http;
mod key_in_use;
mod kill_loop;
mod on_call;
mod operators;
mod otlp_clients;
mod patterns;
mod private_postgres;
mod proposals;
mod relay;
mod released;
mod saved_policies;
mod scaling;
mod scan;
mod shipped_policies;
mod store;
mod stress;
mod team;
mod traffic;
mod tutorial;
mod wrong_input;
