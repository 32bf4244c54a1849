//! Runs the stress scenarios over a few seeds. `just stress` runs many more.

use quorate_sim::{
    SimulationReport, run,
    stress::{StressKind, scenario},
};
use quorate_types::Protocol;

#[test]
fn every_protocol_passes_every_stress_scenario() {
    let mut report = SimulationReport::default();
    for protocol in Protocol::ALL {
        for seed in 0..StressKind::ALL.len() as u64 {
            let outcome = run(scenario(seed, Some(protocol)));
            let name = protocol.name();
            assert_eq!(
                outcome.violation, None,
                "replay: quorate-sim stress --protocol {name} --seed {seed} --trace"
            );
            report.add(&outcome);
        }
    }
    for fault in ["narrow links", "journal refused by the database", "partition", "clogged link"] {
        assert!(report.faults.contains_key(fault), "{}", report.format_details());
    }
}
