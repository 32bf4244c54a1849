//! Stores decisions: evidence bundles, heads, requests and refused commands.

use sqlx::PgConnection;
use std::collections::BTreeMap;

use crate::{
    applied_height::APPLY_TIMEOUT,
    connect::StoreWriter,
    error::{ApplyError, RecordHeadError, StatementError},
    values::{
        ChangePosition, RowDecoder, sanitize_text, state_json, to_bigint_checked, to_bigint_saturating,
        to_timestamp_ms,
    },
};
use quorate_documents::{certified::Certified, head::Head, root::VerifiedRoot};
use quorate_knowledge::{
    conduct::ConductFact,
    evidence::VerifiedEvidence,
    log::{
        change::{AdviceOutcome, PolicyChange, TargetUpdate},
        refusal::{
            EvidenceRefusal, OperatorRefusal, PlanRefusal, ReceiptRefusal, ReportRefusal, RootRefusal,
        },
    },
    operator_request::VerifiedOperatorRequest,
    windows::snapshot::PendingAdvice,
};
use quorate_types::{Digest, Height, ReplicaIndex, TargetId};

/// The maximum length of a refusal's detail text, in characters. The text may quote untrusted input, and this
/// is enough to identify it.
const DETAIL_CHARACTERS_MAX: usize = 500;

/// Stores an evidence bundle. Bundles are keyed by their digest, so each is stored once.
pub(crate) async fn insert_bundle(
    connection: &mut PgConnection,
    height: Height,
    bundle: &[u8],
) -> Result<(), ApplyError> {
    let digest = Digest::of(bundle);
    sqlx::query!(
        "INSERT INTO evidence_bundles (digest, height, bundle) VALUES ($1, $2, $3) ON CONFLICT (digest) DO NOTHING",
        digest.as_bytes().as_slice(),
        to_bigint_checked("evidence_bundles", "height", height.number())?,
        bundle,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("evidence_bundles"))?;
    Ok(())
}

/// Stores a head that this replica derived from the log. If the head's certificate was stored first, the
/// existing row must have the same digest. Otherwise this replica has diverged from its peers.
pub(crate) async fn insert_head(
    connection: &mut PgConnection,
    position: ChangePosition,
    head: &Head,
) -> Result<(), ApplyError> {
    let body = head.to_bytes();
    let digest = Digest::of(&body);
    let stored = sqlx::query_scalar!(
        "INSERT INTO heads AS h (epoch, shard, number, digest, agreed_time, body, height)
         VALUES ($1, $2, $3, $4, from_unix_ms($5), $6, $7)
         ON CONFLICT (shard, epoch, number) DO UPDATE SET height = excluded.height
         RETURNING h.digest",
        to_bigint_checked("heads", "epoch", head.epoch.number())?,
        i32::from(head.shard.number()),
        to_bigint_checked("heads", "number", head.number.number())?,
        digest.as_bytes().as_slice(),
        to_timestamp_ms(head.time),
        body,
        position.height,
    )
    .fetch_one(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("heads"))?;
    let stored = RowDecoder::new("heads", head.number).decode_digest("digest", &stored)?;
    if stored == digest {
        return Ok(());
    }
    let height = Height::new(u64::try_from(position.height).unwrap_or_default());
    Err(ApplyError::Diverged { what: "the derived head", height, stored, got: digest })
}

impl StoreWriter {
    /// Stores a head's certificate, even if the block that derives the head is not applied yet. A second
    /// certificate for the same head is ignored.
    ///
    /// # Errors
    /// Returns a [`RecordHeadError`]. [`RecordHeadError::Diverged`] means that this replica's state
    /// contradicts the quorum's.
    pub async fn record_certified_head(
        &mut self,
        certified: &Certified<Head>,
    ) -> Result<(), RecordHeadError> {
        tokio::time::timeout(APPLY_TIMEOUT, self.record_head_without_timeout(certified))
            .await
            .unwrap_or(Err(RecordHeadError::TimedOut(APPLY_TIMEOUT)))
    }

    /// Inserts a certified head, or adds its certificate to the stored head if their digests match.
    async fn record_head_without_timeout(
        &mut self,
        certified: &Certified<Head>,
    ) -> Result<(), RecordHeadError> {
        let head = certified.document();
        let digest = certified.digest();
        let counter = |column, value: u64| {
            i64::try_from(value).map_err(|_| RecordHeadError::OutOfRange { column, value })
        };
        let has_same_digest = sqlx::query_scalar!(
            r#"INSERT INTO heads AS h (epoch, shard, number, digest, agreed_time, body, envelope)
               VALUES ($1, $2, $3, $4, from_unix_ms($5), $6, $7)
               ON CONFLICT (shard, epoch, number) DO UPDATE
                   SET envelope = CASE
                       WHEN h.digest = excluded.digest THEN coalesce(h.envelope, excluded.envelope)
                       ELSE h.envelope
                   END
               RETURNING h.digest = $4 AS "same!""#,
            counter("epoch", head.epoch.number())?,
            i32::from(head.shard.number()),
            counter("number", head.number.number())?,
            digest.as_bytes().as_slice(),
            to_timestamp_ms(head.time),
            certified.envelope().unverified_body(),
            certified.envelope().to_json(),
        )
        .fetch_one(&mut self.connection)
        .await
        .map_err(StatementError::error_mapper_for_table("heads"))?;
        if has_same_digest { Ok(()) } else { Err(RecordHeadError::Diverged { certified: digest }) }
    }
}

/// Stores an operator's request that took effect.
pub(crate) async fn insert_operator_request(
    connection: &mut PgConnection,
    position: ChangePosition,
    request: &VerifiedOperatorRequest,
) -> Result<(), ApplyError> {
    let signed = request.request();
    let digest = request.digest();
    sqlx::query!(
        "INSERT INTO operator_requests (height, ordinal, digest, operator, kind, counter, agreed_time, body, envelope)
         VALUES ($1, $2, $3, $4, $5, $6, from_unix_ms($7), $8, $9)",
        position.height,
        position.ordinal,
        digest.as_bytes().as_slice(),
        request.operator().name,
        signed.request.kind(),
        to_bigint_saturating(signed.counter),
        to_timestamp_ms(position.agreed_time),
        request.envelope().unverified_body(),
        request.envelope().to_json(),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("operator_requests"))?;
    Ok(())
}

/// Stores a policy change: the old digest, the new policies and the operators who signed it.
pub(crate) async fn insert_policy_change(
    connection: &mut PgConnection,
    position: ChangePosition,
    change: &PolicyChange,
) -> Result<(), ApplyError> {
    let PolicyChange { digests: (replaced, in_force), after, signed_by, .. } = change;
    let names: Vec<String> = after.iter().map(|policy| sanitize_text(&policy.name)).collect();
    let (operators, requests): (Vec<String>, Vec<Vec<u8>>) =
        signed_by.iter().map(|(name, request)| (sanitize_text(name), request.as_bytes().to_vec())).unzip();
    sqlx::query!(
        "INSERT INTO policy_changes (height, ordinal, agreed_time, replaced, in_force, names, policies, operators, requests)
         VALUES ($1, $2, from_unix_ms($3), $4, $5, $6, $7, $8, $9)",
        position.height,
        position.ordinal,
        to_timestamp_ms(position.agreed_time),
        replaced.as_bytes().as_slice(),
        in_force.as_bytes().as_slice(),
        &names,
        borsh::to_vec(after).expect("writing to memory does not fail"),
        &operators,
        &requests,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("policy_changes"))?;
    Ok(())
}

/// Stores verified evidence against a replica.
pub(crate) async fn insert_evidence(
    connection: &mut PgConnection,
    position: ChangePosition,
    evidence: &VerifiedEvidence,
) -> Result<(), ApplyError> {
    let about = sanitize_text(&evidence.slot().to_string());
    let digest = evidence.digest();
    sqlx::query!(
        "INSERT INTO evidence (height, ordinal, digest, offender, kind, about, agreed_time, document)
         VALUES ($1, $2, $3, $4, $5, $6, from_unix_ms($7), $8)",
        position.height,
        position.ordinal,
        digest.as_bytes().as_slice(),
        i32::from(evidence.offender().as_u16()),
        evidence.kind().as_str(),
        about,
        to_timestamp_ms(position.agreed_time),
        evidence.to_json(),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("evidence"))?;
    Ok(())
}

pub(crate) async fn insert_conduct_event(
    connection: &mut PgConnection,
    position: ChangePosition,
    fact: &ConductFact,
) -> Result<(), ApplyError> {
    let detail = serde_json::to_string(fact).expect("integers and strings are valid JSON");
    sqlx::query!(
        "INSERT INTO conduct_facts (height, ordinal, agreed_time, kind, replica, account, detail)
         VALUES ($1, $2, from_unix_ms($3), $4, $5, $6, $7::text::jsonb)",
        position.height,
        position.ordinal,
        to_timestamp_ms(position.agreed_time),
        fact.kind(),
        fact.replica().map(|replica| i32::from(replica.as_u16())),
        sanitize_text(&fact.to_string()),
        detail,
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("conduct_facts"))?;
    Ok(())
}

/// Stores the root that starts the next epoch.
pub(crate) async fn insert_epoch(
    connection: &mut PgConnection,
    position: ChangePosition,
    next: &VerifiedRoot,
) -> Result<(), ApplyError> {
    let committee = next.committee();
    sqlx::query!(
        "INSERT INTO epochs (epoch, last_height, agreed_time, replicas, root)
         VALUES ($1, $2, from_unix_ms($3), $4, $5)",
        to_bigint_checked("epochs", "epoch", committee.epoch().number())?,
        position.height,
        to_timestamp_ms(position.agreed_time),
        i32::try_from(committee.size().replicas()).unwrap_or(i32::MAX),
        next.envelope().to_json(),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("epochs"))?;
    Ok(())
}

/// Stores the evaluated outcome of a shadow-mode plan, which was never applied.
pub(crate) async fn insert_shadow_plan_outcome(
    connection: &mut PgConnection,
    position: ChangePosition,
    policy: &str,
    target: &TargetId,
    advice: &PendingAdvice,
    regret: AdviceOutcome,
) -> Result<(), ApplyError> {
    sqlx::query!(
        "INSERT INTO advice (height, ordinal, digest, policy, target, seq, state_before, desired, regret, scored_at)
         VALUES ($1, $2, $3, $4, $5, $6, ($7::text)::jsonb, ($8::text)::jsonb, $9, from_unix_ms($10))",
        position.height,
        position.ordinal,
        advice.digest.as_bytes().as_slice(),
        sanitize_text(policy),
        target.as_str(),
        to_bigint_checked("advice", "seq", advice.seq.number())?,
        state_json(&advice.from),
        state_json(&advice.to),
        regret.as_str(),
        to_timestamp_ms(position.agreed_time),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("advice"))?;
    Ok(())
}

/// Stores the state of a target that an agent observed. All other kinds of `update` are ignored here.
pub(crate) async fn insert_observed_state(
    connection: &mut PgConnection,
    position: ChangePosition,
    target: &TargetId,
    update: &TargetUpdate,
) -> Result<(), StatementError> {
    let TargetUpdate::Observed(state) = update else { return Ok(()) };
    sqlx::query!(
        "INSERT INTO observed_states VALUES ($1, from_unix_ms($2), $3, $4, $5::text::json)",
        target.as_str(),
        to_timestamp_ms(position.agreed_time),
        position.height,
        position.ordinal,
        state_json(state),
    )
    .execute(connection)
    .await
    .map_err(StatementError::error_mapper_for_table("observed_states"))?;
    Ok(())
}

/// The refused commands of one block, batched into one SQL statement. Identical refusals share a row, because
/// a replica can submit thousands per block.
#[derive(Default)]
pub(crate) struct RefusalRows(BTreeMap<RefusalKey, RefusalCount>);

/// The columns that identify a group of identical refusals.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RefusalKey {
    command: &'static str,
    reason: &'static str,
    detail: Option<String>,
    subject: RefusalSubject,
}

/// For a set of identical command refusals in one block: the position of the first refusal, and the number of
/// refusals.
struct RefusalCount {
    first: i32,
    commands: i32,
}

/// The plan, target or replica that a refused command refers to, if it could be decoded.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct RefusalSubject {
    plan: Option<Vec<u8>>,
    target: Option<String>,
    replica: Option<i32>,
}

impl RefusalRows {
    pub(crate) fn push_plan(&mut self, position: ChangePosition, plan: Option<Digest>, why: &PlanRefusal) {
        let detail = if let PlanRefusal::NotCertified(detail) = why { Some(detail) } else { None };
        let plan = plan.map(|digest| digest.as_bytes().to_vec());
        self.push(
            position,
            "plan",
            why.as_str(),
            detail,
            RefusalSubject { plan, ..RefusalSubject::default() },
        );
    }

    pub(crate) fn push_receipt(
        &mut self,
        position: ChangePosition,
        target: Option<&TargetId>,
        why: &ReceiptRefusal,
    ) {
        let detail = match why {
            ReceiptRefusal::NotVerified(detail) => Some(detail.clone()),
            ReceiptRefusal::UnboundKey(key) => Some(key.to_string()),
            ReceiptRefusal::UnknownTarget | ReceiptRefusal::UnknownPlan | ReceiptRefusal::Replayed => None,
        };
        let target = target.map(|target| target.as_str().to_owned());
        self.push(
            position,
            "receipt",
            why.as_str(),
            detail.as_ref(),
            RefusalSubject { target, ..RefusalSubject::default() },
        );
    }

    pub(crate) fn push_operator_request(&mut self, position: ChangePosition, why: &OperatorRefusal) {
        let detail = why.to_string();
        self.push(position, "operator_request", why.as_str(), Some(&detail), RefusalSubject::default());
    }

    pub(crate) fn push_report(
        &mut self,
        position: ChangePosition,
        replica: ReplicaIndex,
        why: ReportRefusal,
    ) {
        let replica = Some(i32::from(replica.as_u16()));
        self.push(
            position,
            "report",
            why.as_str(),
            None,
            RefusalSubject { replica, ..RefusalSubject::default() },
        );
    }

    pub(crate) fn push_evidence(
        &mut self,
        position: ChangePosition,
        offender: ReplicaIndex,
        why: &EvidenceRefusal,
    ) {
        let replica = Some(i32::from(offender.as_u16()));
        let detail = why.to_string();
        self.push(
            position,
            "evidence",
            why.as_str(),
            Some(&detail),
            RefusalSubject { replica, ..RefusalSubject::default() },
        );
    }

    /// Adds a refused root. It is stored as an `operator_request`, because the schema has no command kind for
    /// roots.
    pub(crate) fn push_root(&mut self, position: ChangePosition, why: &RootRefusal) {
        self.push(
            position,
            "operator_request",
            why.as_str(),
            Some(&why.to_string()),
            RefusalSubject::default(),
        );
    }

    pub(crate) fn push_malformed(&mut self, position: ChangePosition) {
        self.push(position, "malformed", "malformed", None, RefusalSubject::default());
    }

    /// Counts a refusal. Identical refusals share one row, which has the position of the first.
    fn push(
        &mut self,
        position: ChangePosition,
        command: &'static str,
        reason: &'static str,
        detail: Option<&String>,
        subject: RefusalSubject,
    ) {
        let detail = detail.map(|detail| sanitize_text(detail).chars().take(DETAIL_CHARACTERS_MAX).collect());
        let counted = self.0.entry(RefusalKey { command, reason, detail, subject });
        counted.or_insert(RefusalCount { first: position.ordinal, commands: 0 }).commands += 1;
    }

    /// Stores the block's refusals with one statement.
    pub(crate) async fn insert(self, connection: &mut PgConnection, height: i64) -> Result<(), ApplyError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let column = |of: fn(&RefusalKey) -> String| self.0.keys().map(of).collect::<Vec<_>>();
        let subjects = || self.0.keys().map(|refused| &refused.subject);
        sqlx::query!(
            "INSERT INTO refusals (height, ordinal, commands, command, reason, detail, plan, target, replica)
             SELECT $1, ordinal, commands, command, reason, detail, plan, target, replica
             FROM UNNEST($2::integer[], $3::integer[], $4::text[], $5::text[], $6::text[], $7::bytea[], $8::text[],
                         $9::integer[])
                 AS r (ordinal, commands, command, reason, detail, plan, target, replica)",
            height,
            &self.0.values().map(|counted| counted.first).collect::<Vec<_>>(),
            &self.0.values().map(|counted| counted.commands).collect::<Vec<_>>(),
            &column(|refused| refused.command.to_owned()),
            &column(|refused| refused.reason.to_owned()),
            &self.0.keys().map(|refused| refused.detail.clone()).collect::<Vec<_>>() as &[Option<String>],
            &subjects().map(|subject| subject.plan.clone()).collect::<Vec<_>>() as &[Option<Vec<u8>>],
            &subjects().map(|subject| subject.target.clone()).collect::<Vec<_>>() as &[Option<String>],
            &subjects().map(|subject| subject.replica).collect::<Vec<_>>() as &[Option<i32>],
        )
        .execute(connection)
        .await
        .map_err(StatementError::error_mapper_for_table("refusals"))?;
        Ok(())
    }
}
