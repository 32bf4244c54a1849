//! Fuzzes the files that operators write: policy files, configuration files, and tables of recorded series
//! and arrivals.
//!
//! Invariant: an accepted policy file can be written out again and yields the same genesis.

use crate::world::CLUSTER;
use quorate_agent::{actuator::HttpFile, config::AgentFile};
use quorate_config::{GenesisDefaults, PolicyFile, ReplicaConfig, policy_text};
use quorate_documents::{genesis::Genesis, rules::Rules};
use quorate_tables::CsvTable;
use quorate_types::{format_duration, parse_duration};

/// Parses the input as a policy file and checks that it round-trips.
pub fn fuzz_policy_file(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let file = match PolicyFile::parse("fuzz.toml", text) {
        Ok(file) => file,
        Err(error) => {
            assert!(error.to_string().starts_with("fuzz.toml"), "an error names its file: {error}");
            return;
        }
    };
    drop(file.advisory_notes());
    let agent = CLUSTER.agents[0].public();
    let agents = file.targets_without_agent().map(|target| (target.clone(), agent)).collect();
    let completion = GenesisDefaults { rules: Rules::NEWEST, agents, owner: Some("owner-0".to_owned()) };
    let Ok(genesis) = file.genesis(&completion) else { return };
    genesis.check().expect("an accepted policy file yields a valid genesis");
    let again = PolicyFile::parse("again.toml", &policy_text(&genesis))
        .expect("a genesis is written as a valid policy file");
    // A genesis of rules 1 is written without its version, as the first release expects.
    let completion = GenesisDefaults { rules: Rules::OLDEST, ..completion };
    assert_eq!(
        again.genesis(&completion).expect("the written policy file is complete"),
        genesis,
        "a genesis round-trips"
    );
    let bytes = borsh::to_vec(&genesis).expect("writing to memory does not fail");
    assert_eq!(borsh::from_slice::<Genesis>(&bytes).ok(), Some(genesis));
}

/// Parses the input as a replica's and an agent's configuration file, as the request file of an HTTP
/// actuator, and as a duration.
pub fn fuzz_configuration(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let as_agent = AgentFile::parse("fuzz.toml", text, std::path::Path::new("")).err();
    let as_requests = HttpFile::parse("fuzz.toml", text, std::path::Path::new("")).err();
    if let Some(duration) = parse_duration(text) {
        assert_eq!(parse_duration(&format_duration(duration)), Some(duration), "a duration round-trips");
    }
    for error in
        [ReplicaConfig::check_text("fuzz.toml", text).err(), as_agent, as_requests].into_iter().flatten()
    {
        assert!(error.to_string().starts_with("fuzz.toml"), "an error names its file: {error}");
    }
}

/// Parses the input as a table with a time column and any other columns.
pub fn fuzz_tables(bytes: &[u8]) {
    let Ok(table) = CsvTable::parse(bytes, &["value"], &["timestamp", "count"]) else { return };
    for row in table.rows() {
        let Ok(row) = row else { return };
        drop(row.parse_time());
        for column in table.value_columns() {
            if let Ok(Some(number)) = row.normalized_number(column) {
                assert!(number.parse::<f64>().is_ok(), "{number:?} was returned as a number but is not one");
            }
        }
    }
}
