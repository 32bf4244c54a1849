# Prometheus alerting rules. docs/runbooks.md has a runbook for each alert.
#
# Scrape replicas of one cluster under the job `quorate`: all of them, or only your own. Use a different job for relays. Scrape and evaluation
# intervals can be up to 1 minute. The durations assume the default window of 10 s.
#
# Runbook links start with the external label `runbook_base`: the URL of your copy of the docs directory, without a trailing slash. The default is
# the copy that the package installs. alertmanager.yml is an example of how to route these alerts.
#
# - The replicas decide what pages and after how long, and export that as `quorate_problem`. The recording rules merge their lists as
#   `quorate status` does.
# - When all replicas should report the same value, the rules use the median. One faulty or lagging replica can then neither trigger nor
#   suppress an alert.

groups:
  - name: quorate
    rules:
      - record: quorate:answers
        expr: count(count by (instance) (quorate_committee_size))

      - record: quorate:max_faults
        expr: ceil(quantile(0.5, max by (instance) (quorate_committee_max_faults)))

      # f + 1 replicas must list a problem. If fewer than 2f + 1 answer, fewer suffice, so that f replicas still cannot hide it.
      - record: quorate:needed
        expr: clamp(quorate:answers - quorate:max_faults, 1, scalar(quorate:max_faults) + 1)

      - record: quorate:problem
        expr: count by (kind, subject) (count by (kind, subject, instance) (quorate_problem)) >= scalar(quorate:needed)

      - record: quorate:no_answer
        expr: absent(quorate_committee_size)

      # An outage is no recovery, so the pages about policies and targets last until a replica has had time to list them again.
      - record: quorate:paging
        expr: |
          count by (kind, subject) (count by (kind, subject, instance) (quorate_problem{severity="page"})) >= scalar(quorate:needed)
          or max by (kind, subject) (quorate:paging{kind=~"symptom|unanswered|policy_.*|pause_cap|not_restored|untracked_pause"})
            and on () max_over_time(quorate:no_answer[90s])

      # The reasons why the loop is stopped. Their consequences end a few windows after them.
      - record: quorate:stopped
        expr: max by (kind) (max_over_time(quorate:paging{kind=~"quorum_lost|time_ahead|stalled"}[1m]))

      # While the loop is stopped, its consequences start no new alert. An alert that already fires continues, because ending it would report a
      # recovery. The rule's own previous result shows which those are.
      - record: quorate:started_paging
        expr: |
          quorate:paging and quorate:started_paging
          or quorate:paging unless (
            quorate:paging{kind="replica_down"} and on () quorate:stopped{kind="quorum_lost"}
            or quorate:paging{kind=~"stalled|threat"} and on () quorate:stopped{kind!="stalled"}
            or quorate:paging{kind=~"symptom|unanswered|policy_blind|not_restored|untracked_pause"} and on () quorate:stopped
          )

      - alert: QuorateQuorumLost
        expr: max(quorate:paging{kind="quorum_lost"})
        labels:
          severity: page
        annotations:
          summary: "Quorum lost: too few replicas are working, so no plan, stop or resume can take effect"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratequorumlost'

      # A replica that is gone lists no problems. 2 minutes are enough for a restart.
      - alert: QuorateQuorumLost
        expr: absent(quorate_works)
        for: 2m
        labels:
          severity: page
          basis: no_answer
        annotations:
          summary: "Prometheus reaches no replica, so nothing shows that the loop is running"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratequorumlost'

      # A party that scrapes only its own replica gets all the answers that it asks for.
      - alert: QuorateTooFewAnswers
        expr: |
          count(count by (instance) (quorate_works)) < 2 * quorate:max_faults + 1 < scalar(count(up{job="quorate"}))
          unless on () (quorate:stopped{kind="quorum_lost"} unless on () ALERTS{alertname="QuorateTooFewAnswers",alertstate="firing"})
        for: 5m
        labels:
          severity: page
        annotations:
          summary: "Prometheus reaches only {{ $value }} of the replicas, too few to rely on their lists of problems"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratetoofewanswers'

      - alert: QuorateQuorumAtRisk
        expr: max by (replica) (label_replace(quorate:started_paging{kind="replica_down"}, "replica", "$1", "subject", "(.*)"))
        labels:
          severity: page
        annotations:
          summary: "Replica {{ $labels.replica }} is down, and one more failure will stop the cluster"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratequorumatrisk'

      - alert: QuorateTimeAhead
        expr: max(quorate:paging{kind="time_ahead"})
        labels:
          severity: page
        annotations:
          summary: "The agreed time is in the future, so no window closes: `quorate status` shows when the loop resumes"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratetimeahead'

      - alert: QuorateHeadsStale
        expr: max(quorate:started_paging{kind="stalled"})
        labels:
          severity: page
        annotations:
          summary: "No window closes or no head is certified although a quorum is connected: agents get no new plans"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateheadsstale'

      # A template is one alert, however many of its instances have the problem.
      - alert: QuorateSymptomUnanswered
        expr: |
          max by (policy) (label_replace(quorate:started_paging{kind="unanswered"}, "policy", "$1", "subject", "(.*)"))
          unless on (policy) max by (policy) (label_replace(quorate:paging{kind="policy_halted"}, "policy", "$1", "subject", "(.*)"))
        labels:
          severity: page
        annotations:
          summary: "Policy {{ $labels.policy }} has a lasting symptom, and the loop cannot do more: run `quorate why {{ $labels.policy }}`"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratesymptomunanswered'

      - alert: QuoratePolicyBlind
        expr: max by (policy) (label_replace(quorate:started_paging{kind="policy_blind"}, "policy", "$1", "subject", "(.*)"))
        labels:
          severity: page
        annotations:
          summary: "Policy {{ $labels.policy }} has lost an input, so it cannot act: run `quorate why {{ $labels.policy }}`"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratepolicyblind'

      # Only the replica that raises an alarm can observe it, so it needs no confirmation.
      - alert: QuorateReplicaFaulty
        expr: |
          max by (replica, kind, instance) (label_replace(
            quorate_problem{kind="alarm",severity="page"} or quorate:paging{kind="evidence"}, "replica", "$1", "subject", "(.*)"
          ))
        labels:
          severity: page
        annotations:
          summary: "{{ if eq $labels.kind `alarm` }}An alarm at{{ else }}Evidence against{{ end }} replica {{ $labels.replica }}: run `quorate status`"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratereplicafaulty'

      # Only its own replica lists these, so they need no confirmation. A replica that restarts misses scrapes.
      - alert: QuorateReplicaFailing
        expr: max by (kind, instance) (max_over_time(quorate_problem{kind=~"restarting|disk_full",severity="page"}[5m]))
        labels:
          severity: page
        annotations:
          summary: "The replica at {{ $labels.instance }} {{ if eq $labels.kind `restarting` }}keeps restarting{{ else }}has almost no disk space left{{ end }}"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratereplicafailing'

      # Only the replica beside the watcher lists these two.
      - alert: QuoratePipelineBroken
        expr: max by (kind, subject) (quorate_problem{kind=~"pipeline|engine",severity="page"})
        labels:
          severity: page
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.subject }} needs a person: run `quorate status`"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratepipelinebroken'

      - alert: QuorateWatcherDown
        expr: max by (instance) (quorate_problem{kind="watcher_down",severity="page"})
        labels:
          severity: page
        annotations:
          summary: "The watcher beside the replica at {{ $labels.instance }} is down, so no pipeline is checked"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratewatcherdown'

      # Only the replica beside the poller lists it.
      - alert: QuoratePollFailing
        expr: max by (instance) (quorate_problem{kind="poll_failing",severity="page"})
        labels:
          severity: page
        annotations:
          summary: "The replica at {{ $labels.instance }} cannot poll some metrics of its engine: run `quorate status`"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratepollfailing'

      # 15 minutes is longer than a restart plus the time that the resulting pattern takes to decay.
      - alert: QuorateReplicaNoted
        expr: quantile by (replica) (0.5, quorate_response{response="noted"}) == 1
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "Replica {{ $labels.replica }} shows a pattern of faulty behaviour: run `quorate replica show {{ $labels.replica }}` for details"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratereplicanoted'

      - alert: QuorateRemovalProposed
        expr: quantile by (replica) (0.5, quorate_response{response="removal_proposed"}) == 1
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: "Replica {{ $labels.replica }} has misbehaved repeatedly: the owners should remove it or replace its key"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateremovalproposed'

      - alert: QuorateThreatCritical
        expr: max(quorate:started_paging{kind="threat"})
        labels:
          severity: page
        annotations:
          summary: "More replicas are suspected of being faulty than the cluster can tolerate"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratethreatcritical'

      - alert: QuorateBadLink
        expr: count by (one, other) (quorate_bad_link) >= scalar(quorate:needed)
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "Replicas {{ $labels.one }} and {{ $labels.other }} cannot exchange messages"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratebadlink'

      - alert: QuorateHealthDeclines
        expr: quorate_vital_warning == 1
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: "Replica {{ $labels.instance }} reports worsening {{ $labels.kind }}{{ with $labels.replica }} for {{ . }}{{ end }}"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratehealthdeclines'

      # QuoratePolicyBlind pages for the policies that would act.
      - alert: QuorateTelemetryStopped
        expr: |
          max(quorate:problem{kind="no_telemetry"})
          unless on () (quorate:stopped unless on () ALERTS{alertname="QuorateTelemetryStopped",alertstate="firing"})
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "No telemetry has arrived for 5 minutes or more: policies have no data to evaluate"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratetelemetrystopped'

      # A relay drops data that has been queued for 10 minutes. This alert fires after 6, which leaves 4 to react.
      # If a relay rejects data, the engines drop it sooner than that.
      - alert: QuorateRelayAway
        expr: |
          sum by (source) (min_over_time(quorate_source_unheard[5m])) > 0
          or quorate_relay_queue_writable == 0
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: >-
            {{ with $labels.source }}A relay for source {{ . }} is down or lagging, according to {{ $value }} of the replicas
            {{- else }}Relay {{ $labels.instance }} is rejecting telemetry because it cannot write to its queue{{ end }}
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoraterelayaway'

      # QuorateRelayAway covers relay problems. The cause can change from one window to the next, so it is not a label here.
      - alert: QuorateSourceUnknown
        expr: count by (source) (max by (source, instance) (quorate_source_unknown{cause!="relay_unconfirmed"})) > 0
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "Samples from source {{ $labels.source }} keep getting lost at {{ $value }} of the replicas, so they cannot determine whether the source has gone silent"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratesourceunknown'

      # The problem is listed one minute after the plan is issued. QuorateSymptomUnanswered pages if the symptom lasts.
      - alert: QuoratePlanNotApplied
        expr: max by (target) (label_replace(quorate:problem{kind="no_receipt"}, "target", "$1", "subject", "(.*)"))
        for: 3m
        labels:
          severity: ticket
        annotations:
          summary: "No agent has reported the outcome of the latest plan for {{ $labels.target }}"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateplannotapplied'

      # Operators have 15 minutes to approve a plan unless its policy overrides that.
      - alert: QuorateApprovalsWaiting
        expr: quantile by (target) (0.5, quorate_approvals_awaited) > 0
        for: 2m
        labels:
          severity: ticket
        annotations:
          summary: "The latest plan for {{ $labels.target }} is waiting for operator approval"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateapprovalswaiting'

      # A replica is also not ready if its database is down or more than 1,000 blocks behind. The database alerts cover those cases.
      - alert: QuorateReplicaDown
        expr: |
          up{job="quorate"} == 0
          or quorate_ready == 0
            unless on (instance) (quorate_edge_up{edge="database"} == 0 or quorate_store_lag_heights > 1000)
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Replica {{ $labels.instance }} has been down or not ready for 10 minutes"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratereplicadown'

      - alert: QuorateAgentSilent
        expr: max by (target) (label_replace(quorate:problem{kind=~"no_agent|target_unreadable"}, "target", "$1", "subject", "(.*)"))
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "Target {{ $labels.target }} has no live agent that can read it"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateagentsilent'

      - alert: QuorateUnprotected
        expr: max by (kind, pattern) (label_replace(quorate:problem{kind=~"pattern_unlisted|unprotected"}, "pattern", "$1", "subject", "(.*)"))
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "Some of {{ $labels.pattern }} may have no target: run `quorate status`"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateunprotected'

      # Only its own replica lists a failing export, so that needs no confirmation.
      - alert: QuorateWarning
        expr: |
          count by (kind) (
            quorate:problem{kind=~"agent_failing|contested|contradicted|outside_limits"} or quorate_problem{kind="export_failing"}
          )
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: "The problem {{ $labels.kind }} has lasted for 15 minutes: run `quorate status`"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratewarning'

      - alert: QuoratePolicyHalted
        expr: max by (policy) (label_replace(quorate:paging{kind="policy_halted"}, "policy", "$1", "subject", "(.*)"))
        labels:
          severity: page
        annotations:
          summary: "Template {{ $labels.policy }} has halted for all its targets"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratepolicyhalted'

      # Each instance of a template is an alert of its own, unless the template is at its cap on paused targets.
      - alert: QuorateSymptom
        expr: |
          max by (policy) (label_replace(quorate:started_paging{kind="symptom"}, "policy", "$1", "subject", "(.*)"))
          unless on (policy) max by (policy) (label_replace(quorate:paging{kind="pause_cap"}, "policy", "$1", "subject", "(.*)"))
        labels:
          severity: page
        annotations:
          summary: "Policy {{ $labels.policy }} has its symptom and asks for a person: run `quorate why {{ $labels.policy }}`"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratesymptom'

      - alert: QuorateNotRestored
        expr: max by (target) (label_replace(quorate:started_paging{kind="not_restored"}, "target", "$1", "subject", "(.*)"))
        labels:
          severity: page
        annotations:
          summary: "A temporary change to {{ $labels.target }} has not been rolled back: run `quorate why {{ $labels.target }}`"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratenotrestored'

      - alert: QuorateUntrackedPause
        expr: max by (target) (label_replace(quorate:started_paging{kind="untracked_pause"}, "target", "$1", "subject", "(.*)"))
        labels:
          severity: page
        annotations:
          summary: "{{ $labels.target }} is paused, perhaps by quorate, and nothing will resume it"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateuntrackedpause'

      - alert: QuoratePauseCap
        expr: max by (policy) (label_replace(quorate:paging{kind="pause_cap"}, "policy", "$1", "subject", "(.*)"))
        labels:
          severity: page
        annotations:
          summary: "Template {{ $labels.policy }} has reached its cap of failing or paused targets: look for a common cause"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratepausecap'

      # A policy without an action makes no plan, so only this alert brings its finding to a person, unless it pages or is a goal's witness.
      # Its own `for` has already filtered out brief symptoms. A template is one alert, however many of its targets have the symptom.
      - alert: QuorateFindingWithoutAction
        expr: floor(quantile by (policy) (0.5, quorate_findings_without_action)) > 0
        labels:
          severity: ticket
        annotations:
          summary: "Policy {{ $labels.policy }} has detected its symptom and has no action: run `quorate why {{ $labels.policy }}` for details"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratefindingwithoutaction'

      # A policy backs off for longer after each failure, up to 1 hour, so three failures fit into 6 hours. After four consecutive failures,
      # the policy is suspended.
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
            {{ with $labels.policy }}Plans from policy {{ . }} repeatedly made the symptom worse
            {{- else }}{{ printf "%.0f" $value }} agent receipts in the last hour have the outcome {{ $labels.kind }}{{ end }}
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateplansfailing'

      # Schema migrations during an upgrade can take 30 minutes. A replica stops signing plans when its database is 10,000 blocks behind, so this
      # alert fires at half of that.
      - alert: QuoratePostgresBehind
        expr: quorate_store_lag_milliseconds > 30 * 60 * 1000 or quorate_store_lag_heights > 5000
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: "The database of {{ $labels.instance }} is more than 30 minutes or 5,000 blocks behind"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratepostgresbehind'

      # While Postgres is behind, the journal can grow to 4 GiB. The forecast needs hours of history, because a new journal grows at first and
      # then levels off. The forecast is ignored while more than 25% of the disk is free.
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
          summary: "The journal disk of {{ $labels.instance }} has only {{ humanize1024 $value }}B free"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratediskfilling'

      # Committing a command takes four sequential syncs, and the leader timeout is 1 s.
      - alert: QuorateJournalSlow
        expr: rate(quorate_journal_sync_seconds_total[10m]) / rate(quorate_journal_syncs_total[10m]) > 0.1
        for: 10m
        labels:
          severity: ticket
        annotations:
          summary: "Journal syncs on {{ $labels.instance }} take {{ humanizeDuration $value }} on average"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratejournalslow'

      # The replica's list decides whether this fires, and the time selects what expires. Replicas of release 0.2.0 have no list.
      - alert: QuorateExpires
        expr: |
          quorate_expires_seconds - time() < 21 * 24 * 3600
          unless on (instance) (quorate_committee_size unless on (instance) quorate_problem{kind="expiring"})
        labels:
          severity: ticket
        annotations:
          summary: "The {{ $labels.what }} on {{ $labels.instance }} expires within 21 days"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateexpires'

      - alert: QuorateExpires
        expr: |
          quorate_expires_seconds - time() < 3 * 24 * 3600
          unless on (instance) (quorate_committee_size unless on (instance) quorate_problem{kind="expiring",severity="page"})
        labels:
          severity: page
        annotations:
          summary: "The {{ $labels.what }} on {{ $labels.instance }} expires within 3 days or has expired"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateexpires'

      # The error budget is 1% of attempts over 30 days. These burn rates use 2% of it in 1 hour, or 5% in 6 hours. An unreachable dependency is
      # retried every 5 to 15 s, so 30 failures take 2 to 8 minutes. Requiring more than 30 keeps a restart from firing the alert: a healthy
      # connection counts as one attempt however long it lasts, so even a few failures produce a high ratio.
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
          summary: "On {{ $labels.instance }}, {{ humanizePercentage $value }} of attempts to reach the {{ $labels.edge }} dependency are failing"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quorateedgefailing'

  # Replicas of release 0.2.0 export no list of problems. These rules watch their quorum until the first one is upgraded. A quorum is two thirds of
  # the replicas, rounded up. A replica counts as working if it was not `holding` in one scrape of the range, so a rolling restart fires neither.
  - name: quorate-before-upgrade
    rules:
      - alert: QuorateQuorumLost
        expr: |
          (count(min_over_time(quorate_works{word="holding"}[2m]) == 0) or vector(0))
            < ceil(2 * count(up{job="quorate"}) / 3)
          and on () quorate_works unless on () quorate_committee_size
        for: 1m
        labels:
          severity: page
          basis: scrape_targets
        annotations:
          summary: "Quorum lost: too few replicas are working, so no plan, stop or resume can take effect"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratequorumlost'

      - alert: QuorateQuorumAtRisk
        expr: |
          count(min_over_time(quorate_works{word="holding"}[5m]) == 0)
            == ceil(2 * count(up{job="quorate"}) / 3)
            < count(up{job="quorate"})
          unless on () quorate_committee_size
        for: 5m
        labels:
          severity: page
          basis: scrape_targets
        annotations:
          summary: "Only {{ $value }} replicas are working, the minimum for a quorum: one more failure will stop the cluster"
          runbook_url: '{{ or $externalLabels.runbook_base "file:///usr/share/doc/quorate/docs" }}/runbooks.md#quoratequorumatrisk'
