# Alerts for Prometheus; docs/runbooks.md says what to do about each.
#
# Scrape all replicas of one cluster, and nothing else, with the job `quorate`: their number gives the quorum. Relays have another job.
# Scrapes and evaluations may be a minute apart. Times fit the default window of 10 s.
#
# - A replica counts as working if it did so at any scrape of a range: min_over_time(...) == 0. So those that restart in turn never seem to be
#   away together.
# - Where all replicas should say the same, their median decides: one that lies or lags neither raises an alert nor hides it.

groups:
  - name: quorate
    rules:
      # A quorum is two thirds of the replicas, rounded up.
      - alert: QuorateQuorumLost
        expr: |
          (count(min_over_time(quorate_works{word="holding"}[2m]) == 0) or vector(0))
            < ceil(2 * count(up{job="quorate"}) / 3)
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "Fewer replicas work than a quorum needs: no plan, stop or resume takes effect"
          runbook_url: docs/runbooks.md#quoratequorumlost

      # Ten minutes in all: longer than a machine takes to restart.
      - alert: QuorateQuorumAtRisk
        expr: |
          count(min_over_time(quorate_works{word="holding"}[5m]) == 0)
            == ceil(2 * count(up{job="quorate"}) / 3)
            < count(up{job="quorate"})
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "Only {{ $value }} replicas work, just a quorum: one more failure stops the cluster"
          runbook_url: docs/runbooks.md#quoratequorumatrisk

      # A head is due every 10 s, and agents call theirs stale after 30 s. If all replicas hold, QuorateQuorumLost says so.
      - alert: QuorateHeadsStale
        expr: max(changes(quorate_head_number[3m])) == 0 and min(quorate_works{word="holding"}) == 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "No new head for 3 minutes, though replicas work: agents apply nothing new"
          runbook_url: docs/runbooks.md#quorateheadsstale

      # An alarm counts for an hour after it was last raised. Evidence does not name the replica here.
      - alert: QuorateReplicaFaulty
        expr: |
          count by (replica, kind) (quorate_alarms unless quorate_alarms offset 1h or quorate_alarms > quorate_alarms offset 1h)
          or count by (kind) (quorate_evidence_total > 0)
        labels:
          severity: page
        annotations:
          summary: >-
            {{ with $labels.replica }}Alarm about {{ . }}{{ else }}Evidence against a replica{{ end -}}
            : {{ $labels.kind }}, known to {{ $value }} of the replicas
          runbook_url: docs/runbooks.md#quoratereplicafaulty

      # Longer than a restart, and than the pattern takes to fade after it.
      - alert: QuorateReplicaNoted
        expr: quantile by (replica) (0.5, quorate_response{response="noted"}) == 1
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.replica }} weakens the committee: `quorate replica show {{ $labels.replica }}` says how"
          runbook_url: docs/runbooks.md#quoratereplicanoted

      - alert: QuorateRemovalProposed
        expr: quantile by (replica) (0.5, quorate_response{response="removal_proposed"}) == 1
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.replica }} has offended repeatedly: the owners should remove it or replace its key"
          runbook_url: docs/runbooks.md#quorateremovalproposed

      - alert: QuorateThreatCritical
        expr: quantile(0.5, quorate_threat_level) == 3
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "More replicas are suspect than the committee bears"
          runbook_url: docs/runbooks.md#quoratethreatcritical

      - alert: QuorateBadLink
        expr: count by (one, other) (quorate_bad_link) > scalar(count(up{job="quorate"})) / 2
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "Messages do not pass between {{ $labels.one }} and {{ $labels.other }}"
          runbook_url: docs/runbooks.md#quoratebadlink

      - alert: QuorateHealthDeclines
        expr: quorate_vital_warning == 1
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $labels.instance }} sees {{ $labels.kind }} get worse{{ with $labels.replica }} for {{ . }}{{ end }}"
          runbook_url: docs/runbooks.md#quoratehealthdeclines

      # Engines export once a minute or more often.
      - alert: QuorateTelemetryStopped
        expr: quantile(0.5, increase(quorate_points_accepted_total[5m])) == 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "No telemetry for 5 minutes: policies see nothing"
          runbook_url: docs/runbooks.md#quoratetelemetrystopped

      # A relay drops what has waited for 10 minutes: this leaves four. What a relay refuses, engines drop sooner.
      - alert: QuorateRelayAway
        expr: |
          sum by (source) (min_over_time(quorate_source_unheard[5m])) > 0
          or quorate_relay_queue_writable == 0
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: >-
            {{ with $labels.source }}A relay that carries source {{ . }} is away or behind for {{ $value }} of the replicas
            {{- else }}Relay {{ $labels.instance }} refuses telemetry, because it cannot write to its queue{{ end }}
          runbook_url: docs/runbooks.md#quoraterelayaway

      # QuorateRelayAway covers relays. The cause can change from one window to the next, so it is not a label here.
      - alert: QuorateSourceUnknown
        expr: count by (source) (max by (source, instance) (quorate_source_unknown{cause!="relay_unconfirmed"})) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "{{ $value }} of the replicas keep losing samples of source {{ $labels.source }}, so they cannot prove its silence"
          runbook_url: docs/runbooks.md#quoratesourceunknown

      # It is 1 from a minute after the plan's issue, and a plan expires after 15 minutes unless its policy says otherwise.
      - alert: QuoratePlanNotApplied
        expr: quantile by (target) (0.5, quorate_plan_unapplied) > 0
        for: 3m
        labels:
          severity: page
        annotations:
          summary: "No agent says what became of the newest plan for {{ $labels.target }}"
          runbook_url: docs/runbooks.md#quorateplannotapplied

      # Operators have 15 minutes unless the policy says otherwise.
      - alert: QuorateApprovalsWaiting
        expr: quantile by (target) (0.5, quorate_approvals_awaited) > 0
        for: 2m
        labels:
          severity: page
        annotations:
          summary: "The newest plan for {{ $labels.target }} waits for operators' approval"
          runbook_url: docs/runbooks.md#quorateapprovalswaiting

      # A replica that lacks only its database is a matter of the alerts on that; 1,000 missing blocks make it unready.
      - alert: QuorateReplicaDown
        expr: |
          up{job="quorate"} == 0
          or quorate_ready == 0
            unless on (instance) (quorate_edge_up{edge="database"} == 0 or quorate_store_lag_heights > 1000)
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Replica {{ $labels.instance }} has been away or not ready for 10 minutes"
          runbook_url: docs/runbooks.md#quoratereplicadown

      - alert: QuorateAgentSilent
        expr: quantile by (target) (0.5, quorate_agent_silent) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "No live agent serves {{ $labels.target }} and can read it"
          runbook_url: docs/runbooks.md#quorateagentsilent

      - alert: QuoratePolicyHalted
        expr: count by (policy) (quorate_policy_hindered{by="halted"})
        for: 1m
        labels:
          severity: page
        annotations:
          summary: "Template {{ $labels.policy }} has halted for all its targets"
          runbook_url: docs/runbooks.md#quoratepolicyhalted

      # After each failure a policy rests longer, an hour at most, so three fit into six hours. After four in a row it gives up.
      - alert: QuoratePlansFailing
        expr: |
          count by (policy) (quorate_policy_hindered{by="keeps_failing"})
          or quantile by (policy) (0.5,
            quorate_policy_plans_judged{effect="worse"} - quorate_policy_plans_judged{effect="worse"} offset 6h
          ) >= 3
          or quantile by (kind) (0.5, increase(quorate_receipts_logged_total{kind=~"refused|partial|reverted"}[1h])) >= 3
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: >-
            {{ with $labels.policy }}Plans of policy {{ . }} keep making things worse
            {{- else }}{{ printf "%.0f" $value }} receipts within an hour say {{ $labels.kind }}{{ end }}
          runbook_url: docs/runbooks.md#quorateplansfailing

      # An upgrade may change tables for half an hour. A replica that lacks 10,000 blocks signs no plans: this comes at half of that.
      - alert: QuoratePostgresBehind
        expr: quorate_store_lag_milliseconds > 30 * 60 * 1000 or quorate_store_lag_heights > 5000
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The database of {{ $labels.instance }} is more than 30 minutes or 5,000 blocks behind"
          runbook_url: docs/runbooks.md#quoratepostgresbehind

      # While Postgres is behind, a journal may take 4 GiB. A forecast needs hours of history, because a journal grows at first and then keeps
      # its size, and is left alone while more than a quarter of the disk is free.
      - alert: QuorateDiskFilling
        expr: |
          quorate_disk_available_bytes < 4 * 2^30
          or quorate_disk_available_bytes < quorate_disk_size_bytes / 4
            and predict_linear(quorate_disk_available_bytes[6h], 24 * 3600) < 0
            and quorate_disk_available_bytes offset 3h
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "The disk with the journal of {{ $labels.instance }} has {{ humanize1024 $value }}B left"
          runbook_url: docs/runbooks.md#quoratediskfilling

      # A command takes four syncs in a row, and a leader has one second.
      - alert: QuorateJournalSlow
        expr: rate(quorate_journal_sync_seconds_total[10m]) / rate(quorate_journal_syncs_total[10m]) > 0.1
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "A sync of the journal of {{ $labels.instance }} takes {{ humanizeDuration $value }} on average"
          runbook_url: docs/runbooks.md#quoratejournalslow

      - alert: QuorateExpires
        expr: quorate_expires_seconds - time() < 21 * 24 * 3600
        labels:
          severity: ticket
        annotations:
          summary: "At {{ $labels.instance }}, the {{ $labels.what }} expires within 21 days"
          runbook_url: docs/runbooks.md#quorateexpires

      - alert: QuorateExpires
        expr: quorate_expires_seconds - time() < 3 * 24 * 3600
        labels:
          severity: page
        annotations:
          summary: "At {{ $labels.instance }}, the {{ $labels.what }} expires within 3 days or has expired"
          runbook_url: docs/runbooks.md#quorateexpires

      # The budget is 1 % of the attempts in 30 days: these rates burn 2 % of it in an hour, or 5 % in six. What is away is tried every 5 to
      # 15 s, so 30 failures take 2 to 8 minutes. Fewer are a restart: a connection that holds is one attempt, however long it holds.
      - alert: QuorateEdgeFailing
        expr: |
          (
            increase(quorate_edge_failures_total[1h]) / increase(quorate_edge_attempts_total[1h]) > 14.4 * 0.01
            and increase(quorate_edge_failures_total[5m]) / increase(quorate_edge_attempts_total[5m]) > 14.4 * 0.01
            or
            increase(quorate_edge_failures_total[6h]) / increase(quorate_edge_attempts_total[6h]) > 6 * 0.01
            and increase(quorate_edge_failures_total[30m]) / increase(quorate_edge_attempts_total[30m]) > 6 * 0.01
          )
          and increase(quorate_edge_failures_total[1h]) > 30
        labels:
          severity: ticket
        annotations:
          summary: "At {{ $labels.instance }}, {{ humanizePercentage $value }} of the attempts on the edge {{ $labels.edge }} fail"
          runbook_url: docs/runbooks.md#quorateedgefailing
