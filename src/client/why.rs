//! Fetches and merges the replicas' explanations of why a policy does not act.
//!
//! Invariant: a reason that too few replicas share is marked as unconfirmed.

use serde::Serialize;
use std::collections::BTreeMap;

use crate::{
    NoAnswer, ReplicaClient,
    answers::{Answers, fetch_page},
    most_frequent,
};
use quorate_api::on_call::{MAX_ITEMS_PER_PAGE, WhyPage};
use quorate_documents::genesis::MAX_INSTANCES;
use quorate_explain::Explanation;
use quorate_types::UnixMillis;

#[derive(Debug, Serialize)]
#[serde(tag = "event", rename = "why")]
pub struct WhyLine<'a> {
    #[serde(flatten)]
    pub explanation: &'a Explanation,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_ms: Option<UnixMillis>,
    pub confirmed: bool,
    pub confirmed_by: usize,
    pub asked: usize,
}

/// Fetches one replica's explanations for the policy or target `name`, keyed by policy. `at` selects a past
/// time.
pub async fn fetch_all(
    replica: ReplicaClient,
    name: String,
    at: Option<UnixMillis>,
) -> Result<BTreeMap<String, Explanation>, NoAnswer> {
    let mut all = BTreeMap::new();
    let mut after = None;
    // Fetch only as many pages as an honest replica can have, because a faulty one could serve them forever.
    // The two extra pages allow for rounding, and for the policies that are not instances of a template.
    let max_pages = MAX_INSTANCES / MAX_ITEMS_PER_PAGE + 2;
    for _ in 0..max_pages {
        let query =
            [("name", Some(name.clone())), ("at", at.map(|at| at.as_millis().to_string())), ("after", after)];
        let page: WhyPage = fetch_page(&replica, "/v1/why", &query).await?;
        all.extend(
            page.explanations.into_iter().map(|explanation| (explanation.policy.clone(), explanation)),
        );
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(all)
}

/// Returns the most widely shared explanation of each policy, the most blocked first.
pub fn merge(answers: &Answers<BTreeMap<String, Explanation>>, at: Option<UnixMillis>) -> Vec<WhyLine<'_>> {
    let mut by_policy: BTreeMap<&str, Vec<&Explanation>> = BTreeMap::new();
    for (_, explanations) in &answers.by_url {
        for (policy, explanation) in explanations {
            by_policy.entry(policy).or_default().push(explanation);
        }
    }
    let mut lines = Vec::new();
    for versions in by_policy.values() {
        // The `steps` contain readings, which may differ between replicas. Prefer a version that enough
        // replicas share exactly, and otherwise compare without the steps.
        let exact =
            most_frequent(versions, |version| (version.key(), version.next.clone(), version.steps.clone()))
                .filter(|(_, count)| *count >= answers.needed);
        let chosen =
            exact.or_else(|| most_frequent(versions, |version| (version.key(), version.next.clone())));
        if let Some((explanation, confirmed_by)) = chosen {
            lines.push(WhyLine {
                explanation,
                at_ms: at,
                confirmed: confirmed_by >= answers.needed,
                confirmed_by,
                asked: answers.asked,
            });
        }
    }
    lines.sort_by_key(|line| line.explanation.state());
    lines
}
