//! `quorate agent enroll`: lets an operator of the target's owner bind an agent's key to the target, or
//! unbind it.
//!
//! Invariant: only public keys are sent over the network.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use crate::{
    ExitCode, Failure,
    common::{
        connection::accept_any,
        operator::{OperatorArguments, submit_and_report},
    },
    output::CliOutput,
};
use quorate_agent::config::TargetPattern;
use quorate_client::{ClusterConnection, served_genesis};
use quorate_config::key_file::{parse_raw_public_key, read_public_key};
use quorate_documents::{
    genesis::{Genesis, format_truncated_names},
    pattern::{display_name, is_stand_in, stand_in_for},
    plan::OnStale,
    policy::ActionKind,
    rules::Rules,
};
use quorate_knowledge::operator_request::OperatorAction;
use quorate_types::{Digest, KeyId, TargetId};

const EXAMPLES: &str = "\
Examples:
  quorate key new agent.key
  export QUORATE_ROOT=root.json
  export QUORATE_REPLICAS=https://10.0.0.1:8100,https://10.0.0.2:8100,https://10.0.0.3:8100
  quorate agent enroll --target pool --agent-key agent.key.pub --operator-key operator.key
      add --replaces KEYID to replace a key that is already bound
  quorate agent enroll --target 'airflow/*' --agent-key agent.key.pub --operator-key operator.key
      all targets and [[pattern]]s that match; safe to repeat, as those with the key are skipped
  quorate agent enroll --target pool --unbind KEYID --operator-key operator.key

Replicas accept a receipt only from a key that is bound to its target. A target can have up to eight keys. \
`quorate status -o jsonl` shows the IDs of the bound keys.

Exit codes: 0 committed, 1 no replica accepted the request or it was not committed in time, 4 the key or the \
request was refused.";

/// The number of maximum-length target names that fit into one request document.
const TARGETS_PER_REQUEST: usize = 480;

/// Bind an agent's key to targets, so that replicas accept its receipts
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct AgentEnrollArgs {
    /// A target name, in which `*` matches any text; may be repeated
    #[arg(long = "target", value_name = "NAME", required = true)]
    targets: Vec<TargetPattern>,
    #[command(flatten)]
    what: KeyChangeArgs,
    /// ID of the target's current agent key, which the new key replaces
    #[arg(long, value_name = "KEYID", requires = "agent_key")]
    replaces: Option<KeyId>,
    #[command(flatten)]
    operator: OperatorArguments,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct KeyChangeArgs {
    /// The agent's public key: 64 hexadecimal characters, or the file that `quorate key new` wrote
    #[arg(long, value_name = "HEX|FILE")]
    agent_key: Option<String>,
    /// Remove the agent key with this ID from the targets, instead of binding a new key
    #[arg(long, value_name = "KEYID")]
    unbind: Option<KeyId>,
}

/// Submits the requests that bind or unbind the key.
pub(super) async fn run(arguments: AgentEnrollArgs, output: CliOutput) -> Result<ExitCode, Failure> {
    let AgentEnrollArgs { targets, what, replaces, operator } = arguments;
    let keys = AgentKeyChange {
        bind: what.agent_key.as_deref().map(load_public_key).transpose()?,
        unbind: what.unbind.or(replaces),
    };
    let mut session = operator.open_session(output).await?;

    // A single name without `*` needs no lookup. Anything else is matched against the cluster's targets.
    let requests = if let [pattern] = &targets[..]
        && let Some(target) = pattern.literal_target()
    {
        Vec::from_iter(keys.into_request(target))
    } else {
        let (bound, rules) = fetch_bound_keys(&session.replicas, output).await?;
        keys.into_requests(&targets, bound, rules).map_err(Failure::refusal_error)?
    };

    if requests.is_empty() {
        output.human_line("nothing to do: these targets already have the requested keys")?;
    }
    // Binding a key without removing one may leave a target with two agents.
    let adds_key = keys.unbind.is_none() && !requests.is_empty();
    for request in requests {
        submit_and_report(&session, request, output).await?;
        session.advance_counter();
    }
    // The key is bound by now, so a failed query must not fail the command.
    if adds_key
        && let Ok(served) = session.replicas.await_policies(accept_any).await
        && let Ok(in_force) = served_genesis(&served)
        && let Some(warning) = second_agent_warning(&in_force, &targets)
    {
        output.warn(warning)?;
    }
    Ok(ExitCode::Done)
}

/// Fetches the agent keys of each target and pattern, and the cluster's rules version.
async fn fetch_bound_keys(
    replicas: &ClusterConnection,
    output: CliOutput,
) -> Result<(BTreeMap<TargetId, Vec<KeyId>>, Rules), Failure> {
    let mut bound =
        replicas.client.fetch_agent_keys(&replicas.root, output.progress().of_responses()).await?;
    let in_force = served_genesis(&replicas.await_policies(accept_any).await?)?;
    if !in_force.patterns().is_empty() {
        // Keys are bound to a pattern as a whole. So drop its members, which the signed policies do not
        // list, and add the placeholder target ID that represents the pattern.
        bound.retain(|target, _| in_force.target(target).is_some());
        let patterns = replicas.fetch_patterns().await?.into_iter();
        bound.extend(patterns.map(|pattern| (stand_in_for(&pattern.names.target), pattern.agents)));
    }
    Ok((bound, in_force.rules))
}

/// Returns a warning if two agents for these targets would repeat or undo each other's work. Both would send
/// each notice. With `on_stale = "rollback"`, an agent that cannot reach the replicas would roll back the
/// plan that the other applied.
fn second_agent_warning(genesis: &Genesis, targets: &[TargetPattern]) -> Option<String> {
    // Each action is paired with the target that it changes.
    let mut actions = Vec::new();
    for action in genesis.policies.iter().filter_map(|policy| policy.action.as_ref()) {
        actions.push((action.target.clone(), action));
    }
    // A pattern's members are represented by one placeholder target ID.
    for pattern in genesis.patterns() {
        for action in genesis.templates_for(pattern).filter_map(|template| template.action.as_ref()) {
            actions.push((pattern.stand_in_id(), action));
        }
    }

    let mut affected = BTreeSet::new();
    for (target, action) in actions {
        let needs_single_agent = action.change == ActionKind::Notify || action.on_stale == OnStale::Rollback;
        if needs_single_agent && targets.iter().any(|selected| selected.matches(&target)) {
            affected.insert(target);
        }
    }
    (!affected.is_empty()).then(|| {
        format!(
            "if you have several agents for {}, run only one at a time: each sends every notice, and with \
             `on_stale = \"rollback\"` an agent that is cut off undoes the other's plan",
            format_truncated_names(affected.iter().map(display_name))
        )
    })
}

/// The raw public key to bind and the ID of the key to unbind.
#[derive(Clone, Copy)]
struct AgentKeyChange {
    bind: Option<Digest>,
    unbind: Option<KeyId>,
}

impl AgentKeyChange {
    fn into_request(self, target: TargetId) -> Option<OperatorAction> {
        match self.bind {
            Some(ed25519) => Some(OperatorAction::BindAgent { target, ed25519, replaces: self.unbind }),
            None => self.unbind.map(|keyid| OperatorAction::UnbindAgent { target, keyid }),
        }
    }

    /// Builds the requests that bind or unbind the agent key, for the matching targets that need the change.
    /// `bound` has each target's current keys. Under rules version 1, each target needs a separate request.
    fn into_requests(
        self,
        patterns: &[TargetPattern],
        mut bound: BTreeMap<TargetId, Vec<KeyId>>,
        rules: Rules,
    ) -> anyhow::Result<Vec<OperatorAction>> {
        require_matches(patterns, &bound)?;
        bound.retain(|target, _| patterns.iter().any(|pattern| pattern.matches(target)));
        self.check_keys(&bound)?;

        // Only the targets that still need the change get a request.
        let mut per_target = BTreeMap::new();
        for (target, keys) in bound {
            if let Some(request) = self.remaining_for(&target, &keys)?.into_request(target.clone()) {
                per_target.insert(target, request);
            }
        }

        if !rules.changes_agents_in_bulk() {
            return Ok(per_target.into_values().collect());
        }
        // Newer rules take one request for many targets, which replaces the separate ones.
        let targets: Vec<TargetId> = per_target.into_keys().collect();
        let request = |chunk: &[TargetId]| OperatorAction::ChangeAgents {
            targets: chunk.iter().cloned().collect(),
            bind: self.bind,
            unbind: self.unbind,
        };
        Ok(targets.chunks(TARGETS_PER_REQUEST).map(request).collect())
    }

    /// Returns the ID of the key to bind.
    fn new_keyid(self) -> Option<KeyId> {
        self.bind.map(|key| Digest::of(key.as_bytes()))
    }

    /// Checks that the keys to bind and to unbind differ, and that the key to unbind, if any, is among the
    /// `bound` keys of at least one target.
    fn check_keys(self, bound: &BTreeMap<TargetId, Vec<KeyId>>) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.new_keyid() != self.unbind,
            "a key cannot replace itself: the old and the new key are the same"
        );
        // A mistyped identifier must not look as if a stolen key had been unbound.
        if let Some(keyid) = self.unbind
            && !bound.values().flatten().any(|key| *key == keyid)
        {
            anyhow::bail!("no key with keyid {keyid} is bound to any of these targets");
        }
        Ok(())
    }

    /// Returns the part of this change that a target with these `keys` still needs. Fails if it would leave
    /// the target without a key.
    fn remaining_for(self, target: &TargetId, keys: &[KeyId]) -> anyhow::Result<Self> {
        let has_new_key = self.new_keyid().is_some_and(|key| keys.contains(&key));
        let has_old_key = self.unbind.is_some_and(|key| keys.contains(&key));
        let removes_only_key = self.bind.is_none() && has_old_key && keys.len() == 1;
        anyhow::ensure!(
            !removes_only_key,
            "cannot unbind the only agent key of {}; bind another key first, or replace this one",
            display_name(target)
        );
        Ok(Self {
            bind: if has_new_key { None } else { self.bind },
            unbind: if has_old_key { self.unbind } else { None },
        })
    }
}

/// Fails if one of the `selections` on the command line matches none of the targets in `bound`.
fn require_matches(
    selections: &[TargetPattern],
    bound: &BTreeMap<TargetId, Vec<KeyId>>,
) -> anyhow::Result<()> {
    let matches_nothing = |selection: &&TargetPattern| !bound.keys().any(|target| selection.matches(target));
    let Some(selection) = selections.iter().find(matches_nothing) else { return Ok(()) };
    // It may match only some members of a signed pattern, whose keys cannot be changed separately.
    let pattern_placeholders = bound.keys().filter(|name| is_stand_in(name));
    let signed_patterns = Vec::from_iter(pattern_placeholders.map(display_name)).join(", ");
    anyhow::ensure!(
        signed_patterns.is_empty(),
        "{selection} matches no listed target, and none of the patterns {signed_patterns} as a whole"
    );
    anyhow::bail!("none of the cluster's {} targets matches {selection}", bound.len());
}

/// Reads a public key that is given as an OpenSSH line, as hexadecimal digits, or as a file name.
fn load_public_key(text: &str) -> Result<Digest, Failure> {
    // Bare base64 is not accepted as a key, because a file name can look the same.
    let is_openssh_line = text.contains(' ') && text.contains("ssh-") && !Path::new(text).exists();
    if is_openssh_line {
        return parse_raw_public_key(text).map_err(|why| Failure::usage_error(anyhow::anyhow!(why)));
    }
    if let Ok(hexadecimal_key) = text.parse() {
        return Ok(hexadecimal_key);
    }
    let path = PathBuf::from(text);
    if looks_like_secret_key_file(&path) {
        let error = anyhow::anyhow!("{text} is readable only by its owner, so it looks like a secret key");
        return Err(
            Failure::refusal_error(error).with_hint("give the public key, the file that ends in .pub")
        );
    }
    let key = read_public_key(&path).map_err(Failure::operation_error)?;
    Ok(Digest::from_bytes(key.to_bytes()))
}

/// Returns whether the file looks like a secret key. A secret seed can also parse as a valid public key, so
/// the file mode is used to distinguish them.
fn looks_like_secret_key_file(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt as _;
    std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 == 0)
        && path.extension().is_none_or(|extension| extension != "pub")
}

#[cfg(test)]
mod tests {
    use super::{AgentKeyChange, Digest, Rules, TargetId, second_agent_warning};
    use quorate_config::PolicyFile;
    use quorate_types::MAX_DOCUMENT_BYTES;

    #[test]
    fn a_second_key_causes_a_warning_only_where_two_agents_interfere() {
        let switch = "switch.initially = 'running'";
        for (kind, action, enrolled, warns) in [
            ("notice = true", "notify = true", "a", true),
            ("notice = true", "notify = true", "b", false),
            (switch, "pause = true, on_stale = 'rollback'", "*", true),
            (switch, "pause = true", "*", false),
        ] {
            let text = format!(
                "[[target]]\nid = 'a'\n{kind}\ncooldown = '1m'\nplans_per_hour = 4\n\
                 [[policy]]\nname = 'p'\nseries = {{ source = 's', name = 'n' }}\nstatistic = 'max'\n\
                 when = {{ above = 2, until = 0, for = '0s' }}\nthen = {{ target = 'a', risk = 'low', {action} }}"
            );
            let file = PolicyFile::parse("policy.toml", &text).expect("it is valid");
            let warning =
                second_agent_warning(file.placeholder_genesis(), &[enrolled.parse().expect(enrolled)]);
            assert_eq!(warning.is_some(), warns, "{action}");
        }
    }

    #[test]
    fn targets_are_batched_and_already_enrolled_targets_are_skipped() {
        let raw = Digest::of(b"new");
        let old = Digest::of(b"old");
        let requests = |bind, unbind, pattern: &str, rules| {
            let bound = (0..1000).map(|number| {
                let key = if number < 10 { Digest::of(raw.as_bytes()) } else { old };
                (TargetId::new(format!("dag/{number:0124}")).expect("the longest name"), vec![key])
            });
            AgentKeyChange { bind, unbind }.into_requests(
                &[pattern.parse().expect(pattern)],
                bound.collect(),
                rules,
            )
        };
        assert_eq!(requests(Some(raw), Some(old), "*", Rules::One).expect("all match").len(), 990);
        let few = requests(Some(raw), Some(old), "dag/*", Rules::Two).expect("all match");
        assert_eq!(few.len(), 3);
        assert!(serde_json::to_vec(&few[0]).expect("it is JSON").len() + 1024 < MAX_DOCUMENT_BYTES);
        for (bind, unbind, pattern, reported) in [
            (Some(raw), None, "pool/*", "1000 targets matches pool/*"),
            (Some(raw), Some(Digest::ZERO), "*", "is bound to any"),
            (None, Some(old), "*", "the only agent key of dag/"),
        ] {
            let error = requests(bind, unbind, pattern, Rules::Two).expect_err(reported);
            assert!(error.to_string().contains(reported), "{error}");
        }
    }
}
