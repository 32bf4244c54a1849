# Tests for alerts.yml. Run them with: promtool test rules dashboards/alerts.test.yml
#
# Each alert has a case in which it fires and a similar case in which it must not, often in the same test. `exp_alerts` lists every
# firing alert with that name.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: A rolling restart of four replicas, each down for two scrapes and starting up at the third, never fires an alert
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
      # A single refused receipt. Each replica counts it again when it replays its journal.
      - {series: 'quorate_receipts_logged_total{kind="refused",instance="r0"}', values: '0+0x5 1+0x3 stale stale 1+0x30'}
      - {series: 'quorate_receipts_logged_total{kind="refused",instance="r1"}', values: '0+0x5 1+0x5 stale stale 1+0x28'}
      - {series: 'quorate_receipts_logged_total{kind="refused",instance="r2"}', values: '0+0x5 1+0x7 stale stale 1+0x26'}
      - {series: 'quorate_receipts_logged_total{kind="refused",instance="r3"}', values: '0+0x5 1+0x9 stale stale 1+0x24'}
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 40m
        exp_samples: []

  - name: Before the upgrade, two of four replicas go down at minute 10, so the other two are `holding`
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
          - exp_labels: {severity: page, basis: scrape_targets}
            exp_annotations:
              summary: "Quorum lost: too few replicas are working, so no plan, stop or resume can take effect"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratequorumlost
      - {alertname: QuorateQuorumAtRisk, eval_time: 25m, exp_alerts: []}
      - {alertname: QuorateHeadsStale, eval_time: 25m, exp_alerts: []}

  - name: Before the upgrade, one of four replicas goes down, and the quorum survives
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
          - exp_labels: {severity: page, basis: scrape_targets}
            exp_annotations:
              summary: "Only 3 replicas are working, the minimum for a quorum: one more failure will stop the cluster"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratequorumatrisk

  - name: Before the upgrade, seven replicas tolerate two failures, so losing one does not put the quorum at risk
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

  - name: Before the upgrade, a single replica is its own quorum and does not page anyone
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x30'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x30'}
    alert_rule_test:
      - {alertname: QuorateQuorumLost, eval_time: 25m, exp_alerts: []}
      - {alertname: QuorateQuorumAtRisk, eval_time: 25m, exp_alerts: []}

  - name: Two of four replicas list a problem, and one invents another with two series
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r1"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r2"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r3"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_problem{kind="unanswered",subject="backlog",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="unanswered",subject="backlog",severity="page",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="unanswered",subject="new",severity="warning",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="unanswered",subject="new",severity="warning",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="unanswered",subject="new",severity="warning",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="unanswered",subject="false",severity="page",instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="unanswered",subject="false",severity="page",copy="2",instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="policy_blind",subject="failing",severity="page",instance="r0"}', values: '7+0x40'}
      - {series: 'quorate_problem{kind="policy_blind",subject="failing",severity="page",instance="r1"}', values: '7+0x40'}
      - {series: 'quorate_problem{kind="policy_blind",subject="failing",severity="page",instance="r2"}', values: '7+0x40'}
    alert_rule_test:
      - alertname: QuorateSymptomUnanswered
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: page, policy: backlog}
            exp_annotations:
              summary: "Policy backlog has a lasting symptom, and the loop cannot do more: run `quorate why backlog`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratesymptomunanswered
      - alertname: QuoratePolicyBlind
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: page, policy: failing}
            exp_annotations:
              summary: "Policy failing has lost an input, so it cannot act: run `quorate why failing`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratepolicyblind

  - name: A party scrapes only its own replica, which sees r3 vanish and then the quorum; only the cause starts a new page
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="replica_down",subject="r3",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="quorum_lost",severity="page",instance="r0"}', values: '_x10 1+0x9 stale'}
      - {series: 'quorate_problem{kind="stalled",severity="page",instance="r0"}', values: '_x10 1+0x9 stale'}
      - {series: 'quorate_problem{kind="unanswered",subject="backlog",severity="page",instance="r0"}', values: '_x10 1+0x30'}
    alert_rule_test:
      - alertname: QuorateQuorumAtRisk
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: page, replica: r3}
            exp_annotations:
              summary: "Replica r3 is down, and one more failure will stop the cluster"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratequorumatrisk
      - {alertname: QuorateQuorumLost, eval_time: 9m, exp_alerts: []}
      - {alertname: QuorateTooFewAnswers, eval_time: 9m, exp_alerts: []}
      - alertname: QuorateQuorumLost
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "Quorum lost: too few replicas are working, so no plan, stop or resume can take effect"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratequorumlost
      - alertname: QuorateQuorumAtRisk
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: page, replica: r3}
            exp_annotations:
              summary: "Replica r3 is down, and one more failure will stop the cluster"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratequorumatrisk
      - {alertname: QuorateHeadsStale, eval_time: 15m, exp_alerts: []}
      - {alertname: QuorateSymptomUnanswered, eval_time: 15m, exp_alerts: []}
      - alertname: QuorateSymptomUnanswered
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: page, policy: backlog}
            exp_annotations:
              summary: "Policy backlog has a lasting symptom, and the loop cannot do more: run `quorate why backlog`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratesymptomunanswered

  - name: Alerts that fire before the quorum is lost at minute 10 continue without a gap, and one whose problem ends at minute 15 ends
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x40'}
      - {series: 'up{job="quorate",instance="r1"}', values: '0+0x40'}
      - {series: 'up{job="quorate",instance="r2"}', values: '0+0x40'}
      - {series: 'up{job="quorate",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_problem{kind="quorum_lost",severity="page",instance="r0"}', values: '_x10 1+0x9 stale'}
      - {series: 'quorate_problem{kind="symptom",subject="a",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="unanswered",subject="b",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="policy_blind",subject="c",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="not_restored",subject="dag/a",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="untracked_pause",subject="dag/b",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="replica_down",subject="r3",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="stalled",severity="page",instance="r0"}', values: '_x8 1+0x32'}
      - {series: 'quorate_problem{kind="threat",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_telemetry",severity="warning",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="symptom",subject="ends",severity="page",instance="r0"}', values: '1+0x14 stale'}
    promql_expr_test:
      # The number of evaluations from minute 10 to minute 29 at which each alert fired.
      - expr: sum by (alertname) (count_over_time(ALERTS{alertstate="firing",alertname!="QuorateReplicaDown"}[19m30s]))
        eval_time: 29m
        exp_samples:
          - {labels: '{alertname="QuorateQuorumLost"}', value: 10}
          - {labels: '{alertname="QuorateSymptom"}', value: 25}
          - {labels: '{alertname="QuorateSymptomUnanswered"}', value: 20}
          - {labels: '{alertname="QuoratePolicyBlind"}', value: 20}
          - {labels: '{alertname="QuorateNotRestored"}', value: 20}
          - {labels: '{alertname="QuorateUntrackedPause"}', value: 20}
          - {labels: '{alertname="QuorateQuorumAtRisk"}', value: 20}
          - {labels: '{alertname="QuorateHeadsStale"}', value: 20}
          - {labels: '{alertname="QuorateThreatCritical"}', value: 20}
          - {labels: '{alertname="QuorateTelemetryStopped"}', value: 20}
          - {labels: '{alertname="QuorateTooFewAnswers"}', value: 20}

  - name: While the quorum is lost, its consequences start no alert, even for a problem that has paged before
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x40'}
      - {series: 'up{job="quorate",instance="r1"}', values: '0+0x40'}
      - {series: 'up{job="quorate",instance="r2"}', values: '0+0x40'}
      - {series: 'up{job="quorate",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_problem{kind="quorum_lost",severity="page",instance="r0"}', values: '_x4 1+0x36'}
      - {series: 'quorate_problem{kind="symptom",subject="a",severity="page",instance="r0"}', values: '1 stale _x2 1+0x36'}
      - {series: 'quorate_problem{kind="unanswered",subject="b",severity="page",instance="r0"}', values: '_x4 1+0x36'}
      - {series: 'quorate_problem{kind="policy_blind",subject="c",severity="page",instance="r0"}', values: '_x4 1+0x36'}
      - {series: 'quorate_problem{kind="not_restored",subject="dag/a",severity="page",instance="r0"}', values: '_x4 1+0x36'}
      - {series: 'quorate_problem{kind="untracked_pause",subject="dag/b",severity="page",instance="r0"}', values: '_x4 1+0x36'}
      - {series: 'quorate_problem{kind="replica_down",subject="r3",severity="page",instance="r0"}', values: '_x4 1+0x36'}
      - {series: 'quorate_problem{kind="stalled",severity="page",instance="r0"}', values: '_x4 1+0x36'}
      - {series: 'quorate_problem{kind="threat",severity="page",instance="r0"}', values: '_x4 1+0x36'}
      - {series: 'quorate_problem{kind="no_telemetry",severity="warning",instance="r0"}', values: '_x4 1+0x36'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname!="QuorateReplicaDown"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="QuorateQuorumLost"}', value: 1}

  - name: A single replica restarts at minute 5, and vanishes with its scrape target at minute 20
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '1+0x4 stale stale 1+0x12 stale'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '0+0x4 stale stale 0+0x12 stale'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x4 stale stale 0+0x12 stale'}
    alert_rule_test:
      - {alertname: QuorateQuorumLost, eval_time: 6m, exp_alerts: []}
      - {alertname: QuorateQuorumLost, eval_time: 8m, exp_alerts: []}
      - alertname: QuorateQuorumLost
        eval_time: 23m
        exp_alerts:
          - exp_labels: {severity: page, basis: no_answer}
            exp_annotations:
              summary: "Prometheus reaches no replica, so nothing shows that the loop is running"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratequorumlost

  - name: Prometheus cannot reach two of four working replicas from minute 10
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r1"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r2"}', values: '4+0x9 stale'}
      - {series: 'quorate_committee_max_faults{instance="r2"}', values: '1+0x9 stale'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x9 stale'}
      - {series: 'quorate_committee_size{instance="r3"}', values: '4+0x9 stale'}
      - {series: 'quorate_committee_max_faults{instance="r3"}', values: '1+0x9 stale'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x9 stale'}
      - {series: 'up{job="quorate",instance="r0"}', values: '1+0x40'}
      - {series: 'up{job="quorate",instance="r1"}', values: '1+0x40'}
      - {series: 'up{job="quorate",instance="r2"}', values: '1+0x9 0+0x30'}
      - {series: 'up{job="quorate",instance="r3"}', values: '1+0x9 0+0x30'}
    alert_rule_test:
      - {alertname: QuorateTooFewAnswers, eval_time: 12m, exp_alerts: []}
      - alertname: QuorateTooFewAnswers
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "Prometheus reaches only 2 of the replicas, too few to rely on their lists of problems"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratetoofewanswers

  - name: The loop stalls, and from minute 10 the cause is an agreed time in the future
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r1"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r2"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r3"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_problem{kind="stalled",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="stalled",severity="page",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="stalled",severity="page",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="time_ahead",severity="page",instance="r0"}', values: '_x10 1+0x30'}
      - {series: 'quorate_problem{kind="time_ahead",severity="page",instance="r1"}', values: '_x10 1+0x30'}
      - {series: 'quorate_problem{kind="time_ahead",severity="page",instance="r2"}', values: '_x10 1+0x30'}
    alert_rule_test:
      - alertname: QuorateHeadsStale
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "No window closes or no head is certified although a quorum is connected: agents get no new plans"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateheadsstale
      - {alertname: QuorateTimeAhead, eval_time: 5m, exp_alerts: []}
      - alertname: QuorateHeadsStale
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "No window closes or no head is certified although a quorum is connected: agents get no new plans"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateheadsstale
      - alertname: QuorateTimeAhead
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "The agreed time is in the future, so no window closes: `quorate status` shows when the loop resumes"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratetimeahead

  - name: One replica has a new alarm and one an old one; three list evidence against r3, which accuses r0
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r1"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r2"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r3"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_problem{kind="alarm",subject="r1",severity="page",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="alarm",subject="r2",severity="warning",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="evidence",subject="r3",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="evidence",subject="r3",severity="page",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="evidence",subject="r3",severity="page",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="evidence",subject="r0",severity="page",instance="r3"}', values: '1+0x40'}
    alert_rule_test:
      - alertname: QuorateReplicaFaulty
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: page, replica: r1, kind: alarm, instance: r1}
            exp_annotations:
              summary: "An alarm at replica r1: run `quorate status`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratereplicafaulty
          - exp_labels: {severity: page, replica: r3, kind: evidence}
            exp_annotations:
              summary: "Evidence against replica r3: run `quorate status`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratereplicafaulty

  - name: Three replicas agree on conduct, and r2 contradicts them on every metric
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r1"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r2"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r3"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_problem{kind="threat",severity="page",instance="r0"}', values: '_x20 1+0x20'}
      - {series: 'quorate_problem{kind="threat",severity="page",instance="r1"}', values: '_x20 1+0x20'}
      - {series: 'quorate_problem{kind="threat",severity="page",instance="r3"}', values: '_x20 1+0x20'}
      - {series: 'quorate_problem{kind="threat",severity="page",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="noted",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r0",response="noted",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_response{replica="r2",response="removal_proposed",instance="r0"}', values: '0+0x19 1+0x20'}
      - {series: 'quorate_bad_link{one="r0",other="r1",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="noted",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r0",response="noted",instance="r1"}', values: '0+0x40'}
      - {series: 'quorate_response{replica="r2",response="removal_proposed",instance="r1"}', values: '0+0x19 1+0x20'}
      - {series: 'quorate_bad_link{one="r0",other="r1",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="noted",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_response{replica="r0",response="noted",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="removal_proposed",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_bad_link{one="r0",other="r3",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r2",response="noted",instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_response{replica="r0",response="noted",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_response{replica="r2",response="removal_proposed",instance="r3"}', values: '0+0x19 1+0x20'}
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
              summary: "Replica r2 shows a pattern of faulty behaviour: run `quorate replica show r2` for details"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratereplicanoted
      - {alertname: QuorateRemovalProposed, eval_time: 10m, exp_alerts: []}
      - alertname: QuorateRemovalProposed
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: ticket, replica: r2}
            exp_annotations:
              summary: "Replica r2 has misbehaved repeatedly: the owners should remove it or replace its key"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateremovalproposed
      - {alertname: QuorateThreatCritical, eval_time: 10m, exp_alerts: []}
      - alertname: QuorateThreatCritical
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "More replicas are suspected of being faulty than the cluster can tolerate"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratethreatcritical
      - {alertname: QuorateBadLink, eval_time: 10m, exp_alerts: []}
      - alertname: QuorateBadLink
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: ticket, one: r0, other: r1}
            exp_annotations:
              summary: "Replicas r0 and r1 cannot exchange messages"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratebadlink
      - {alertname: QuorateHealthDeclines, eval_time: 10m, exp_alerts: []}
      - alertname: QuorateHealthDeclines
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: ticket, kind: vote_delay, replica: r2, instance: r1}
            exp_annotations:
              summary: "Replica r1 reports worsening vote_delay for r2"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratehealthdeclines

  - name: One of four replicas never receives telemetry, and from minute 10 no replica does
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r1"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r2"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r3"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_problem{kind="no_telemetry",severity="warning",instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_telemetry",severity="warning",instance="r0"}', values: '_x10 1+0x30'}
      - {series: 'quorate_problem{kind="no_telemetry",severity="warning",instance="r1"}', values: '_x10 1+0x30'}
      - {series: 'quorate_problem{kind="no_telemetry",severity="warning",instance="r2"}', values: '_x10 1+0x30'}
    alert_rule_test:
      - {alertname: QuorateTelemetryStopped, eval_time: 9m, exp_alerts: []}
      - alertname: QuorateTelemetryStopped
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "No telemetry has arrived for 5 minutes or more: policies have no data to evaluate"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratetelemetrystopped

  - name: One relay is down and another has a full disk; a restarting relay and a healthy relay do not fire the alert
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
              summary: "A relay for source airflow is down or lagging, according to 2 of the replicas"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoraterelayaway
          - exp_labels: {severity: ticket, job: relay, instance: a}
            exp_annotations:
              summary: "Relay a is rejecting telemetry because it cannot write to its queue"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoraterelayaway

  - name: A source stays unknown while the cause changes; a brief loss or a relay problem does not fire this alert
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
              summary: "Samples from source airflow keep getting lost at 1 of the replicas, so they cannot determine whether the source has gone silent"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratesourceunknown

  - name: Three of four replicas report a missing receipt, approval and agent for `pool`; one replica falsely reports the same for `dag`
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r1"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r1"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r2"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r2"}', values: '0+0x40'}
      - {series: 'quorate_committee_size{instance="r3"}', values: '4+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_works{word="holding",instance="r3"}', values: '0+0x40'}
      - {series: 'quorate_problem{kind="no_receipt",subject="pool",severity="warning",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_receipt",subject="pool",severity="warning",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_receipt",subject="pool",severity="warning",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_receipt",subject="dag",severity="warning",instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_agent",subject="pool",severity="warning",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_agent",subject="pool",severity="warning",instance="r1"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_agent",subject="pool",severity="warning",instance="r2"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_agent",subject="dag",severity="warning",instance="r3"}', values: '1+0x40'}
      - {series: 'quorate_approvals_awaited{target="pool",instance="r0"}', values: '2+0x20'}
      - {series: 'quorate_approvals_awaited{target="pool",instance="r1"}', values: '2+0x20'}
      - {series: 'quorate_approvals_awaited{target="pool",instance="r2"}', values: '2+0x20'}
      - {series: 'quorate_approvals_awaited{target="pool",instance="r3"}', values: '0+0x20'}
      - {series: 'quorate_approvals_awaited{target="dag",instance="r0"}', values: '0+0x20'}
      - {series: 'quorate_approvals_awaited{target="dag",instance="r1"}', values: '0+0x20'}
      - {series: 'quorate_approvals_awaited{target="dag",instance="r2"}', values: '0+0x20'}
      - {series: 'quorate_approvals_awaited{target="dag",instance="r3"}', values: '2+0x20'}
    alert_rule_test:
      - {alertname: QuoratePlanNotApplied, eval_time: 2m, exp_alerts: []}
      - alertname: QuoratePlanNotApplied
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: ticket, target: pool}
            exp_annotations:
              summary: "No agent has reported the outcome of the latest plan for pool"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateplannotapplied
      - {alertname: QuorateApprovalsWaiting, eval_time: 1m, exp_alerts: []}
      - alertname: QuorateApprovalsWaiting
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: ticket, target: pool}
            exp_annotations:
              summary: "The latest plan for pool is waiting for operator approval"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateapprovalswaiting
      - {alertname: QuorateAgentSilent, eval_time: 4m, exp_alerts: []}
      - alertname: QuorateAgentSilent
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: ticket, target: pool}
            exp_annotations:
              summary: "Target pool has no live agent that can read it"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateagentsilent

  - name: One replica is down and one is not ready; a database problem alone or a 5-minute outage does not fire the alert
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
              summary: "Replica r0 has been down or not ready for 10 minutes"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratereplicadown
          - exp_labels: {severity: ticket, job: quorate, instance: r1}
            exp_annotations:
              summary: "Replica r1 has been down or not ready for 10 minutes"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratereplicadown

  - name: Objects without a target open a ticket after five minutes
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '1+0x10'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '0+0x10'}
      - {series: 'quorate_problem{kind="unprotected",subject="airflow/dag/*",severity="warning",instance="r0"}', values: '1+0x10'}
    alert_rule_test:
      - {alertname: QuorateUnprotected, eval_time: 4m, exp_alerts: []}
      - alertname: QuorateUnprotected
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: ticket, kind: unprotected, pattern: "airflow/dag/*"}
            exp_annotations:
              summary: "Some of airflow/dag/* may have no target: run `quorate status`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateunprotected

  - name: A halted template pages once, although its symptoms are unanswered
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_works{word="holding",instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_problem{kind="policy_halted",subject="keeps-failing",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="unanswered",subject="keeps-failing",severity="page",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="no_data",subject="silent",severity="warning",instance="r0"}', values: '1+0x40'}
    alert_rule_test:
      - alertname: QuoratePolicyHalted
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: page, policy: keeps-failing}
            exp_annotations:
              summary: "Template keeps-failing has halted for all its targets"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratepolicyhalted
      - {alertname: QuorateSymptomUnanswered, eval_time: 2m, exp_alerts: []}

  - name: Each requested page is an alert, but a template at its cap pages once
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '0+0x40'}
      - {series: 'quorate_works{word="full",instance="r0"}', values: '1+0x40'}
      - {series: 'quorate_problem{kind="symptom",subject="failing@dag/a",severity="page",instance="r0"}', values: '1+0x4 stale'}
      - {series: 'quorate_problem{kind="symptom",subject="failing",severity="page",instance="r0"}', values: '_x5 9+0x35'}
      - {series: 'quorate_problem{kind="pause_cap",subject="failing",severity="page",instance="r0"}', values: '_x5 1+0x35'}
    alert_rule_test:
      - alertname: QuorateSymptom
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: page, policy: failing@dag/a}
            exp_annotations:
              summary: "Policy failing@dag/a has its symptom and asks for a person: run `quorate why failing@dag/a`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratesymptom
      - {alertname: QuoratePauseCap, eval_time: 2m, exp_alerts: []}
      - {alertname: QuorateSymptom, eval_time: 10m, exp_alerts: []}
      - alertname: QuoratePauseCap
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: page, policy: failing}
            exp_annotations:
              summary: "Template failing has reached its cap of failing or paused targets: look for a common cause"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratepausecap

  - name: A page outlasts an outage of the only replica, and ends if the replica then no longer lists it
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '1+0x4 stale _x9 1+0x9'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '0+0x4 stale _x9 0+0x9'}
      - {series: 'quorate_problem{kind="symptom",subject="failing",severity="page",instance="r0"}', values: '1+0x4 stale'}
    alert_rule_test:
      - alertname: QuorateSymptom
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: page, policy: failing}
            exp_annotations:
              summary: "Policy failing has its symptom and asks for a person: run `quorate why failing`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratesymptom
      - {alertname: QuorateSymptom, eval_time: 17m, exp_alerts: []}

  - name: A chat webhook that keeps failing at one replica opens a ticket
    interval: 1m
    input_series:
      - {series: 'quorate_problem{kind="export_failing",subject="r0",severity="warning",instance="r0"}', values: '1+0x20'}
    alert_rule_test:
      - {alertname: QuorateWarning, eval_time: 5m, exp_alerts: []}
      - alertname: QuorateWarning
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: ticket, kind: export_failing}
            exp_annotations:
              summary: "The problem export_failing has lasted for 15 minutes: run `quorate status`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratewarning

  - name: An overdue rollback pages only once the replicas list it as a page
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '1+0x20'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '0+0x20'}
      - {series: 'quorate_works{word="degraded",instance="r0"}', values: '1+0x20'}
      - {series: 'quorate_problem{kind="not_restored",subject="dag/a",severity="warning",instance="r0"}', values: '1+0x9 stale'}
      - {series: 'quorate_problem{kind="not_restored",subject="dag/a",severity="page",instance="r0"}', values: '_x10 1+0x10'}
    alert_rule_test:
      - {alertname: QuorateNotRestored, eval_time: 5m, exp_alerts: []}
      - alertname: QuorateNotRestored
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: page, target: dag/a}
            exp_annotations:
              summary: "A temporary change to dag/a has not been rolled back: run `quorate why dag/a`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratenotrestored

  - name: A pause of unknown origin pages, and so does a replica that keeps restarting, also between its scrapes
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '1+0x20'}
      - {series: 'quorate_committee_max_faults{instance="r0"}', values: '0+0x20'}
      - {series: 'quorate_problem{kind="untracked_pause",subject="dag/a",severity="page",instance="r0"}', values: '1+0x20'}
      - {series: 'quorate_problem{kind="restarting",subject="r0",severity="page",instance="r0"}', values: '1 stale'}
      - {series: 'quorate_problem{kind="disk_full",subject="r0",severity="warning",instance="r0"}', values: '1+0x20'}
    alert_rule_test:
      - alertname: QuorateUntrackedPause
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: page, target: dag/a}
            exp_annotations:
              summary: dag/a is paused, perhaps by quorate, and nothing will resume it
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateuntrackedpause
      - alertname: QuorateReplicaFailing
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: page, kind: restarting, instance: r0}
            exp_annotations:
              summary: The replica at r0 keeps restarting
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratereplicafailing
      - {alertname: QuorateReplicaFailing, eval_time: 10m, exp_alerts: []}

  - name: A failing poll pages although only one replica lists it
    interval: 1m
    input_series:
      - {series: 'quorate_problem{kind="poll_failing",subject="r0",severity="page",instance="r0"}', values: '1+0x5'}
      - {series: 'quorate_problem{kind="poll_failing",subject="r1",severity="warning",instance="r1"}', values: '1+0x5'}
    alert_rule_test:
      - alertname: QuoratePollFailing
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: page, instance: r0}
            exp_annotations:
              summary: "The replica at r0 cannot poll some metrics of its engine: run `quorate status`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratepollfailing

  - name: A pipeline's page and a dead watcher fire from one replica, and a warning does not
    interval: 1m
    input_series:
      - {series: 'quorate_problem{kind="pipeline",subject="orders",severity="page",instance="r0"}', values: '1+0x5'}
      - {series: 'quorate_problem{kind="pipeline",subject="billing",severity="warning",instance="r0"}', values: '1+0x5'}
      - {series: 'quorate_problem{kind="watcher_down",subject="r1",severity="page",instance="r1"}', values: '1+0x5'}
    alert_rule_test:
      - alertname: QuoratePipelineBroken
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: page, kind: pipeline, subject: orders}
            exp_annotations:
              summary: "The pipeline orders needs a person: run `quorate status`"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratepipelinebroken
      - alertname: QuorateWatcherDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: page, instance: r1}
            exp_annotations:
              summary: "The watcher beside the replica at r1 is down, so no pipeline is checked"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratewatcherdown

  - name: A finding without an action fires the alert if most replicas report it, and the runbook link uses the configured base
    interval: 1m
    external_labels: {runbook_base: "https://wiki.example/quorate"}
    input_series:
      - {series: 'quorate_findings_without_action{policy="silent",instance="r0"}', values: '0 0 1 1 0'}
      - {series: 'quorate_findings_without_action{policy="silent",instance="r1"}', values: '0 0 1 1 0'}
      - {series: 'quorate_findings_without_action{policy="silent",instance="r2"}', values: '0 0 1 1 0'}
      - {series: 'quorate_findings_without_action{policy="silent",instance="r3"}', values: '0 0 0 0 0'}
      - {series: 'quorate_findings_without_action{policy="quiet",instance="r0"}', values: '0+0x4'}
      - {series: 'quorate_findings_without_action{policy="quiet",instance="r1"}', values: '0+0x4'}
      - {series: 'quorate_findings_without_action{policy="quiet",instance="r2"}', values: '0+0x4'}
      - {series: 'quorate_findings_without_action{policy="quiet",instance="r3"}', values: '900+0x4'}
    alert_rule_test:
      - {alertname: QuorateFindingWithoutAction, eval_time: 1m, exp_alerts: []}
      - alertname: QuorateFindingWithoutAction
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: ticket, policy: silent}
            exp_annotations:
              summary: "Policy silent has detected its symptom and has no action: run `quorate why silent` for details"
              runbook_url: https://wiki.example/quorate/runbooks.md#quoratefindingwithoutaction
      - {alertname: QuorateFindingWithoutAction, eval_time: 4m, exp_alerts: []}

  - name: A suspended policy, three harmful plans and three refused plans fire the alert; two failures or a missing series do not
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
              summary: "Plans from policy backlog repeatedly made the symptom worse"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateplansfailing
          - exp_labels: {severity: ticket, policy: ingest}
            exp_annotations:
              summary: "Plans from policy ingest repeatedly made the symptom worse"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateplansfailing
          - exp_labels: {severity: ticket, kind: refused}
            exp_annotations:
              summary: "3 agent receipts in the last hour have the outcome refused"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateplansfailing

  - name: One database is 40 minutes behind and one is 6,000 blocks behind; a third is being migrated by an upgrade and does not fire the alert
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
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratepostgresbehind
          - exp_labels: {severity: ticket, instance: r1}
            exp_annotations:
              summary: "The database of r1 is more than 30 minutes or 5,000 blocks behind"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratepostgresbehind

  - name: One disk is nearly full and one will be within a day; a faster-filling but half-empty disk and one steady at 10% free do not fire the alert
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
      # The forecast has been the same since the start, but there is not enough history to use it yet.
      - alertname: QuorateDiskFilling
        eval_time: 120m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: r0}
            exp_annotations:
              summary: "The journal disk of r0 has only 3GiB free"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratediskfilling
      - alertname: QuorateDiskFilling
        eval_time: 240m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: r0}
            exp_annotations:
              summary: "The journal disk of r0 has only 3GiB free"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratediskfilling
          - exp_labels: {severity: ticket, instance: r1}
            exp_annotations:
              summary: "The journal disk of r1 has only 20GiB free"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratediskfilling

  - name: A journal sync takes 200 ms on one replica and 50 ms on another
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
              summary: "Journal syncs on r0 take 200ms on average"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quoratejournalslow

  - name: Only the replica that lists an expiry fires the alert
    interval: 1m
    input_series:
      - {series: 'quorate_committee_size{instance="r0"}', values: '4+0x5'}
      - {series: 'quorate_committee_size{instance="r1"}', values: '4+0x5'}
      - {series: 'quorate_problem{kind="expiring",subject="r0",severity="page",instance="r0"}', values: '1+0x5'}
      - {series: 'quorate_expires_seconds{what="token airflow",instance="r0"}', values: '172800+0x5'}
      - {series: 'quorate_expires_seconds{what="root",instance="r0"}', values: '315360000+0x5'}
      - {series: 'quorate_expires_seconds{what="token airflow",instance="r1"}', values: '172800+0x5'}
    alert_rule_test:
      - alertname: QuorateExpires
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: ticket, instance: r0, what: token airflow}
            exp_annotations:
              summary: "The token airflow on r0 expires within 21 days"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateexpires
          - exp_labels: {severity: page, instance: r0, what: token airflow}
            exp_annotations:
              summary: "The token airflow on r0 expires within 3 days or has expired"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateexpires

  - name: On release 0.2.0, a certificate expires in 20 days, one token in 2 days, another in 22 days, and the root in 10 years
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
              summary: "The certificate on r0 expires within 21 days"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateexpires
          - exp_labels: {severity: ticket, instance: r0, what: token airflow}
            exp_annotations:
              summary: "The token airflow on r0 expires within 21 days"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateexpires
          - exp_labels: {severity: page, instance: r0, what: token airflow}
            exp_annotations:
              summary: "The token airflow on r0 expires within 3 days or has expired"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateexpires

  - name: One dependency fails often for 1 hour and one less often for 6 hours; rare failures and a Postgres restart do not fire the alert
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
              summary: "On r0, 20% of attempts to reach the traces dependency are failing"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateedgefailing
          - exp_labels: {severity: ticket, instance: r1, edge: traces}
            exp_annotations:
              summary: "On r1, 8% of attempts to reach the traces dependency are failing"
              runbook_url: file:///usr/share/doc/quorate/docs/runbooks.md#quorateedgefailing
