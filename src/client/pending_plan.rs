//! Describes a plan that waits for approval, with the policy and the reading that led to it.
//!
//! Invariant: the plan's certificate is verified, and its context comes from the bundle whose digest it names.

use serde::Serialize;
use std::collections::BTreeSet;

use crate::{AwaitingPlan, ClientError, ClusterConnection};
use quorate_api::status::AwaitedApprovals;
use quorate_documents::{plan::Plan, policy::Policy, root::Operator};
use quorate_explain::text::{
    describe_condition, describe_indicator, describe_reading, describe_symptom, escape_line,
};
use quorate_plan::EvidenceBundle;
use quorate_types::Digest;

/// Fetches plans and their context. It keeps the last bundle, which all plans of one cycle share.
#[derive(Debug, Default)]
pub struct PlanDescriber {
    bundle: Option<(Digest, Option<ContextsByPolicy>)>,
}

type ContextsByPolicy = Vec<(Digest, PlanContext)>;

impl PlanDescriber {
    /// Makes the next call ask again for a bundle that no replica served.
    pub fn forget_missing_bundle(&mut self) {
        self.bundle.take_if(|(_, contexts)| contexts.is_none());
    }

    /// Returns what a plan's policy read and found, or `None` if no replica has the plan's evidence bundle,
    /// or that has no finding of the policy.
    pub async fn context(&mut self, cluster: &ClusterConnection, plan: &Plan) -> Option<PlanContext> {
        let is_cached = self.bundle.as_ref().is_some_and(|(digest, _)| *digest == plan.evidence);
        if !is_cached {
            let verify = |bytes: &[u8]| {
                if Digest::of(bytes) != plan.evidence {
                    return None;
                }
                EvidenceBundle::from_bytes(bytes).ok()
            };
            let bundle =
                cluster.client.fetch_verified(&format!("/v1/bundles/{}", plan.evidence), verify).await;
            // A missing bundle is cached too, so that the other plans of its cycle do not ask again.
            self.bundle = Some((plan.evidence, bundle.as_ref().map(contexts_by_policy)));
        }
        let Some((_, Some(contexts))) = &self.bundle else { return None };
        contexts.iter().find(|(policy, _)| *policy == plan.policy).map(|(_, context)| context.clone())
    }

    /// Fetches and verifies a plan that waits for approval. `me` is the operator who is about to decide.
    pub async fn describe(
        &mut self,
        cluster: &ClusterConnection,
        awaiting: &AwaitingPlan,
        me: Option<&Operator>,
    ) -> Result<PendingPlanEvent, ClientError> {
        let certified = cluster.client.fetch_pending_plan(awaiting, &cluster.roots).await?;
        let plan = certified.document().clone();
        let awaits = awaiting.awaits.clone();
        let context = self.context(cluster, &plan).await;
        let has_approved = |owner: &str| awaits.approved_by.iter().any(|given| given.owner == owner);
        let owners = cluster.root.operators().iter().map(|(_, operator)| &operator.owner);
        // These are the owners, other than that of `me`, who can still approve.
        let is_my_owner = |owner: &str| me.is_some_and(|me| me.owner == owner);
        let others = owners.filter(|owner| !is_my_owner(owner) && !has_approved(owner)).cloned().collect();

        // Name the replicas that certified the plan, in the order of their indexes.
        let committee = cluster.roots.root_for_epoch(plan.epoch).map(|root| root.committee());
        let signer_indexes: BTreeSet<_> =
            certified.signers().iter().filter_map(|key| committee?.index_of_key_id(*key)).collect();
        let signers = signer_indexes.iter().map(ToString::to_string).collect();
        Ok(PendingPlanEvent { digest: awaiting.plan, plan, awaits, others, signers, context })
    }
}

/// A policy's metric value, condition and finding in the cycle that made a plan.
#[derive(Clone, Debug, Serialize)]
pub struct PlanContext {
    pub policy: String,
    pub indicator: String,
    pub reading: String,
    pub condition: String,
    pub finding: String,
}

/// Returns the context of each policy that has a finding, with the policy's digest.
fn contexts_by_policy(bundle: &EvidenceBundle) -> ContextsByPolicy {
    let snapshot = bundle.snapshot();
    let context = |finding: &quorate_documents::finding::Finding| {
        let index = snapshot.genesis.policy_index(finding.policy.as_deref()?)?;
        let policy: &Policy = &snapshot.genesis.policies[index];
        let context = PlanContext {
            policy: policy.name.clone(),
            indicator: describe_indicator(&policy.indicator),
            reading: describe_reading(snapshot.readings.get(index)?),
            condition: escape_line(&describe_condition(policy)).into_owned(),
            finding: describe_symptom(policy, finding),
        };
        Some((Digest::of_value(policy), context))
    };
    bundle.findings().iter().filter_map(context).collect()
}

/// The pending plan, printed before the operator's decision is signed.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "awaiting")]
pub struct PendingPlanEvent {
    pub digest: Digest,
    pub plan: Plan,
    pub awaits: AwaitedApprovals,
    /// The other owners whose operators can still approve the plan.
    pub others: BTreeSet<String>,
    /// The replicas that certified the plan.
    pub signers: Vec<String>,
    /// Absent if no replica has the plan's evidence bundle.
    pub context: Option<PlanContext>,
}
