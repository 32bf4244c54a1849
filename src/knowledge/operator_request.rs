//! Operator requests: signed commands that stop or resume targets, bind agent keys to targets, approve plans
//! or change policies.
//!
//! The fold decides whether the operator is authorized (rules O and G of [`fold`](crate::fold)). Invariant: a
//! [`VerifiedOperatorRequest`] has exactly one signature, from the operator that it names.

pub mod policy_list;
mod signer;
pub mod source_owners;
pub mod target_list;
pub mod times_change;

use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fmt,
};

use crate::{
    conduct::Motion,
    operator_request::{
        policy_list::PolicyList, signer::NonOperatorSigner, source_owners::SourceChange,
        target_list::TargetChange, times_change::TimingChange,
    },
    proposal::{ProposalAction, check_reason},
};
use quorate_documents::{
    genesis::{MAX_OPERATORS, format_truncated_names},
    governance::Governance,
    head::Mode,
    root::{Operator, Operators},
    rules::Rules,
};
use quorate_types::{
    Digest, Envelope, EnvelopeError, Epoch, KeyId, Millis, PublicKey, SecretKey, Signature, TargetId,
    UnixMillis, encode_pae, format_duration, from_strict_json,
};

/// The DSSE payload type of an operator request.
pub const OPERATOR_REQUEST_TYPE: &str = "application/vnd.quorate.operator-request.v1+json";

/// The payload type of a request whose signature covers the body's digest, in hexadecimal, instead of the body
/// (FOLD-O25). It is for signers that limit the size of a message.
pub const REQUEST_BY_DIGEST_TYPE: &str = "application/vnd.quorate.operator-request-by-digest.v1+json";

/// The maximum envelope size, in bytes, of a request that changes targets (since rules 2). This allows about
/// 9,000 targets with 30-character names and still fits into one command.
pub const MAX_TARGET_CHANGE_BYTES: usize = 2_900_000;

/// How long a signed request usually stays valid. It is long enough for clock skew and a slow cluster, and short
/// enough that an attacker gains nothing by delaying the request. The end of a stop depends on it (FOLD-O26).
pub const REQUEST_LIFETIME: Millis = Millis::from_secs(300);

/// The refusal of a request whose body another key has already signed. Clients recognize it, and sign again.
pub const IDENTICAL_REQUEST: &str = "another key has signed an identical request; sign it again";

/// The longest duration of a stop that has an end.
pub const MAX_STOP_DURATION: Millis = Millis::from_secs(366 * 86_400);

/// The signed body of an operator request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OperatorRequest {
    /// The format version, always 1.
    pub v: u32,
    pub cluster: Digest,
    /// The epoch whose root lists the operator.
    pub epoch: Epoch,
    /// A counter that must be greater than that of every earlier request signed with the same key.
    pub counter: u64,
    /// The agreed time after which the request is refused. This prevents a withheld request from being
    /// submitted much later.
    pub expires_at: UnixMillis,
    /// The requested action.
    pub request: OperatorAction,
}

/// An action that an operator requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "OperatorRequest"))]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
pub enum OperatorAction {
    /// Stop agents from applying new plans to these targets.
    Stop {
        /// The targets to stop.
        targets: TargetSelection,
        /// Whether the newest plan is put on hold or withdrawn.
        mode: StopMode,
    },
    /// Resume these targets by removing the stops that this operator issued. An operator of a target's owner
    /// also removes the stops of all other operators. Only stops that the signer has seen are removed: `seen`
    /// must list each stop's operator with a counter at least as high as the stop's.
    Resume {
        /// The targets to resume.
        targets: TargetSelection,
        /// For each operator whose stops are to be removed, the counter of that operator's latest stop that
        /// the signer has seen.
        seen: BTreeMap<KeyId, u64>,
    },
    /// Authorize an agent key to sign receipts for the target.
    BindAgent {
        /// The target to bind the key to.
        target: TargetId,
        /// The agent's raw public key, as 64 lower-case hexadecimal characters.
        ed25519: Digest,
        /// The bound key that the new key replaces, if any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replaces: Option<KeyId>,
    },
    /// Stop accepting receipts for the target from an agent key.
    UnbindAgent {
        /// The target to unbind the key from.
        target: TargetId,
        /// The ID of the key to unbind.
        keyid: KeyId,
    },
    /// Bind one agent key and unbind another on several targets, atomically. Requires rules 2.
    ChangeAgents {
        /// The targets to change, sorted by name. Must not be empty.
        targets: BTreeSet<TargetId>,
        /// The raw public key to bind to each target that does not have it yet.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bind: Option<Digest>,
        /// The ID of the key to unbind from each target that has it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unbind: Option<KeyId>,
    },
    /// Replace the current policies, once operators of enough owners have signed the same change.
    ChangePolicies {
        /// The digest of the current policies, as seen by the signer.
        in_force: Digest,
        /// The requested policies.
        policies: PolicyList,
        /// An accompanying change to the targets. Requires rules 2.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        targets: Option<TargetChange>,
        /// An accompanying change to the owners of sources. Requires rules 2.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sources: Option<Box<SourceChange>>,
        /// An accompanying change to the timing parameters. Requires rules 2.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        times: Option<Box<TimingChange>>,
    },
    /// Withdraw this operator's signature from a pending policy change.
    WithdrawPolicies {},
    /// Add this operator's approval to the target's newest plan.
    Approve {
        /// The plan's target.
        target: TargetId,
        /// The SHA-256 digest of the plan's body.
        plan: Digest,
    },
    /// Reject the target's newest plan, which is awaiting approval.
    Reject {
        /// The plan's target.
        target: TargetId,
        /// The SHA-256 digest of the plan's body.
        plan: Digest,
    },
    /// Vote for an action on replicas. It takes effect once operators of enough owners have signed the same
    /// action. Requires rules 2.
    Conduct {
        /// The action to vote for.
        motion: Motion,
    },
    /// Permanently suspend an operator's key. That key or its owner's key must sign. The request's `epoch`,
    /// `counter` and `expires_at` are ignored. Requires rules 3.
    Suspend {
        /// The ID of the key to suspend.
        keyid: KeyId,
    },
    /// Like `Stop`, with a reason or an end. Requires rules 3.
    StopWithDetails {
        /// The targets to stop.
        targets: TargetSelection,
        /// Whether the newest plan is put on hold or withdrawn.
        mode: StopMode,
        /// The operator's reason for the stop.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// The number of milliseconds after which the stop ends by itself.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lasts: Option<Millis>,
    },
    /// Propose a change, decide on a proposal, or disable or enable a proposer. Requires rules 3.
    Proposal {
        /// The requested action.
        action: ProposalAction,
    },
    /// Discard what has been learned about the workers of these pools (since rules version 3).
    Relearn {
        /// The pools.
        targets: BTreeSet<TargetId>,
    },
}

impl OperatorAction {
    /// Returns the name of the variant, as used in JSON, in Postgres and as a metric label. Every stop is
    /// called `stop`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Stop { .. } | Self::StopWithDetails { .. } => "stop",
            Self::Proposal { .. } => "proposal",
            Self::Resume { .. } => "resume",
            Self::Relearn { .. } => "relearn",
            Self::BindAgent { .. } => "bind_agent",
            Self::UnbindAgent { .. } => "unbind_agent",
            Self::ChangeAgents { .. } => "change_agents",
            Self::ChangePolicies { .. } => "change_policies",
            Self::WithdrawPolicies {} => "withdraw_policies",
            Self::Approve { .. } => "approve",
            Self::Reject { .. } => "reject",
            Self::Conduct { .. } => "conduct",
            Self::Suspend { .. } => "suspend",
        }
    }

    /// Returns the reason that was given for a stop or a proposal.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        if let Self::StopWithDetails { reason, .. } = self {
            reason.as_deref()
        } else if let Self::Proposal { action: ProposalAction::Submit(change) } = self {
            Some(&change.reason)
        } else {
            None
        }
    }

    /// Returns whether the request allows a change and expires within minutes, so that replicas must confirm
    /// that it was committed in time (FOLD-O30). Signatures on policy changes and motions are valid for a
    /// day, and need no confirmation.
    pub(crate) const fn is_grant(&self) -> bool {
        match self {
            Self::Resume { .. } | Self::Approve { .. } | Self::BindAgent { .. } | Self::Relearn { .. } => {
                true
            }
            Self::ChangeAgents { bind, .. } => bind.is_some(),
            Self::Proposal { action } => {
                !matches!(action, ProposalAction::Reject { .. } | ProposalAction::Disable { .. })
            }
            Self::Stop { .. }
            | Self::StopWithDetails { .. }
            | Self::Suspend { .. }
            | Self::Reject { .. }
            | Self::UnbindAgent { .. }
            | Self::ChangePolicies { .. }
            | Self::WithdrawPolicies {}
            | Self::Conduct { .. } => false,
        }
    }

    /// Returns the targets to stop, if this is a stop.
    #[must_use]
    pub const fn stopped_targets(&self) -> Option<&TargetSelection> {
        if let Self::Stop { targets, .. } | Self::StopWithDetails { targets, .. } = self {
            Some(targets)
        } else {
            None
        }
    }
}

/// The targets that a stop or resume request applies to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged)]
#[cfg_attr(feature = "schema", schemars(rename = "Selection"))]
pub enum TargetSelection {
    /// Every target that the request can apply to, written as `"all"`.
    All(AllTargets),
    /// A non-empty list of targets, sorted by name.
    These(BTreeSet<TargetId>),
}

/// The keyword `"all"`, which selects every target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "schema", schemars(rename = "All"))]
pub enum AllTargets {
    /// Every target.
    All,
}

/// The effect that stopping a target has on its newest plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum StopMode {
    /// Agents apply no new plans and keep the changes already applied.
    Hold,
    /// Agents apply no new plans, and the target's newest plan is also withdrawn.
    Revoked,
}

impl StopMode {
    /// Returns the corresponding mode for the target's entry in a head.
    #[must_use]
    pub const fn mode(self) -> Mode {
        match self {
            Self::Hold => Mode::Hold,
            Self::Revoked => Mode::Revoked,
        }
    }
}

impl OperatorRequest {
    /// Returns the bytes that the operator signs.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("integers and strings are valid JSON")
    }

    #[must_use]
    pub fn sign(&self, key: &SecretKey) -> Envelope {
        let Ok(envelope) =
            self.sign_with(key.public().id(), false, |message| Ok::<_, Infallible>(key.sign(message)));
        envelope
    }

    /// Signs the request with `sign`, which uses the key `signer`. If `by_digest`, the message is short whatever
    /// the size of the request, and only rules 3 accept it.
    pub fn sign_with<E>(
        &self,
        signer: KeyId,
        by_digest: bool,
        sign: impl FnOnce(&[u8]) -> Result<Signature, E>,
    ) -> Result<Envelope, E> {
        let body = self.to_bytes();
        let (kind, message) = if by_digest {
            (REQUEST_BY_DIGEST_TYPE, encode_pae(REQUEST_BY_DIGEST_TYPE, &digest_text(&body)))
        } else {
            (OPERATOR_REQUEST_TYPE, encode_pae(OPERATOR_REQUEST_TYPE, &body))
        };
        Ok(Envelope::new(kind, body, vec![(signer, sign(&message)?)]))
    }

    /// Returns the request that suspends an operator's key. It is the same at any time and in any epoch. Its
    /// epoch, counter and expiry are placeholders that replicas ignore, so that it can be signed in advance
    /// (FOLD-O22).
    #[must_use]
    pub const fn suspension(cluster: Digest, keyid: KeyId) -> Self {
        Self {
            v: 1,
            cluster,
            epoch: Epoch::new(1),
            counter: 0,
            expires_at: UnixMillis::ZERO,
            request: OperatorAction::Suspend { keyid },
        }
    }
}

/// An operator request with a verified signature. It can only be constructed by verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedOperatorRequest {
    request: OperatorRequest,
    digest: Digest,
    operator: Operator,
    is_from_proposer: bool,
    envelope: Envelope,
}

/// The reason that an operator request failed verification, before its action was considered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperatorRequestError {
    /// The envelope has an invalid size, format, payload type or signature.
    #[error(transparent)]
    Envelope(#[from] EnvelopeError),
    #[error("the request is signed by {0} operators; it must be signed by exactly one")]
    Signatures(usize),
    #[error("the body is malformed: {0}")]
    Body(String),
    /// A proposer signed something other than a proposal.
    #[error("the key belongs to a proposer, which can only submit proposals")]
    NotAProposal,
    #[error("the request belongs to cluster {got}, not to {expected}")]
    WrongCluster { got: Digest, expected: Digest },
    #[error("the request belongs to epoch {got}, not to {expected}: sign it again with the newest root")]
    WrongEpoch { got: Epoch, expected: Epoch },
}

impl VerifiedOperatorRequest {
    /// Parses and verifies a JSON envelope. It checks the size, format, payload type and the single operator
    /// signature, then the body with its cluster and epoch.
    pub fn verify(
        envelope_bytes: &[u8],
        operators: &Operators,
        cluster: Digest,
        epoch: Epoch,
    ) -> Result<Self, OperatorRequestError> {
        Self::verify_envelope(
            Rules::NEWEST,
            Envelope::from_json(envelope_bytes)?,
            operators,
            &Governance::default(),
            cluster,
            epoch,
        )
    }

    /// Verifies a request like [`Self::verify`], using the size limits of these rules. Since rules 2, a
    /// request that changes targets may be larger than other documents.
    pub fn verify_with_rules(
        rules: Rules,
        bytes: &[u8],
        operators: &Operators,
        cluster: Digest,
        epoch: Epoch,
    ) -> Result<Self, OperatorRequestError> {
        Self::verify_with_proposers(rules, bytes, (operators, &Governance::default()), cluster, epoch)
    }

    /// Parses a JSON envelope, and verifies its size, its signature, and its body's cluster and epoch. The
    /// signer must be an operator, an owner who suspends a key, or a proposer who submits a proposal.
    pub fn verify_with_proposers(
        rules: Rules,
        bytes: &[u8],
        signers: (&Operators, &Governance),
        cluster: Digest,
        epoch: Epoch,
    ) -> Result<Self, OperatorRequestError> {
        let (operators, governance) = signers;
        let verify = |envelope| Self::verify_envelope(rules, envelope, operators, governance, cluster, epoch);
        let refusal = match Envelope::from_json(bytes) {
            Ok(envelope) => return verify(envelope),
            Err(refusal) => refusal,
        };

        // The envelope may merely be too large, so parse it again with the higher limit.
        // Rules 1 have no higher limit, because they have no requests that change targets.
        if rules.reconfigures_within_an_epoch()
            && bytes.len() <= MAX_TARGET_CHANGE_BYTES
            && let Some(large) = Envelope::from_large_json(bytes)
        {
            // Only a request that changes targets may exceed the usual size limit.
            let verified = verify(large)?;
            if matches!(verified.request.request, OperatorAction::ChangePolicies { targets: Some(_), .. }) {
                return Ok(verified);
            }
        }
        Err(refusal.into())
    }

    /// Verifies the single signature of an operator, an owner or a proposer, and then the body with its
    /// cluster and epoch.
    fn verify_envelope(
        rules: Rules,
        envelope: Envelope,
        operators: &Operators,
        governance: &Governance,
        cluster: Digest,
        epoch: Epoch,
    ) -> Result<Self, OperatorRequestError> {
        let body = envelope.unverified_body();
        // FOLD-O22: since rules 3, an owner's key is accepted, but only for a suspension.
        let accepts_owner =
            || rules.authenticates_by_key() && parse(body).is_ok_and(|request| is_suspension(&request));
        let non_operator = NonOperatorSigner::find(&envelope, operators, governance, accepts_owner);
        let extra_key = non_operator.as_ref().map(|signer| &signer.as_operator.key);
        let keys = operators.iter().map(|(_, operator)| &operator.key).chain(extra_key);
        let signer = verify_single_signature(rules, &envelope, keys)?;
        let is_from_proposer = non_operator.as_ref().is_some_and(|signer| signer.is_proposer);
        let operator = match non_operator {
            Some(signer) => signer.as_operator,
            None => operators.find_by_key(signer).ok_or(EnvelopeError::UnknownKey(signer))?.clone(),
        };

        let request = parse(body)?;
        let is_submission =
            matches!(request.request, OperatorAction::Proposal { action: ProposalAction::Submit(_) });
        if is_from_proposer && !is_submission {
            return Err(OperatorRequestError::NotAProposal); // FOLD-Q1
        }
        if request.cluster != cluster {
            return Err(OperatorRequestError::WrongCluster { got: request.cluster, expected: cluster });
        }

        // FOLD-O22: a suspension may be signed in advance, so it is valid in every epoch.
        if request.epoch != epoch && !is_suspension(&request) {
            return Err(OperatorRequestError::WrongEpoch { got: request.epoch, expected: epoch });
        }
        Ok(Self { request, digest: Digest::of(body), operator, is_from_proposer, envelope })
    }

    #[must_use]
    pub const fn request(&self) -> &OperatorRequest {
        &self.request
    }

    /// Returns the SHA-256 digest of the body, which clients use to look up the request.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the operator who signed the request. For a suspension, this may be the owner, and for a
    /// proposal a proposer.
    #[must_use]
    pub const fn operator(&self) -> &Operator {
        &self.operator
    }

    #[must_use]
    pub const fn is_from_proposer(&self) -> bool {
        self.is_from_proposer
    }

    #[must_use]
    pub const fn envelope(&self) -> &Envelope {
        &self.envelope
    }
}

fn is_suspension(request: &OperatorRequest) -> bool {
    matches!(request.request, OperatorAction::Suspend { .. })
}

/// Verifies that exactly one of `keys` has signed the request, and returns that key's ID.
fn verify_single_signature<'a>(
    rules: Rules,
    envelope: &Envelope,
    keys: impl IntoIterator<Item = &'a PublicKey>,
) -> Result<KeyId, OperatorRequestError> {
    let threshold = 1;
    // FOLD-O25: since rules 3, the signature may cover the body's digest, for signers that limit a message's size.
    let is_digest_signed = rules.authenticates_by_key() && envelope.document_type() == REQUEST_BY_DIGEST_TYPE;
    let signed = if is_digest_signed {
        let digest = digest_text(envelope.unverified_body());
        let of_digest = Envelope::new(REQUEST_BY_DIGEST_TYPE, digest, envelope.signatures().to_vec());
        of_digest.verify(REQUEST_BY_DIGEST_TYPE, keys, threshold)?
    } else {
        envelope.verify(OPERATOR_REQUEST_TYPE, keys, threshold)?
    };
    match signed.signers.as_slice() {
        [signer] => Ok(*signer),
        signers => Err(OperatorRequestError::Signatures(signers.len())),
    }
}

fn digest_text(body: &[u8]) -> Vec<u8> {
    Digest::of(body).to_string().into_bytes()
}

/// Parses a request's body, and runs the checks that need no replicated state.
fn parse(body: &[u8]) -> Result<OperatorRequest, OperatorRequestError> {
    let refused = OperatorRequestError::Body;
    let request: OperatorRequest = from_strict_json(body).map_err(|error| refused(error.to_string()))?;
    if request.v != 1 {
        return Err(refused(format!("version {} is not supported", request.v)));
    }
    if let Some(reason) = request.request.reason() {
        check_reason(reason).map_err(refused)?;
    }
    match &request.request {
        OperatorAction::Stop { targets: TargetSelection::These(names), .. }
        | OperatorAction::StopWithDetails { targets: TargetSelection::These(names), .. }
        | OperatorAction::Resume { targets: TargetSelection::These(names), .. }
        | OperatorAction::Relearn { targets: names }
        | OperatorAction::ChangeAgents { targets: names, .. }
            if names.is_empty() =>
        {
            Err(refused("the request must name at least one target".to_owned()))
        }
        // Refuse to bind and unbind the same key, whose ID is its digest. If the request names neither key,
        // both sides are `None`, so that is refused too.
        OperatorAction::ChangeAgents { bind, unbind, .. }
            if bind.map(|key| Digest::of(key.as_bytes())) == *unbind =>
        {
            Err(refused("the request must name a key to bind, a different key to unbind, or both".to_owned()))
        }
        OperatorAction::Resume { seen, .. } if seen.is_empty() || seen.len() > MAX_OPERATORS => {
            Err(refused(format!(
                "the resume request lists stops by {} operators; 1 to {MAX_OPERATORS} are allowed",
                seen.len()
            )))
        }
        OperatorAction::StopWithDetails { lasts: Some(lasts), .. }
            if *lasts == Millis::ZERO || *lasts > MAX_STOP_DURATION =>
        {
            Err(refused("a stop with an end must last more than 0s and at most 366 days".to_owned()))
        }

        OperatorAction::Stop { .. }
        | OperatorAction::StopWithDetails { .. }
        | OperatorAction::Proposal { .. }
        | OperatorAction::Resume { .. }
        | OperatorAction::BindAgent { .. }
        | OperatorAction::UnbindAgent { .. }
        | OperatorAction::ChangeAgents { .. }
        | OperatorAction::ChangePolicies { .. }
        | OperatorAction::WithdrawPolicies {}
        | OperatorAction::Approve { .. }
        | OperatorAction::Reject { .. }
        | OperatorAction::Conduct { .. }
        | OperatorAction::Relearn { .. }
        | OperatorAction::Suspend { .. } => Ok(request),
    }
}

impl fmt::Display for OperatorAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stop { targets, mode: StopMode::Hold } => write!(f, "stop {targets}"),
            Self::Stop { targets, mode: StopMode::Revoked } => {
                write!(f, "stop {targets} and withdraw the newest plans")
            }
            Self::StopWithDetails { targets, mode, lasts, reason: _ } => {
                Self::Stop { targets: targets.clone(), mode: *mode }.fmt(f)?;
                lasts.iter().try_for_each(|lasts| write!(f, " for {}", format_duration(*lasts)))
            }
            Self::Proposal { action } => action.fmt(f),
            Self::Resume { targets, .. } => write!(f, "resume {targets}"),
            Self::BindAgent { target, ed25519, replaces: None } => {
                write!(f, "bind agent key {ed25519} to {target}")
            }
            Self::BindAgent { target, ed25519, replaces: Some(keyid) } => {
                write!(f, "bind agent key {ed25519} to {target}, replacing keyid {keyid}")
            }
            Self::UnbindAgent { target, keyid } => {
                write!(f, "unbind the agent key with keyid {keyid} from {target}")
            }
            Self::ChangeAgents { targets, bind, unbind } => {
                write!(f, "for {} targets", targets.len())?;
                bind.iter().try_for_each(|key| write!(f, ", bind agent key {key}"))?;
                unbind.iter().try_for_each(|keyid| write!(f, ", unbind keyid {keyid}"))
            }
            Self::ChangePolicies { policies, targets, sources, times, .. } => {
                let (kept, new) = policies.count_unchanged_and_changed();
                write!(f, "change the policies: {kept} unchanged, {new} new or changed")?;
                if policies.governance().is_some() {
                    f.write_str("; change the calendars, the proposers or the settings for proposals")?;
                }
                if let Some(TargetChange { targets, .. }) = targets {
                    let names = format_truncated_names(targets.iter().map(|target| &target.id));
                    write!(f, "; change, add or remove the targets {names}")?;
                }
                if sources.is_some() {
                    f.write_str("; change the owners of sources, or the relays")?;
                }
                if times.is_some() { f.write_str("; change the timing parameters") } else { Ok(()) }
            }
            Self::Conduct { motion } => motion.fmt(f),
            Self::Relearn { targets } => {
                write!(f, "reset what was learned about {}", format_truncated_names(targets))
            }
            Self::Suspend { keyid } => write!(f, "suspend the operator key with keyid {keyid}"),
            Self::WithdrawPolicies {} => f.write_str("withdraw the signature from the pending policy change"),
            Self::Approve { target, plan } => write!(f, "approve plan {plan} for {target}"),
            Self::Reject { target, plan } => write!(f, "reject plan {plan} for {target}"),
        }
    }
}

impl fmt::Display for TargetSelection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All(AllTargets::All) => f.write_str("all targets"),
            Self::These(names) => {
                let names: Vec<&str> = names.iter().map(TargetId::as_str).collect();
                f.write_str(&names.join(", "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        AllTargets, OPERATOR_REQUEST_TYPE, OperatorAction, OperatorRequest, OperatorRequestError, StopMode,
        TargetSelection, VerifiedOperatorRequest,
    };
    use crate::operator_request::policy_list::PolicyList;
    use quorate_documents::fixtures::{
        committee, operator_keys, owner_keys, policy_without_action, signed_envelope, target, verified_root,
    };
    use quorate_types::{Digest, EnvelopeError, Epoch, SecretKey, UnixMillis};

    fn stop_request() -> OperatorRequest {
        OperatorRequest {
            v: 1,
            cluster: committee().cluster(),
            epoch: Epoch::new(1),
            counter: 7,
            expires_at: UnixMillis::new(4_000_000_000_000),
            request: OperatorAction::Stop {
                targets: TargetSelection::These([target()].into()),
                mode: StopMode::Hold,
            },
        }
    }

    /// Builds a request to resume targets that the test operators Ana and Bea have stopped.
    fn resume_action() -> OperatorAction {
        let seen =
            operator_keys().into_iter().zip([7, u64::MAX]).map(|(key, counter)| (key.public().id(), counter));
        OperatorAction::Resume { targets: TargetSelection::All(AllTargets::All), seen: seen.collect() }
    }

    fn verify(envelope: &[u8]) -> Result<VerifiedOperatorRequest, OperatorRequestError> {
        let root = verified_root();
        VerifiedOperatorRequest::verify(envelope, root.operators(), committee().cluster(), Epoch::new(1))
    }

    fn signed_request(request: &OperatorRequest, keys: &[SecretKey]) -> Vec<u8> {
        signed_envelope(OPERATOR_REQUEST_TYPE, request.to_bytes(), keys)
    }

    #[test]
    fn every_kind_of_request_verifies_and_round_trips() {
        let key = Digest::from_bytes(SecretKey::from_seed(&[90; 32]).public().to_bytes());
        let keyid = Digest::of(key.as_bytes());
        let bind = |replaces| OperatorAction::BindAgent { target: target(), ed25519: key, replaces };
        for request in [
            stop_request().request,
            OperatorAction::Stop { targets: TargetSelection::All(AllTargets::All), mode: StopMode::Revoked },
            resume_action(),
            bind(None),
            bind(Some(keyid)),
            OperatorAction::UnbindAgent { target: target(), keyid },
            OperatorAction::ChangePolicies {
                in_force: Digest::of(b"those in force"),
                policies: PolicyList::from_difference(&[], &[policy_without_action("one")]),
                targets: None,
                sources: None,
                times: None,
            },
            OperatorAction::WithdrawPolicies {},
            OperatorAction::Approve { target: target(), plan: Digest::of(b"plan") },
            OperatorAction::Reject { target: target(), plan: Digest::of(b"plan") },
        ] {
            let request = OperatorRequest { request, ..stop_request() };
            let verified = verify(&request.sign(&operator_keys()[1]).to_json()).expect("it is signed");
            assert_eq!(verified.request(), &request);
            assert_eq!(verified.operator().name, "bea");
            assert_eq!(verified.digest(), Digest::of(&request.to_bytes()));
        }
    }

    #[test]
    fn a_request_needs_one_operator_signature_and_the_right_type_cluster_and_epoch() {
        let operator = &operator_keys()[..1];
        let mut cluster = stop_request();
        cluster.cluster = Digest::of(b"other");
        let epoch = OperatorRequest { epoch: Epoch::new(2), ..stop_request() };
        type ErrorMatcher = fn(&OperatorRequestError) -> bool;
        let cases: [(&str, Vec<u8>, ErrorMatcher); 7] = [
            ("signed by an owner", signed_request(&stop_request(), &owner_keys()[..1]), |error| {
                matches!(error, OperatorRequestError::Envelope(EnvelopeError::UnknownKey(_)))
            }),
            ("unsigned", signed_request(&stop_request(), &[]), |error| {
                matches!(error, OperatorRequestError::Envelope(EnvelopeError::TooFewSignatures { .. }))
            }),
            ("signed by two operators", signed_request(&stop_request(), &operator_keys()[..2]), |error| {
                *error == OperatorRequestError::Signatures(2)
            }),
            (
                "a receipt",
                signed_envelope(
                    "application/vnd.quorate.receipt.v1+json",
                    stop_request().to_bytes(),
                    operator,
                ),
                |error| matches!(error, OperatorRequestError::Envelope(EnvelopeError::WrongType { .. })),
            ),
            ("wrong cluster", signed_request(&cluster, operator), |error| {
                matches!(error, OperatorRequestError::WrongCluster { .. })
            }),
            ("wrong epoch", signed_request(&epoch, operator), |error| {
                matches!(error, OperatorRequestError::WrongEpoch { .. })
            }),
            (
                "another version",
                signed_request(&OperatorRequest { v: 2, ..stop_request() }, operator),
                |error| matches!(error, OperatorRequestError::Body(_)),
            ),
        ];
        for (what, envelope, expected) in cases {
            let error = verify(&envelope).expect_err(what);
            assert!(expected(&error), "{what}: {error}");
        }
    }

    #[test]
    fn malformed_requests_are_refused_even_if_signed() {
        let body = String::from_utf8(stop_request().to_bytes()).expect("JSON is UTF-8");
        let cases = [
            (r#""targets":["extract_pool"]"#, r#""targets":[]"#),
            (r#""targets":["extract_pool"]"#, r#""targets":["extract_pool","extract_pool"]"#),
            (r#""targets":["extract_pool"]"#, r#""targets":["extract_pool","a"]"#),
            (r#""targets":["extract_pool"]"#, r#""targets":"every""#),
            (r#""targets":["extract_pool"]"#, r#""targets":["a b"]"#),
            (r#""mode":"hold""#, r#""mode":"act""#),
            (r#""mode":"hold""#, r#""mode":"hold","more":1"#),
            (r#","mode":"hold""#, ""),
            (r#""kind":"stop""#, r#""kind":"halt""#),
            (r#""counter":7"#, r#""counter":"7""#),
            (r#""counter":7"#, r#""counter":-7"#),
            (r#""counter":7"#, r#""counter":7,"replaces":null"#),
        ];
        for (from, to) in cases {
            let changed = body.replace(from, to);
            assert_ne!(changed, body, "{from} does not occur");
            let verdict =
                verify(&signed_envelope(OPERATOR_REQUEST_TYPE, changed.into_bytes(), &operator_keys()[..1]));
            assert!(matches!(verdict, Err(OperatorRequestError::Body(_))), "{to}: {verdict:?}");
        }
    }

    #[test]
    fn a_resume_request_with_a_malformed_list_of_stops_is_refused_even_if_signed() {
        let request = OperatorRequest { request: resume_action(), ..stop_request() };
        let body = String::from_utf8(request.to_bytes()).expect("JSON is UTF-8");
        let start = body.find(r#","seen":"#).expect("the body has a seen field");
        let (before, seen) = body.split_at(start);
        let mut entries = seen[r#","seen":{"#.len()..].trim_end_matches('}').split(',');
        let [one, other] = [entries.next(), entries.next()].map(|entry| entry.expect("two stops"));
        let with = |seen: &str| format!("{before}{seen}}}}}").into_bytes();
        let many: Vec<String> = (0..65_u8).map(|number| format!("\"{}\":1", Digest::of(&[number]))).collect();
        let cases = [
            ("nothing", with("")),
            ("none", with(r#","seen":{}"#)),
            ("a list", with(&format!(r#","seen":[{{{one}}}]"#))),
            ("one twice", with(&format!(r#","seen":{{{one},{one}}}"#))),
            ("upper case", with(&format!(r#","seen":{{{}}}"#, one.to_uppercase()))),
            ("no key", with(r#","seen":{"ana":1}"#)),
            (
                "a negative counter",
                with(&format!(r#","seen":{{{}}}"#, one.replace(":7", ":-7").replace(":1844", ":-1844"))),
            ),
            ("too many", with(&format!(r#","seen":{{{}}}"#, many.join(",")))),
        ];
        for (what, changed) in cases {
            let verdict = verify(&signed_envelope(OPERATOR_REQUEST_TYPE, changed, &operator_keys()[..1]));
            assert!(matches!(verdict, Err(OperatorRequestError::Body(_))), "{what}: {verdict:?}");
        }
        let good = with(&format!(r#","seen":{{{one},{other}}}"#));
        assert!(verify(&signed_envelope(OPERATOR_REQUEST_TYPE, good, &operator_keys()[..1])).is_ok());
    }

    #[test]
    fn changing_any_byte_of_a_request_fails_verification() {
        let envelope = stop_request().sign(&operator_keys()[0]).to_json();
        for index in 0..envelope.len() {
            for flip in [1, 0x20, 0x80] {
                let mut changed = envelope.clone();
                changed[index] ^= flip;
                assert!(verify(&changed).is_err(), "byte {index} xor {flip:#x}");
            }
        }
    }
}
