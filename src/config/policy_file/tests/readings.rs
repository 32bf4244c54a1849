//! Tests the settings that rules 4 added for reading metrics.

use crate::{PolicyFile, policy_text};
use quorate_types::Millis;

fn file(cycle: &str, when: &str) -> String {
    format!(
        "[cycle]\n{cycle}\n[[policy]]\nname = 'p'\nseries.name = 's'\nstatistic = 'increase'\nwhen = {{ {when} }}\n"
    )
}

#[test]
fn a_duration_of_silence_and_ha_labels_are_written_as_they_were_read() {
    for (when, seconds) in
        [("absent = '5m'", Some(300)), ("inactive = '1d2h'", Some(93_600)), ("absent = '2'", None)]
    {
        let parsed = PolicyFile::parse("p.toml", &file("ha_labels = ['replica']", when)).expect(when);
        let genesis = parsed.placeholder_genesis();
        assert_eq!(genesis.policies[0].silence_duration(), seconds.map(Millis::from_secs));
        assert_eq!(Vec::from_iter(&genesis.governance.ha_labels), ["replica"]);
        let again = PolicyFile::parse("p.toml", &policy_text(genesis)).expect("its text is a policy file");
        assert_eq!(again.placeholder_genesis(), genesis);
    }
}

#[test]
fn a_wrong_duration_or_label_is_refused_with_its_cause() {
    for (cycle, when, words) in [
        ("rules = 3", "absent = '5m'", "needs rules 4"),
        ("", "absent = '0s'", "more than 0"),
        ("", "inactive = '32d'", "at most 31 days"),
        ("", "absent = 'soon'", "or a duration"),
        ("", "absent = 1, over = '5m'", "takes no `over`"),
        ("rules = 3\nha_labels = ['replica']", "absent = 2", "needs rules 4"),
        ("ha_labels = ['instance']", "absent = 2", "identify a series"),
        ("ha_labels = ['']", "absent = 2", "1 to 64 characters"),
    ] {
        let error = PolicyFile::parse("p.toml", &file(cycle, when)).expect_err(words);
        assert!(error.message().contains(words), "{words}: {error}");
    }
}

#[test]
fn selecting_by_a_dropped_label_causes_a_warning() {
    for (cycle, count) in [("ha_labels = ['replica']", 1), ("", 0)] {
        let text = file(cycle, "absent = 2") + "series.attributes.replica = 'a'\n";
        assert_eq!(PolicyFile::parse("p.toml", &text).expect("it is valid").conflict_warnings().len(), count);
    }
}
