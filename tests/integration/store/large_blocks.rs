//! Stores blocks with more plans, receipts and history than fit into one statement.

use super::{
    MIDNIGHT, SIGNED_VIEW, block, count_rows,
    documents::{certified_plan, receipt, target},
    fresh_store, receipt_logged_change, rows_of,
};
use quorate_documents::receipt::{ReceiptOutcome, Refusal};
use quorate_explain::{
    BlockRecord, Explanation, HistoryEntry,
    problems::{Problem, ProblemKind, Subject},
};
use quorate_knowledge::log::change::{FoldChange, PlanEffect};
use quorate_types::{Digest, Height, Millis};

const COUNT: u64 = 300;

/// Returns plans that each have two receipts and an effect, in every combination.
fn changes() -> Vec<FoldChange> {
    let outcomes = [
        ReceiptOutcome::Applied {},
        ReceiptOutcome::Refused { why: Refusal::Precondition },
        ReceiptOutcome::Partial {},
        ReceiptOutcome::Reverted {},
    ];
    let mut changes = Vec::new();
    for (index, seq) in (1..=COUNT).enumerate() {
        let certified = certified_plan(seq);
        let plan = certified.digest();
        let effect = [PlanEffect::Better, PlanEffect::Worse][index / 5 % 2];
        changes.extend([
            FoldChange::TimeMoved(MIDNIGHT.plus(Millis::from_secs(seq / 3))),
            FoldChange::PlanLogged(Box::new(certified.clone())),
            receipt_logged_change(receipt(plan, outcomes[index % 4].clone(), 2 * seq)),
            receipt_logged_change(receipt(plan, outcomes[index / 4 % 4].clone(), 2 * seq + 1)),
            FoldChange::EffectSettled { target: target(), seq: certified.document().seq, plan, effect },
        ]);
    }
    changes
}

#[tokio::test]
async fn one_large_block_stores_the_same_plans_as_one_block_for_each_change() {
    let changes = changes();
    let (mut writer, _, together) = fresh_store().await;
    writer.apply(&block(1, changes.clone()), SIGNED_VIEW).await.expect("the block is valid");
    let (mut writer, _, apart) = fresh_store().await;
    let blocks = Vec::from_iter((1..).zip(changes).map(|(height, change)| block(height, vec![change])));
    for blocks in blocks.chunks(100) {
        writer
            .apply_with_records(&Vec::from_iter(blocks), &[], SIGNED_VIEW)
            .await
            .expect("the blocks are valid");
    }
    for (table, per_plan) in
        [("plans", 1), ("certificates", 1), ("certificate_signatures", 3), ("receipts", 2)]
    {
        let without_position = format!("(SELECT to_jsonb(r) - 'height' - 'ordinal' FROM {table} r)");
        let rows = rows_of(&together, &without_position).await;
        assert_eq!(rows.len() as u64, per_plan * COUNT, "{table}");
        assert!(rows == rows_of(&apart, &without_position).await, "{table}");
    }
}

#[tokio::test]
async fn every_entry_and_reason_of_a_large_record_is_stored_in_its_place() {
    let mut record = BlockRecord { is_complete: true, ..BlockRecord::default() };
    for index in 0..COUNT {
        let policy = format!("p{index}");
        let page = Problem::new(ProblemKind::Unanswered, Subject::Policy(policy.clone()), "");
        record.entries.push(HistoryEntry { height: Height::new(1), ..HistoryEntry::for_page(&page, true) });
        record.reasons.push(Explanation {
            reason: policy.clone(),
            policy,
            policy_digest: Digest::ZERO,
            target: None,
            time_ms: MIDNIGHT,
            summary: String::new(),
            until_ms: None,
            next: None,
            plan: None,
            stopped: false,
            steps: Vec::new(),
        });
    }
    let (mut writer, _, url) = fresh_store().await;
    let block = block(1, vec![FoldChange::TimeMoved(MIDNIGHT)]);
    writer.apply_with_records(&[&block], &[&record], SIGNED_VIEW).await.expect("the block is valid");
    for rows in ["history WHERE policies[1] = 'p' || ordinal", "policy_reasons WHERE key LIKE policy || '/%'"]
    {
        assert_eq!(count_rows(&url, rows).await, COUNT.cast_signed(), "{rows}");
    }
}
