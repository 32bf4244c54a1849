//! Tests `[[pattern]]` tables, and what a file takes from a running cluster.

use std::collections::BTreeMap;

use super::{genesis_defaults_for, test_public_key};
use crate::{
    GenesisDefaults, PolicyFile,
    coverage::{allows_shared_metric_names, cut_off_sources, uncarried_sources_warning},
    policy_text,
};
use quorate_documents::{genesis::Genesis, pattern::stand_in_for, plan::DesiredState};
use quorate_types::{Digest, PublicKey, SecretKey, TargetId};

const EXAMPLE: &str = include_str!("../../../../tests/data/policies/pattern.toml");
const POOLS: &str = r#"
[[pattern]]
target = "staging/pool/team_*"
engine = "airflow"
pool = { min = "(initial + 1) / 2", max = "max(4, 4 * initial)", max_step = 2, ceiling = 64 }
cooldown = "1m"
plans_per_hour = 4
mode = "shadow"
max_members = 10
max_changing = 1
"#;

fn parse(text: &str) -> PolicyFile {
    PolicyFile::parse("policy.toml", text).expect("it is valid")
}

fn complete(text: &str) -> Genesis {
    let file = parse(text);
    file.genesis(&genesis_defaults_for(&file)).expect("it is complete")
}

fn key(seed: u8) -> PublicKey {
    SecretKey::from_seed(&[seed; 32]).public()
}

fn hex(key: PublicKey) -> Digest {
    Digest::from_bytes(key.to_bytes())
}

fn rows(keys: &str, dags: &[&str]) -> String {
    let rows: String = dags.iter().map(|dag| format!("{{ dag_id = '{dag}' }},")).collect();
    format!(
        "[[target]]\nid = 'airflow/dag/{{dag_id}}'\nswitch.initially = 'running'\ncooldown = '1m'\nplans_per_hour = 4\n{keys}\neach = [{rows}]\n"
    )
}

#[test]
fn patterns_round_trip_through_their_text_and_bytes_and_the_text_omits_members() {
    let signed = complete(&format!("{EXAMPLE}{POOLS}"));
    let member = signed.patterns()[1]
        .member(&["team_a b".to_owned()], DesiredState::Slots { slots: 3 })
        .expect("it fits");
    assert_eq!(
        (member.id.as_str(), member.labels["pool_name"].as_str()),
        ("staging/pool/team_a_b-5f79e09a", "team_a_b")
    );
    let running = signed.with_targets(vec![member]).expect("it fits");
    assert_eq!(running.check(), Ok(()));
    assert_eq!(parse(&policy_text(&running)).genesis(&GenesisDefaults::default()), Ok(signed));
    assert_eq!(
        borsh::from_slice::<Genesis>(&borsh::to_vec(&running).expect("in memory")).ok(),
        Some(running)
    );
}

#[test]
fn a_pattern_that_cannot_work_is_refused_with_the_cause() {
    let nested = "[[pattern]]\ntarget = 'airflow/dag/b_*'\ncooldown = '1m'\nplans_per_hour = 1\nmax_members = 1\nmax_changing = 1\nowner = 'bolt'\n";
    let cases = [
        (EXAMPLE.replacen("airflow/dag/*", "airflow/*", 1), "must start with one of airflow/dag/,"),
        (EXAMPLE.replacen("airflow/dag/*", "airflow/dag/*_prod", 1), "a fixed start"),
        (EXAMPLE.replacen("airflow/dag/*", "airflow/dag/é*", 1), "may contain only"),
        (EXAMPLE.replace("max_changing = 10", "max_changing = 0"), "`max_changing` must be"),
        (EXAMPLE.replace("1000", "10001"), "would need 10001 series in a report"),
        (EXAMPLE.replace("{target.dag_id}", "{target.team}"), "has no label `team`"),
        (EXAMPLE.replace("pause = true", "add_slots = 1"), "needs a pool or number target"),
        (format!("{EXAMPLE}[cycle]\nrules = 3"), "needs rules 4"),
        (format!("{EXAMPLE}{nested}"), "overlaps the pattern airflow/dag/* of another owner"),
        (format!("{POOLS}{POOLS}"), "appears twice"),
        (POOLS.replace("pool = {", "# {"), "needs `pool`"),
    ];
    for (text, expected) in cases {
        let error = PolicyFile::parse("policy.toml", &text).expect_err(expected).to_string();
        assert!(error.contains(expected) && error.contains("pattern"), "{error}");
    }
    parse(&(EXAMPLE.replace("sandbox_", "b_") + nested));
}

#[test]
fn a_wildcard_with_a_character_that_no_id_has_is_refused() {
    let calendar = "[[calendar]]\nname = 'close'\ntime_zone = 'UTC'\n\
                    once = [{ from = '2027-01-08', to = '2027-01-09' }]\nfreezes = ['ENTRY']";
    let template = "[[policy]]\nname = 'errors'\nfor_each = { target = 'staging/pool/*', except = ['ENTRY'] }\n\
                    series = { name = 'errors' }\nstatistic = 'last'\nwhen = { above = 1, until = 0 }";
    for table in ["except = ['ENTRY']", template, calendar] {
        let file = |name| format!("{POOLS}{}", table.replace("ENTRY", &format!("staging/pool/team_{name}")));
        for name in ["测试*", "db *", "* db"] {
            let error = PolicyFile::parse("policy.toml", &file(name)).expect_err(name).to_string();
            assert!(error.contains(name) && error.contains("by its full name"), "{error}");
        }
        for name in ["测试", "db prod", "db_*"] {
            parse(&file(name));
        }
    }
}

#[test]
fn pools_may_share_a_name_in_metrics_only_if_their_policies_read_the_watchers_exact_name() {
    let remedies = include_str!("../../../../examples/remedies/airflow.toml");
    let pushed = include_str!("../../../../examples/starters/airflow.toml");
    for (text, expected) in [
        (remedies.to_owned(), true),
        (remedies.replace("{target.pool}", "{target.pool_name}"), false),
        (remedies.replace("quorate_pool_moving_backlog", "airflow.pool.scheduled_slots"), false),
        (pushed.to_owned(), false),
    ] {
        let file = parse(&text);
        let genesis = file.placeholder_genesis();
        let pools = genesis.pattern("airflow/pool/*").expect("each starter has it");
        assert_eq!(allows_shared_metric_names(genesis, pools), expected, "{text}");
    }
}

#[test]
fn a_new_row_or_pattern_gets_the_key_that_its_siblings_have_now() {
    let old = format!("agent = '{}'", hex(test_public_key()));
    let known = complete(&rows(&old, &["a"]));
    let bound = BTreeMap::from([(known.targets[0].id.clone(), vec![key(1)])]);
    for table_keys in ["", &old] {
        let file = parse(&(rows(table_keys, &["a", "b"]) + EXAMPLE));
        assert!(file.key_sources(&known).iter().eq(bound.keys()));
        let after = file
            .clone()
            .with_bound_keys(&known, &bound)
            .expect("the keys agree")
            .genesis_with_defaults_from(&known)
            .expect("it is complete");
        let keys = [after.targets[0].agent, after.targets[1].agent, after.patterns()[0].agent];
        assert_eq!(keys, [test_public_key(), key(1), key(1)]);
        assert_eq!(
            file.genesis_with_defaults_from(&after),
            Ok(after.clone()),
            "the same file changes nothing"
        );

        let bound = after.targets.iter().map(|target| (target.id.clone(), vec![key(2)])).collect();
        let later = parse(&rows(table_keys, &["a", "b", "c"]))
            .with_bound_keys(&after, &bound)
            .expect("the keys agree");
        assert_eq!(
            later.genesis_with_defaults_from(&after).map(|genesis| genesis.targets[2].agent),
            Ok(key(2))
        );
    }
}

#[test]
fn a_new_row_keeps_a_written_key_that_is_still_bound_and_needs_one_if_its_table_disagrees() {
    let known = complete(&rows("", &["a", "b"]));
    let keys = [key(1), test_public_key()];
    let bound = known.targets.iter().zip(keys).map(|(target, key)| (target.id.clone(), vec![key])).collect();
    assert!(parse(&rows("", &["a", "b", "c"])).with_bound_keys(&known, &bound).is_err());
    let written = rows(&format!("agent = '{}'\n", hex(test_public_key())), &["a", "b", "c"]);
    let file = parse(&written).with_bound_keys(&known, &bound).expect("the file has a key");
    assert_eq!(
        file.genesis_with_defaults_from(&known).map(|after| after.targets[2].agent),
        Ok(test_public_key())
    );
}

#[test]
fn a_row_that_overrides_a_member_gets_the_owner_and_the_current_key_of_its_pattern() {
    let known = complete(EXAMPLE);
    let bound: BTreeMap<TargetId, _> = [(stand_in_for("airflow/dag/*"), vec![key(1)])].into();
    let file = parse(&(rows("", &["a"]) + EXAMPLE)).with_bound_keys(&known, &bound).expect("the keys agree");
    let after = file.genesis_with_defaults_from(&known).expect("it is complete");
    assert_eq!((after.targets[0].owner.as_str(), after.targets[0].agent), ("owner-0", key(1)));
    assert_eq!(after.patterns(), known.patterns());
}

#[test]
fn relays_and_sources_stay_unless_the_file_mentions_them() {
    let source = |name: &str| format!("[[source]]\nname = '{name}'\nowner = 'owner-0'\n");
    let relay = format!("[[relay]]\nname = 'r'\nkey = '{}'\nsources = ['airflow']\n", hex(key(3)));
    let known = complete(&format!("{EXAMPLE}{}{}{relay}", source("airflow"), source("dbt")));
    let after = |text: String| parse(&text).genesis_with_defaults_from(&known).expect("it is complete");
    assert_eq!(after(EXAMPLE.to_owned()), known);
    let with_other_source = after(EXAMPLE.to_owned() + &source("other"));
    assert_eq!(
        Vec::from_iter(with_other_source.sources.iter().map(|source| source.id.as_str())),
        ["airflow", "other"]
    );
    assert!(cut_off_sources(&known, &with_other_source).is_empty());
    assert_eq!(cut_off_sources(&known, &after(format!("relay = []\n{EXAMPLE}"))).len(), 1);
    assert!(cut_off_sources(&known, &after("relay = []".to_owned())).is_empty(), "no policy reads it");
}

#[test]
fn members_may_share_only_a_notice() {
    let shared = |kind: &str, action: &str| {
        let target = format!("[[target]]\nid = 'shared'\n{kind}\ncooldown = '1m'\nplans_per_hour = 4\n");
        let text = target + &EXAMPLE.replace("pause = true", &format!("target = 'shared'\n{action}"));
        PolicyFile::parse("policy.toml", &text).map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(shared("notice = true", "notify = true"), Ok(()));
    let refused = shared("switch = { initially = 'running' }", "pause = true");
    assert!(refused.is_err_and(|why| why.contains("outside the pattern")));
}

#[test]
fn a_new_table_with_a_replaced_key_applies_twice_and_never_gets_a_guessed_key() {
    let old = format!("owner = 'owner-0'\nagent = '{}'", hex(test_public_key()));
    let known = complete(&rows(&old, &["a"]));
    let file = parse(&(rows(&old, &["a"]) + &rows(&old, &["b"])));
    let apply = |known: &Genesis, keys: &[_]| {
        let bound = file.key_sources(known).into_iter().map(|id| (id, keys.to_vec())).collect();
        file.clone().with_bound_keys(known, &bound).and_then(|file| file.genesis_with_defaults_from(known))
    };
    let after = apply(&known, &[key(1)]).expect("one key is bound");
    assert_eq!(after.targets[1].agent, key(1));
    assert_eq!(apply(&after, &[key(1)]).as_ref(), Ok(&after));
    assert!(apply(&known, &[key(1), key(2)]).is_err());
}

#[test]
fn a_source_that_policies_read_and_no_relay_carries_causes_a_warning() {
    let warning = |name: &str| {
        let source = format!("[[source]]\nname = '{name}'\nowner = 'owner-0'\n");
        let relay = format!("[[relay]]\nname = 'r'\nkey = '{}'\nsources = ['{name}']\n", hex(key(3)));
        uncarried_sources_warning(&complete(&format!("{EXAMPLE}{source}{relay}")))
    };
    assert!(warning("dbt").is_some_and(|text| text.contains("carries: airflow;")));
    assert_eq!(warning("airflow"), None);
    assert_eq!(uncarried_sources_warning(&complete(EXAMPLE)), None);
}
