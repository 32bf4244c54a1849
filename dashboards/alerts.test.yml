# Tests of alerts.yml: promtool test rules dashboards/alerts.test.yml
#
# Each alert fires in one case and stays silent in one that is close to it, often beside it in the same test: `exp_alerts` lists all
# that fire under that name.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: Four replicas that restart in turn, each away at two scrapes and starting at the third, raise nothing at any time
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x9 0 0 1+0x30'}
      - {series: 'up{job="quorate",instance="r1"}', values: '1+0x11 0 0 1+0x28'}
      - {series: 'up{job="quorate",instance="r2"}', values: '1+0x13 0 0 1+0x26'}
      - {series: 'up{job="quorate",instance="r3"}', values: '1+0x15 0 0 1+0x24'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x9 stale stale 1 0+0x29'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x11 stale stale 1 0+0x27'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x13 stale stale 1 0+0x25'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x15 stale stale 1 0+0x23'}
      - {series: 'quorate_ready{instance="r0"}', values: '1+0x9 stale stale 0 1+0x29'}
      - {series: 'quorate_ready{instance="r1"}', values: '1+0x11 stale stale 0 1+0x27'}
      - {series: 'quorate_ready{instance="r2"}', values: '1+0x13 stale stale 0 1+0x25'}
      - {series: 'quorate_ready{instance="r3"}', values: '1+0x15 stale stale 0 1+0x23'}
      - {series: 'quorate_head_number{instance="r0"}', values: '0+6x9 stale stale 60 78+6x29'}
      - {series: 'quorate_head_number{instance="r1"}', values: '0+6x11 stale stale 72 90+6x27'}
      - {series: 'quorate_head_number{instance="r2"}', values: '0+6x13 stale stale 84 102+6x25'}
      - {series: 'quorate_head_number{instance="r3"}', values: '0+6x15 stale stale 96 114+6x23'}
      - {series: 'quorate_points_accepted_total{instance="r0"}', values: '0+600x9 stale stale 0+600x30'}
      - {series: 'quorate_points_accepted_total{instance="r1"}', values: '0+600x11 stale stale 0+600x28'}
      - {series: 'quorate_points_accepted_total{instance="r2"}', values: '0+600x13 stale stale 0+600x26'}
      - {series: 'quorate_points_accepted_total{instance="r3"}', values: '0+600x15 stale stale 0+600x24'}
      - {series: 'quorate_source_unheard{source="airflow",instance="r0"}', values: '0+0x9 stale stale 1 0+0x29'}
      - {series: 'quorate_source_unheard{source="airflow",instance="r1"}', values: '0+0x11 stale stale 1 0+0x27'}
      - {series: 'quorate_source_unheard{source="airflow",instance="r2"}', values: '0+0x13 stale stale 1 0+0x25'}
      - {series: 'quorate_source_unheard{source="airflow",instance="r3"}', values: '0+0x15 stale stale 1 0+0x23'}
      # One refused receipt, which each replica counts again when it replays its journal.
      - {series: 'quorate_receipts_logged_total{kind="refused",instance="r0"}', values: '0+0x5 1+0x3 stale stale 1+0x30'}
      - {series: 'quorate_receipts_logged_total{kind="refused",instance="r1"}', values: '0+0x5 1+0x5 stale stale 1+0x28'}
      - {series: 'quorate_receipts_logged_total{kind="refused",instance="r2"}', values: '0+0x5 1+0x7 stale stale 1+0x26'}
      - {series: 'quorate_receipts_logged_total{kind="refused",instance="r3"}', values: '0+0x5 1+0x9 stale stale 1+0x24'}
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 40m
        exp_samples: []

  - name: Two of four replicas are gone from the tenth minute on, so the others hold
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r1"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r2"}', values: '1+0x9 0+0x20'}
      - {series: 'up{job="quorate",instance="r3"}', values: '1+0x9 0+0x20'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x9 1+0x20'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x9 1+0x20'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x9 stale'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x9 stale'}
      - {series: 'quorate_head_number{instance="r0"}', values: '0+6x9 60+0x20'}
    alert_rule_test:
      - {alertname: QuorateQuorumLost, eval_time: 11m, exp_alerts: []}
      - alertname: QuorateQuorumLost
        eval_time: 14m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "Fewer replicas work than a quorum needs: no plan, stop or resume takes effect"
              runbook_url: docs/runbooks.md#quoratequorumlost
      - {alertname: QuorateQuorumAtRisk, eval_time: 25m, exp_alerts: []}
      - {alertname: QuorateHeadsStale, eval_time: 25m, exp_alerts: []}

  - name: One of four replicas is gone, which a quorum survives
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r1"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r2"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r3"}', values: '1+0x9 0+0x20'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x9 stale'}
    alert_rule_test:
      - {alertname: QuorateQuorumLost, eval_time: 25m, exp_alerts: []}
      - {alertname: QuorateQuorumAtRisk, eval_time: 18m, exp_alerts: []}
      - alertname: QuorateQuorumAtRisk
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "Only 3 replicas work, just a quorum: one more failure stops the cluster"
              runbook_url: docs/runbooks.md#quoratequorumatrisk

  - name: Of seven replicas two may fail, so one that is gone puts nothing at risk
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r1"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r2"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r3"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r4"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r5"}', values: '1+0x30'}
      - {series: 'up{job="quorate",instance="r6"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r4"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r5"}', values: '0+0x30'}
    alert_rule_test:
      - {alertname: QuorateQuorumAtRisk, eval_time: 25m, exp_alerts: []}

  - name: A lone replica is its own quorum, which is no reason to page anyone
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x30'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x30'}
    alert_rule_test:
      - {alertname: QuorateQuorumLost, eval_time: 25m, exp_alerts: []}
      - {alertname: QuorateQuorumAtRisk, eval_time: 25m, exp_alerts: []}

  - name: One replica never gets a new head, and from the tenth minute on none does
    interval: 1m
    input_series:
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x30'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x30'}
      - {series: 'quorate_head_number{instance="r0"}', values: '0+6x9 54+0x20'}
      - {series: 'quorate_head_number{instance="r1"}', values: '7+0x30'}
    alert_rule_test:
      - {alertname: QuorateHeadsStale, eval_time: 9m, exp_alerts: []}
      - alertname: QuorateHeadsStale
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "No new head for 3 minutes, though replicas work: agents apply nothing new"
              runbook_url: docs/runbooks.md#quorateheadsstale

  - name: Two replicas raise an alarm and all know of evidence; refused evidence proves nothing
    interval: 1m
    input_series:
      - {series: 'quorate_alarms{replica="r3",kind="other_plan",instance="r0"}', values: '_ _ 1+1x5'}
      - {series: 'quorate_alarms{replica="r3",kind="other_plan",instance="r1"}', values: '_ _ 1+1x5'}
      - {series: 'quorate_evidence_total{kind="double_vote",instance="r0"}', values: '_ _ 1+0x5'}
      - {series: 'quorate_evidence_total{kind="double_vote",instance="r1"}', values: '_ _ 1+0x5'}
      - {series: 'quorate_evidence_total{kind="double_vote",instance="r2"}', values: '_ _ 1+0x5'}
      - {series: 'quorate_evidence_total{kind="double_report",instance="r2"}', values: '0+0x7'}
      - {series: 'quorate_evidence_refused_total{kind="known",instance="r2"}', values: '1+0x7'}
    alert_rule_test:
      - {alertname: QuorateReplicaFaulty, eval_time: 1m, exp_alerts: []}
      - alertname: QuorateReplicaFaulty
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: page, replica: r3, kind: other_plan}
            exp_annotations:
              summary: "Alarm about r3: other_plan, known to 2 of the replicas"
              runbook_url: docs/runbooks.md#quoratereplicafaulty
          - exp_labels: {severity: page, kind: double_vote}
            exp_annotations:
              summary: "Evidence against a replica: double_vote, known to 3 of the replicas"
              runbook_url: docs/runbooks.md#quoratereplicafaulty

  - name: Three replicas agree on conduct, and r2 says otherwise of everything
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="noted",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r0",response="noted",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_response{replica="r2",response="removal_proposed",instance="r0"}', values: '0+0x19 1+0x20'}
      - {series: 'quorate_threat_level{instance="r0"}', values: '2+0x19 3+0x20'}
      - {series: 'quorate_bad_link{one="r0",other="r1",instance="r0"}', values: '1+0x40'}
      - {series: 'up{job="quorate",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="noted",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r0",response="noted",instance="r1"}', values: '0+0x40'}
      - {series: 'quorate_response{replica="r2",response="removal_proposed",instance="r1"}', values: '0+0x19 1+0x20'}
      - {series: 'quorate_threat_level{instance="r1"}', values: '2+0x19 3+0x20'}
      - {series: 'quorate_bad_link{one="r0",other="r1",instance="r1"}', values: '1+0x40'}
      - {series: 'up{job="quorate",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="noted",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_response{replica="r0",response="noted",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="removal_proposed",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_threat_level{instance="r2"}', values: '3+0x40'}
      - {series: 'quorate_bad_link{one="r0",other="r3",instance="r2"}', values: '1+0x40'}
      - {series: 'up{job="quorate",instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="noted",instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r0",response="noted",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_response{replica="r2",response="removal_proposed",instance="r3"}', values: '0+0x19 1+0x20'}
      - {series: 'quorate_threat_level{instance="r3"}', values: '2+0x19 3+0x20'}
      - {series: 'quorate_bad_link{one="r0",other="r1",instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_vital_warning{kind="vote_delay",replica="r2",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_vital_warning{kind="flush_time",instance="r1"}', values: '0+0x40'}
    alert_rule_test:
      - {alertname: QuorateReplicaNoted, eval_time: 10m, exp_alerts: []}
      - alertname: QuorateReplicaNoted
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: ticket, replica: r2}
            exp_annotations:
              summary: "r2 weakens the committee: `quorate replica show r2` says how"
              runbook_url: docs/runbooks.md#quoratereplicanoted
      - {alertname: QuorateRemovalProposed, eval_time: 10m, exp_alerts: []}
      - alertname: QuorateRemovalProposed
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: ticket, replica: r2}
            exp_annotations:
              summary: "r2 has offended repeatedly: the owners should remove it or replace its key"
              runbook_url: docs/runbooks.md#quorateremovalproposed
      - {alertname: QuorateThreatCritical, eval_time: 10m, exp_alerts: []}
      - alertname: QuorateThreatCritical
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "More replicas are suspect than the committee bears"
              runbook_url: docs/runbooks.md#quoratethreatcritical
      - {alertname: QuorateBadLink, eval_time: 10m, exp_alerts: []}
      - alertname: QuorateBadLink
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: ticket, one: r0, other: r1}
            exp_annotations:
              summary: "Messages do not pass between r0 and r1"
              runbook_url: docs/runbooks.md#quoratebadlink
      - {alertname: QuorateHealthDeclines, eval_time: 10m, exp_alerts: []}
      - alertname: QuorateHealthDeclines
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: ticket, kind: vote_delay, replica: r2, instance: r1}
            exp_annotations:
              summary: "r1 sees vote_delay get worse for r2"
              runbook_url: docs/runbooks.md#quoratehealthdeclines

  - name: An alarm that is raised once more counts for another hour, and no longer
    interval: 1m
    input_series:
      - {series: 'quorate_alarms{replica="r3",kind="bad_signature",instance="r0"}', values: '_ 1+0x69 2+0x90'}
    alert_rule_test:
      - {alertname: QuorateReplicaFaulty, eval_time: 65m, exp_alerts: []}
      - alertname: QuorateReplicaFaulty
        eval_time: 75m
        exp_alerts:
          - exp_labels: {severity: page, replica: r3, kind: bad_signature}
            exp_annotations:
              summary: "Alarm about r3: bad_signature, known to 1 of the replicas"
              runbook_url: docs/runbooks.md#quoratereplicafaulty
      - {alertname: QuorateReplicaFaulty, eval_time: 140m, exp_alerts: []}

  - name: One of four replicas never gets telemetry, and from the tenth minute on none does
    interval: 1m
    input_series:
      - {series: 'quorate_points_accepted_total{instance="r0"}', values: '0+60x9 540+0x20'}
      - {series: 'quorate_points_accepted_total{instance="r1"}', values: '0+60x9 540+0x20'}
      - {series: 'quorate_points_accepted_total{instance="r2"}', values: '0+60x9 540+0x20'}
      - {series: 'quorate_points_accepted_total{instance="r3"}', values: '0+0x30'}
    alert_rule_test:
      - {alertname: QuorateTelemetryStopped, eval_time: 9m, exp_alerts: []}
      - alertname: QuorateTelemetryStopped
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "No telemetry for 5 minutes: policies see nothing"
              runbook_url: docs/runbooks.md#quoratetelemetrystopped

  - name: A relay is away and another one's disk is full; one that restarts, and one that writes, are not told of
    interval: 1m
    input_series:
      - {series: 'quorate_source_unheard{source="airflow",instance="r0"}', values: '0+0x9 1+0x20'}
      - {series: 'quorate_source_unheard{source="airflow",instance="r1"}', values: '0+0x9 1+0x20'}
      - {series: 'quorate_source_unheard{source="gateway",instance="r0"}', values: '0+0x9 1 1 1 1 0+0x16'}
      - {series: 'quorate_source_unheard{source="gateway",instance="r1"}', values: '0+0x9 1 1 1 1 0+0x16'}
      - {series: 'quorate_relay_queue_writable{job="relay",instance="a"}', values: '1+0x12 0+0x17'}
      - {series: 'quorate_relay_queue_writable{job="relay",instance="b"}', values: '1+0x30'}
    alert_rule_test:
      - {alertname: QuorateRelayAway, eval_time: 10m, exp_alerts: []}
      - {alertname: QuorateRelayAway, eval_time: 13m, exp_alerts: []}
      - alertname: QuorateRelayAway
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: ticket, source: airflow}
            exp_annotations:
              summary: "A relay that carries source airflow is away or behind for 2 of the replicas"
              runbook_url: docs/runbooks.md#quoraterelayaway
          - exp_labels: {severity: ticket, job: relay, instance: a}
            exp_annotations:
              summary: "Relay a refuses telemetry, because it cannot write to its queue"
              runbook_url: docs/runbooks.md#quoraterelayaway

  - name: A source stays unknown for changing causes; a short loss and a relay do not fire this alert
    interval: 1m
    input_series:
      - {series: 'quorate_source_unknown{source="airflow",cause="late",instance="r0"}', values: '1 1 1 stale'}
      - {series: 'quorate_source_unknown{source="airflow",cause="report_full",instance="r0"}', values: '_ _ _ 1+0x10'}
      - {series: 'quorate_source_unknown{source="shop",cause="late",instance="r0"}', values: '1 1 stale'}
      - {series: 'quorate_source_unknown{source="etl",cause="relay_unconfirmed",instance="r0"}', values: '1+0x13'}
    alert_rule_test:
      - {alertname: QuorateSourceUnknown, eval_time: 4m, exp_alerts: []}
      - alertname: QuorateSourceUnknown
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: ticket, source: airflow}
            exp_annotations:
              summary: "1 of the replicas keep losing samples of source airflow, so they cannot prove its silence"
              runbook_url: docs/runbooks.md#quoratesourceunknown

  - name: Three of four replicas miss a receipt, an approval and an agent of `pool`; of `dag`, one lies
    interval: 1m
    input_series:
      - {series: 'quorate_plan_unapplied{target="pool",instance="r0"}', values: '1+0x20'}
      - {series: 'quorate_plan_unapplied{target="pool",instance="r1"}', values: '1+0x20'}
      - {series: 'quorate_plan_unapplied{target="pool",instance="r2"}', values: '1+0x20'}
      - {series: 'quorate_plan_unapplied{target="pool",instance="r3"}', values: '0+0x20'}
      - {series: 'quorate_plan_unapplied{target="dag",instance="r0"}', values: '0+0x20'}
      - {series: 'quorate_plan_unapplied{target="dag",instance="r1"}', values: '0+0x20'}
      - {series: 'quorate_plan_unapplied{target="dag",instance="r2"}', values: '0+0x20'}
      - {series: 'quorate_plan_unapplied{target="dag",instance="r3"}', values: '1+0x20'}
      - {series: 'quorate_approvals_awaited{target="pool",instance="r0"}', values: '2+0x20'}
      - {series: 'quorate_approvals_awaited{target="pool",instance="r1"}', values: '2+0x20'}
      - {series: 'quorate_approvals_awaited{target="pool",instance="r2"}', values: '2+0x20'}
      - {series: 'quorate_approvals_awaited{target="pool",instance="r3"}', values: '0+0x20'}
      - {series: 'quorate_approvals_awaited{target="dag",instance="r0"}', values: '0+0x20'}
      - {series: 'quorate_approvals_awaited{target="dag",instance="r1"}', values: '0+0x20'}
      - {series: 'quorate_approvals_awaited{target="dag",instance="r2"}', values: '0+0x20'}
      - {series: 'quorate_approvals_awaited{target="dag",instance="r3"}', values: '2+0x20'}
      - {series: 'quorate_agent_silent{target="pool",instance="r0"}', values: '1+0x20'}
      - {series: 'quorate_agent_silent{target="pool",instance="r1"}', values: '1+0x20'}
      - {series: 'quorate_agent_silent{target="pool",instance="r2"}', values: '1+0x20'}
      - {series: 'quorate_agent_silent{target="pool",instance="r3"}', values: '0+0x20'}
      - {series: 'quorate_agent_silent{target="dag",instance="r0"}', values: '0+0x20'}
      - {series: 'quorate_agent_silent{target="dag",instance="r1"}', values: '0+0x20'}
      - {series: 'quorate_agent_silent{target="dag",instance="r2"}', values: '0+0x20'}
      - {series: 'quorate_agent_silent{target="dag",instance="r3"}', values: '1+0x20'}
    alert_rule_test:
      - {alertname: QuoratePlanNotApplied, eval_time: 2m, exp_alerts: []}
      - alertname: QuoratePlanNotApplied
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: page, target: pool}
            exp_annotations:
              summary: "No agent says what became of the newest plan for pool"
              runbook_url: docs/runbooks.md#quorateplannotapplied
      - {alertname: QuorateApprovalsWaiting, eval_time: 1m, exp_alerts: []}
      - alertname: QuorateApprovalsWaiting
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: page, target: pool}
            exp_annotations:
              summary: "The newest plan for pool waits for operators' approval"
              runbook_url: docs/runbooks.md#quorateapprovalswaiting
      - {alertname: QuorateAgentSilent, eval_time: 4m, exp_alerts: []}
      - alertname: QuorateAgentSilent
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: ticket, target: pool}
            exp_annotations:
              summary: "No live agent serves pool and can read it"
              runbook_url: docs/runbooks.md#quorateagentsilent

  - name: One replica is gone and one is not ready; others lack only their database, or were away for five minutes
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="r0"}', values: '0+0x20'}
      - {series: 'up{job="quorate",instance="r1"}', values: '1+0x20'}
      - {series: 'up{job="quorate",instance="r2"}', values: '1+0x20'}
      - {series: 'up{job="quorate",instance="r3"}', values: '1+0x20'}
      - {series: 'up{job="quorate",instance="r4"}', values: '1 0+0x4 1+0x14'}
      - {series: 'quorate_ready{job="quorate",instance="r1"}', values: '0+0x20'}
      - {series: 'quorate_ready{job="quorate",instance="r2"}', values: '0+0x20'}
      - {series: 'quorate_ready{job="quorate",instance="r3"}', values: '0+0x20'}
      - {series: 'quorate_edge_up{edge="database",instance="r1"}', values: '1+0x20'}
      - {series: 'quorate_edge_up{edge="traces",instance="r1"}', values: '0+0x20'}
      - {series: 'quorate_edge_up{edge="database",instance="r2"}', values: '0+0x20'}
      - {series: 'quorate_edge_up{edge="database",instance="r3"}', values: '1+0x20'}
      - {series: 'quorate_store_lag_heights{instance="r1"}', values: '3+0x20'}
      - {series: 'quorate_store_lag_heights{instance="r3"}', values: '2000+0x20'}
    alert_rule_test:
      - {alertname: QuorateReplicaDown, eval_time: 9m, exp_alerts: []}
      - alertname: QuorateReplicaDown
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: ticket, job: quorate, instance: r0}
            exp_annotations:
              summary: "Replica r0 has been away or not ready for 10 minutes"
              runbook_url: docs/runbooks.md#quoratereplicadown
          - exp_labels: {severity: ticket, job: quorate, instance: r1}
            exp_annotations:
              summary: "Replica r1 has been away or not ready for 10 minutes"
              runbook_url: docs/runbooks.md#quoratereplicadown

  - name: One template has halted, and another policy has only never seen its series
    interval: 1m
    input_series:
      - {series: 'quorate_policy_hindered{policy="keeps-failing",by="halted",instance="r0"}', values: '1+0x5'}
      - {series: 'quorate_policy_hindered{policy="silent",by="never_seen",instance="r0"}', values: '1+0x5'}
    alert_rule_test:
      - alertname: QuoratePolicyHalted
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: page, policy: keeps-failing}
            exp_annotations:
              summary: "Template keeps-failing has halted for all its targets"
              runbook_url: docs/runbooks.md#quoratepolicyhalted

  - name: A policy has given up, one failed three times and agents refused three plans; two failures, and a series never seen, are usual
    interval: 1m
    input_series:
      - {series: 'quorate_policy_hindered{policy="backlog",by="keeps_failing",instance="r0"}', values: '1+0x400'}
      - {series: 'quorate_policy_hindered{policy="silent",by="never_seen",instance="r0"}', values: '1+0x400'}
      - {series: 'quorate_policy_plans_judged{policy="ingest",target="dag",effect="worse",instance="r0"}', values: '5+0x99 6+0x99 7+0x99 8+0x100'}
      - {series: 'quorate_policy_plans_judged{policy="route",target="api",effect="worse",instance="r0"}', values: '5+0x99 6+0x99 7+0x200'}
      - {series: 'quorate_policy_plans_judged{policy="route",target="api",effect="better",instance="r0"}', values: '0+1x400'}
      - {series: 'quorate_receipts_logged_total{kind="refused",instance="r0"}', values: '0+0x369 1+0x9 2+0x9 3+0x10'}
      - {series: 'quorate_receipts_logged_total{kind="partial",instance="r0"}', values: '0+0x369 1+0x9 2+0x20'}
      - {series: 'quorate_receipts_logged_total{kind="applied",instance="r0"}', values: '0+1x400'}
    alert_rule_test:
      - alertname: QuoratePlansFailing
        eval_time: 400m
        exp_alerts:
          - exp_labels: {severity: ticket, policy: backlog}
            exp_annotations:
              summary: "Plans of policy backlog keep making things worse"
              runbook_url: docs/runbooks.md#quorateplansfailing
          - exp_labels: {severity: ticket, policy: ingest}
            exp_annotations:
              summary: "Plans of policy ingest keep making things worse"
              runbook_url: docs/runbooks.md#quorateplansfailing
          - exp_labels: {severity: ticket, kind: refused}
            exp_annotations:
              summary: "3 receipts within an hour say refused"
              runbook_url: docs/runbooks.md#quorateplansfailing

  - name: One database is 40 minutes behind and one 6,000 blocks; a third is being changed by an upgrade
    interval: 1m
    input_series:
      - {series: 'quorate_store_lag_milliseconds{instance="r0"}', values: '2400000+0x30'}
      - {series: 'quorate_store_lag_heights{instance="r0"}', values: '900+0x30'}
      - {series: 'quorate_store_lag_milliseconds{instance="r1"}', values: '60000+0x30'}
      - {series: 'quorate_store_lag_heights{instance="r1"}', values: '6000+0x30'}
      - {series: 'quorate_store_lag_milliseconds{instance="r2"}', values: '0+60000x30'}
      - {series: 'quorate_store_lag_heights{instance="r2"}', values: '0+40x30'}
    alert_rule_test:
      - {alertname: QuoratePostgresBehind, eval_time: 4m, exp_alerts: []}
      - alertname: QuoratePostgresBehind
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: r0}
            exp_annotations:
              summary: "The database of r0 is more than 30 minutes or 5,000 blocks behind"
              runbook_url: docs/runbooks.md#quoratepostgresbehind
          - exp_labels: {severity: ticket, instance: r1}
            exp_annotations:
              summary: "The database of r1 is more than 30 minutes or 5,000 blocks behind"
              runbook_url: docs/runbooks.md#quoratepostgresbehind

  - name: One disk is nearly full and one will be within a day; one fills faster but is half empty, and one stands at a tenth
    interval: 1m
    input_series:
      - {series: 'quorate_disk_available_bytes{instance="r0"}', values: '3221225472+0x240'}
      - {series: 'quorate_disk_size_bytes{instance="r0"}', values: '107374182400+0x240'}
      - {series: 'quorate_disk_available_bytes{instance="r1"}', values: '25769803776-17895697x240'}
      - {series: 'quorate_disk_size_bytes{instance="r1"}', values: '107374182400+0x240'}
      - {series: 'quorate_disk_available_bytes{instance="r2"}', values: '53687091200-40000000x240'}
      - {series: 'quorate_disk_size_bytes{instance="r2"}', values: '107374182400+0x240'}
      - {series: 'quorate_disk_available_bytes{instance="r3"}', values: '10737418240+0x240'}
      - {series: 'quorate_disk_size_bytes{instance="r3"}', values: '107374182400+0x240'}
    alert_rule_test:
      - {alertname: QuorateDiskFilling, eval_time: 14m, exp_alerts: []}
      # The forecast is the same from the beginning, on too little history.
      - alertname: QuorateDiskFilling
        eval_time: 120m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: r0}
            exp_annotations:
              summary: "The disk with the journal of r0 has 3GiB left"
              runbook_url: docs/runbooks.md#quoratediskfilling
      - alertname: QuorateDiskFilling
        eval_time: 240m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: r0}
            exp_annotations:
              summary: "The disk with the journal of r0 has 3GiB left"
              runbook_url: docs/runbooks.md#quoratediskfilling
          - exp_labels: {severity: ticket, instance: r1}
            exp_annotations:
              summary: "The disk with the journal of r1 has 20GiB left"
              runbook_url: docs/runbooks.md#quoratediskfilling

  - name: A sync takes 200 ms at one replica and 50 ms at another
    interval: 1m
    input_series:
      - {series: 'quorate_journal_sync_seconds_total{instance="r0"}', values: '0+12x40'}
      - {series: 'quorate_journal_syncs_total{instance="r0"}', values: '0+60x40'}
      - {series: 'quorate_journal_sync_seconds_total{instance="r1"}', values: '0+3x40'}
      - {series: 'quorate_journal_syncs_total{instance="r1"}', values: '0+60x40'}
    alert_rule_test:
      - {alertname: QuorateJournalSlow, eval_time: 9m, exp_alerts: []}
      - alertname: QuorateJournalSlow
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: r0}
            exp_annotations:
              summary: "A sync of the journal of r0 takes 200ms on average"
              runbook_url: docs/runbooks.md#quoratejournalslow

  - name: At day 0 a certificate has 20 days left, a token 2, another token 22 and the root ten years
    interval: 1m
    input_series:
      - {series: 'quorate_expires_seconds{what="certificate",instance="r0"}', values: '1728000+0x5'}
      - {series: 'quorate_expires_seconds{what="token airflow",instance="r0"}', values: '172800+0x5'}
      - {series: 'quorate_expires_seconds{what="token agent",instance="r0"}', values: '1900800+0x5'}
      - {series: 'quorate_expires_seconds{what="root",instance="r0"}', values: '315360000+0x5'}
    alert_rule_test:
      - alertname: QuorateExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: r0, what: certificate}
            exp_annotations:
              summary: "At r0, the certificate expires within 21 days"
              runbook_url: docs/runbooks.md#quorateexpires
          - exp_labels: {severity: ticket, instance: r0, what: token airflow}
            exp_annotations:
              summary: "At r0, the token airflow expires within 21 days"
              runbook_url: docs/runbooks.md#quorateexpires
          - exp_labels: {severity: page, instance: r0, what: token airflow}
            exp_annotations:
              summary: "At r0, the token airflow expires within 3 days or has expired"
              runbook_url: docs/runbooks.md#quorateexpires

  - name: An edge fails often for an hour and one less often for six; one rarely fails, and one Postgres was restarted
    interval: 1m
    input_series:
      - {series: 'quorate_edge_attempts_total{edge="traces",instance="r0"}', values: '0+60x400'}
      - {series: 'quorate_edge_failures_total{edge="traces",instance="r0"}', values: '0+0x339 0+12x60'}
      - {series: 'quorate_edge_attempts_total{edge="traces",instance="r1"}', values: '0+50x400'}
      - {series: 'quorate_edge_failures_total{edge="traces",instance="r1"}', values: '0+4x400'}
      - {series: 'quorate_edge_attempts_total{edge="traces",instance="r2"}', values: '0+50x400'}
      - {series: 'quorate_edge_failures_total{edge="traces",instance="r2"}', values: '0+1x400'}
      - {series: 'quorate_edge_attempts_total{edge="database",instance="r3"}', values: '1+0x397 13 14 14'}
      - {series: 'quorate_edge_failures_total{edge="database",instance="r3"}', values: '0+0x397 12 12 12'}
    alert_rule_test:
      - alertname: QuorateEdgeFailing
        eval_time: 400m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: r0, edge: traces}
            exp_annotations:
              summary: "At r0, 20% of the attempts on the edge traces fail"
              runbook_url: docs/runbooks.md#quorateedgefailing
          - exp_labels: {severity: ticket, instance: r1, edge: traces}
            exp_annotations:
              summary: "At r1, 8% of the attempts on the edge traces fail"
              runbook_url: docs/runbooks.md#quorateedgefailing
