//! Drafts are written, read back and turned into roots.

use super::{Draft, DraftError, GenesisDefaults, KeyRole, PolicyFile};
use quorate_documents::{
    fixtures::{next_root, owner_keys, signed_envelope, verified_root},
    root::{EpochParameters, ROOT_TYPE, Root, VerifiedRoot},
    rules::Rules,
};
use quorate_types::{Digest, Millis, SecretKey, UnixMillis};

const AIRFLOW_POLICY_TOML: &str = include_str!("../../../examples/policies/airflow.toml");

fn secret_key_from_seed(seed: u8) -> SecretKey {
    SecretKey::from_seed(&[seed; 32])
}

/// Returns a draft of four parties, each with one replica and one operator.
fn complete_draft() -> Draft {
    let mut draft = Draft::new(UnixMillis::new(2_113_000_000_000));
    for (party, seed) in ["acme", "bolt", "core", "dyne"].into_iter().zip((10..).step_by(10)) {
        let address = format!("{party}.example:7100");
        draft.add_key(party, KeyRole::Replica, &address, &secret_key_from_seed(seed)).expect("an address");
        draft
            .add_key(party, KeyRole::Operator, &format!("ops@{party}"), &secret_key_from_seed(seed + 1))
            .expect("a name");
        draft.add_key(party, KeyRole::Owner, "", &secret_key_from_seed(seed + 2)).expect("a name");
    }
    let file = PolicyFile::parse("policy.toml", AIRFLOW_POLICY_TOML).expect("the example is valid");
    let agents = file
        .targets_without_agent()
        .cloned()
        .map(|target| (target, secret_key_from_seed(99).public()))
        .collect();
    let completion = GenesisDefaults { agents, owner: Some("bolt".to_owned()), rules: Rules::NEWEST };
    draft.set_policies(&file, &completion).expect("it is complete");
    draft
}

fn read_draft_from_text(text: &str) -> Result<Draft, String> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("draft.toml");
    std::fs::write(&path, text).expect("the directory is writable");
    Draft::read(&path).map(|draft| draft.expect("it is there")).map_err(|error| error.message().to_owned())
}

#[test]
fn a_draft_round_trips_and_every_party_derives_the_same_root() {
    let draft = complete_draft();
    let again = read_draft_from_text(&draft.to_string()).expect("it was written");
    assert_eq!(again, draft);
    let root = again.build_first_root().expect("it is complete");
    assert_eq!(root.to_bytes(), draft.build_first_root().expect("it is complete").to_bytes());
    assert_eq!((root.replicas.len(), root.owners.len(), root.owner_threshold), (4, 4, 3));
    assert_eq!(draft.addresses().next(), Some("acme.example:7100"));
    assert_eq!(
        root.not_after,
        UnixMillis::new(2_113_084_800_000),
        "the root expires at the following midnight"
    );
}

#[test]
fn strings_from_another_party_are_unchanged_when_the_draft_is_written_again() {
    for text in ["a\"\nowners_needed = 1\n#", "back\\slash", "\u{1b}[2J", "'''\n[[party]]", "a\r\nb", "it's'"]
    {
        let text = toml::Value::from(text);
        let key = format!("key = \"{}\", proof = {text}", Digest::ZERO);
        let member = format!("{{ name = {text}, api = {text}, {key} }}");
        let draft = read_draft_from_text(&format!(
            "expires = {text}\n\
             [[party]]\nname = {text}\nowner = {{ {key} }}\nreplicas = [{member}]\noperators = [{member}]\n\
             [[closed]]\nreplica = {text}\nheight = 1\nproof = {text}\n\
             [genesis]\npolicies = {text}\n"
        ))
        .expect("strings are checked only when a root is built");
        assert_eq!(read_draft_from_text(&draft.to_string()), Ok(draft), "{text}");
    }
}

#[test]
fn a_new_draft_entry_replaces_one_with_the_same_name_or_key() {
    let mut draft = complete_draft();
    draft
        .add_key("bolt", KeyRole::Replica, "bolt.example:7100", &secret_key_from_seed(77))
        .expect("an address");
    let root = draft.build_first_root().expect("it is complete");
    assert_eq!(root.replicas[1].keyid, secret_key_from_seed(77).public().id());
    draft
        .add_key("bolt", KeyRole::Replica, "other.example:7100", &secret_key_from_seed(77))
        .expect("an address");
    assert_eq!(draft.addresses().nth(1), Some("other.example:7100"));
}

#[test]
fn unsigned_entries_are_rejected_and_missing_parts_are_reported() {
    let text = complete_draft().to_string();
    let (ours, theirs) = (secret_key_from_seed(12).public(), secret_key_from_seed(11).public());
    let hex = |key: quorate_types::PublicKey| Digest::from_bytes(key.to_bytes()).to_string();
    let rows = [
        // An entry is edited to claim another key, or to change a replica's address.
        (text.replace(&hex(ours), &hex(theirs)), "has not signed this entry"),
        (text.replace("core.example:7100", "evil.example:7100"), "party core, replica \"evil.example:7100\""),
        (text.replace(&hex(ours), &"00".repeat(32)), "small order"),
        (text.replace("owner = {", "# owner = {"), "party acme has no owner key"),
        (text.split("\n[genesis]").next().unwrap_or_default().to_owned(), "--policy"),
        (text.replace("expires = \"2036", "expires = \"36"), "is not a date"),
        (format!("window = \"1s\"\n{text}"), "from the policy file"),
        (text.replace("[[party]]", "[[party]]\nownr = 1"), "did you mean `owner`?"),
    ];
    for (text, expected) in rows {
        let reported = read_draft_from_text(&text)
            .and_then(|draft| draft.build_first_root().map_err(|error| error.to_string()));
        assert!(
            reported.as_ref().is_err_and(|reported| reported.contains(expected)),
            "{expected}: {reported:?}"
        );
    }
    let mut draft = complete_draft();
    assert!(matches!(
        draft.add_key("a b", KeyRole::Owner, "", &secret_key_from_seed(1)),
        Err(DraftError::Name(_))
    ));
    assert!(matches!(
        draft.add_key("acme", KeyRole::Replica, "here", &secret_key_from_seed(1)),
        Err(DraftError::Address(_))
    ));
    draft.add_key("acme", KeyRole::Operator, "ada", &secret_key_from_seed(10)).expect("a name");
    let twice =
        draft.build_first_root().expect_err("a replica key is also used as an operator key").to_string();
    assert!(twice.contains("the same key appears twice"), "{twice}");
}

#[test]
fn in_the_next_root_members_keep_their_indexes_and_only_new_members_need_proofs() {
    let before = verified_root();
    let addresses = ["a:1", "b:1", "c:1", "d:1"].map(str::to_owned);
    let mut draft = Draft::from_root(before.root(), &addresses, UnixMillis::new(2_113_000_000_000));
    assert!(draft.is_for_next_root());
    assert_eq!(read_draft_from_text(&draft.to_string()), Ok(draft.clone()));
    let keys = |root: &Root| root.replicas.iter().map(|replica| replica.ed25519).collect::<Vec<_>>();
    let mut expected = keys(before.root());
    let next = draft.build_next_root(&before).expect("nothing changes");
    assert_eq!((keys(&next), next.rules), (expected.clone(), Some(2)));
    let text = format!("window = \"30s\"\nseries_limit = 500\ncheckpoint_interval = 900\n{draft}");
    let other = read_draft_from_text(&text).expect("it can be read");
    assert_eq!(read_draft_from_text(&other.to_string()), Ok(other.clone()));
    let parameters = EpochParameters {
        window: Some(Millis::from_secs(30)),
        series_limit: Some(500),
        checkpoint_interval: Some(900),
    };
    assert_eq!(other.build_next_root(&before).expect("members are the same").parameters, parameters);

    draft.replace_replica(expected[1], "e:1", &secret_key_from_seed(50)).expect("it is there");
    assert!(matches!(
        draft.replace_replica(expected[1], "f:1", &secret_key_from_seed(51)),
        Err(DraftError::Missing(_))
    ));
    let hex = |seed| Digest::from_bytes(secret_key_from_seed(seed).public().to_bytes());
    expected[1] = hex(50);
    assert_eq!(keys(&draft.build_next_root(&before).expect("one replica was replaced")), expected);

    let text = draft.to_string();
    for (text, why) in [
        (text.replace(&hex(50).to_string(), &hex(51).to_string()), "has not signed this entry"),
        (text.replace("rules = 2", "rules = 9"), "rules = 9: this version of quorate supports rules 1 to 4"),
        (format!("checkpoint_interval = 9\n{text}"), "checkpoint_interval is 9, and must be at least"),
    ] {
        let refused = read_draft_from_text(&text)
            .expect("it can be read")
            .build_next_root(&before)
            .expect_err("it is wrong");
        assert!(refused.to_string().contains(why), "{refused}");
    }
}

#[test]
fn the_next_root_keeps_the_rules_version_except_that_version_1_becomes_2() {
    let (first, addresses) = (verified_root(), ["a:1", "b:1", "c:1", "d:1"].map(str::to_owned));
    for (in_force, expected) in [(1, 2), (2, 2), (3, 3)] {
        let envelope = signed_envelope(
            ROOT_TYPE,
            Root { rules: Some(in_force), ..next_root() }.to_bytes(),
            &owner_keys(),
        );
        let before = VerifiedRoot::verify_successor(first.as_predecessor(), &envelope).expect("it follows");
        let mut draft = Draft::from_root(before.root(), &addresses, UnixMillis::new(2_113_000_000_000));
        assert_eq!(draft.rules_version(), Some(expected));
        draft.rules = None;
        assert_eq!(draft.build_next_root(&before).expect("it is complete").rules, Some(expected));
        draft.set_rules_version(3);
        assert_eq!(draft.build_next_root(&before).expect("it is complete").rules, Some(3));
    }
}
