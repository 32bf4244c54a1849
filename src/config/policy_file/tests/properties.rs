//! Property tests: a genesis round-trips through its policy file, and no input makes the parser panic.

use super::*;

fn any_duration(most: u64) -> impl Strategy<Value = Millis> {
    (0..=most).prop_map(Millis::new)
}

fn any_controls() -> impl Strategy<Value = PolicyControls> {
    let mode = prop_oneof![Just(PolicyMode::Act), Just(PolicyMode::Shadow)];
    let if_worse = prop_oneof![Just(IfWorse::Rollback), Just(IfWorse::Keep)];
    let limits = (proptest::option::of(1u32..4), proptest::option::of(1u32..9));
    let judged = prop_oneof![Just(SuccessCriterion::BySymptom), Just(SuccessCriterion::ByNothing)];
    let effect = (judged, if_worse, proptest::option::of(1u32..=1000));
    (mode, limits, any_direction(), any_direction(), effect).prop_map(|(mode, limits, up, down, effect)| {
        let (max_step, plans_per_hour) = limits;
        let (judged, if_worse, changing_milli) = effect;
        PolicyControls {
            mode,
            max_step,
            plans_per_hour,
            changing_milli,
            up,
            down,
            judged,
            if_worse,
            fallback: None,
            approvals: Approvals::NONE,
        }
    })
}

fn any_direction() -> impl Strategy<Value = DirectionLimits> {
    let way = prop_oneof![Just(DirectionState::Open), Just(DirectionState::Paused)];
    (way, proptest::option::of(1u32..100), any_duration(3_600_000), 0u32..2).prop_map(
        |(way, slots_per_hour, after_reversal, dead_band)| DirectionLimits {
            way,
            slots_per_hour,
            after_reversal,
            dead_band,
        },
    )
}

/// Returns the policy settings in `controls` that are valid for the action `change`.
fn controls_valid_for(controls: PolicyControls, change: ActionKind) -> PolicyControls {
    match change {
        ActionKind::AddSlots(slots) => {
            let max_step = controls.max_step.map(|most| most.max(slots.unsigned_abs()));
            PolicyControls { max_step, ..controls }
        }
        ActionKind::SetSlots(_) | ActionKind::Scale => controls,
        ActionKind::Pause
        | ActionKind::Resume
        | ActionKind::ResumeManualPause
        | ActionKind::Retry
        | ActionKind::Choose(_)
        | ActionKind::Notify => {
            let PolicyControls { mode, plans_per_hour, changing_milli, judged, if_worse, .. } = controls;
            PolicyControls {
                mode,
                plans_per_hour,
                changing_milli,
                judged,
                if_worse,
                ..PolicyControls::ACTING
            }
        }
    }
}

fn any_action() -> impl Strategy<Value = PolicyAction> {
    let change = prop_oneof![
        prop_oneof![-3i32..0, 1i32..4].prop_map(ActionKind::AddSlots),
        (2u32..13).prop_map(ActionKind::SetSlots),
        Just(ActionKind::Pause),
        Just(ActionKind::Resume),
        Just(ActionKind::Retry),
        Just(ActionKind::Choose(ShortName::new("v11").expect("a valid name"))),
        Just(ActionKind::Notify),
    ];
    let risk = prop_oneof![Just(Risk::Low), Just(Risk::Medium), Just(Risk::High)];
    let on_stale = prop_oneof![Just(OnStale::Hold), Just(OnStale::Rollback)];
    let risk = (risk, any_approvals());
    (change, any_duration(3_600_000), 20_000u64..80_000_000, risk, on_stale, 1u64..1 << 40, any_controls())
        .prop_map(|(change, cooldown, expiry, (risk, approvals), on_stale, within, controls)| PolicyAction {
            target: TargetId::new(match change {
                ActionKind::AddSlots(_) | ActionKind::SetSlots(_) | ActionKind::Scale => "pool",
                ActionKind::Pause | ActionKind::Resume | ActionKind::ResumeManualPause => "switch",
                ActionKind::Retry => "tasks",
                ActionKind::Choose(_) => "version",
                ActionKind::Notify => "people",
            })
            .expect("a valid name"),
            change,
            cooldown,
            expiry: Millis::new(expiry).plus(approvals.within),
            risk,
            on_stale: if matches!(change, ActionKind::Retry | ActionKind::Notify) {
                OnStale::Hold
            } else {
                on_stale
            },
            verify_within: Millis::new(within),
            controls: PolicyControls {
                approvals: match risk {
                    Risk::Low if approvals.needed < 3 => Approvals::NONE,
                    Risk::Low | Risk::Medium | Risk::High => approvals,
                },
                ..controls_valid_for(controls, change)
            },
            witnesses: Vec::new(),
        })
}

fn any_approvals() -> impl Strategy<Value = Approvals> {
    let of_owner = prop_oneof![Just(OwnersApproval::Optional), Just(OwnersApproval::Required)];
    (2u32..=64, 1u64..6_000_000, of_owner).prop_map(|(needed, within, of_owner)| Approvals {
        needed,
        within: Millis::new(within),
        of_owner,
    })
}

fn any_condition() -> impl Strategy<Value = Condition> {
    let bound = -1_000_000_000_000_000_000i128..1_000_000_000_000_000_000;
    prop_oneof![
        (any::<bool>(), bound, 1i128..1_000_000_000_000, any_duration(1 << 40)).prop_map(
            |(above, enter, apart, hold)| Condition::Threshold {
                side: if above { ThresholdSide::Above } else { ThresholdSide::Below },
                enter: Quantity::from_nanos(enter),
                leave: Quantity::from_nanos(if above { enter - apart } else { enter + apart }),
                hold,
            }
        ),
        (1000u32..=1_000_000).prop_map(|after_milli_intervals| Condition::Absence { after_milli_intervals }),
        any_capacity(),
        any_detection(),
        any_expression(),
    ]
}

fn any_detection() -> impl Strategy<Value = Condition> {
    let beside = |statistic| {
        "\\PC{1,40}".prop_map(move |name| Indicator {
            selector: Selector { source: None, name, attributes: Default::default() },
            statistic,
            combine: SeriesAggregation::Sum,
        })
    };
    let unusual = [
        DetectorSpec::Novelty,
        DetectorSpec::Holt,
        DetectorSpec::Range,
        DetectorSpec::LevelShift,
        DetectorSpec::Outlier,
        DetectorSpec::Tuned { unusual: TunableDetector::Novelty, sensitivity: Sensitivity::Low },
        DetectorSpec::Auto,
        DetectorSpec::Tuned { unusual: TunableDetector::Auto, sensitivity: Sensitivity::Low },
        DetectorSpec::Tuned { unusual: TunableDetector::Outlier, sensitivity: Sensitivity::High },
    ];
    let lasting = prop_oneof![
        (1i128..1_000_000_000, beside(Statistic::Increase)).prop_map(|(objective, of)| {
            DetectorSpec::BurnRate { objective: Quantity::from_nanos(objective), of }
        }),
        (any::<i64>(), 1u64..=2_592_000_000).prop_map(|(limit, within)| {
            DetectorSpec::Limit { limit: Quantity::from_i64(limit), within: Millis::new(within) }
        }),
        beside(Statistic::Last).prop_map(|backlog| DetectorSpec::Stall { backlog }),
    ];
    prop_oneof![
        proptest::sample::select(unusual.to_vec()).prop_map(|detection| (detection, Millis::ZERO)),
        (lasting, any_duration(1 << 40)),
    ]
    .prop_map(|(detection, hold)| Condition::Detection { detection: Box::new(detection), hold })
}

/// Generates expressions that refer to a policy named `other`.
fn any_expression() -> impl Strategy<Value = Condition> {
    let expression = quorate_documents::policy::expression::testing::any_expression();
    (expression, any_duration(1 << 40), ["\\PC{1,40}", "\\PC{1,40}"]).prop_map(|(expression, hold, names)| {
        let other = |name| Indicator {
            selector: Selector { source: None, name, attributes: Default::default() },
            statistic: Statistic::P90,
            combine: SeriesAggregation::Max,
        };
        let others = names.map(other).to_vec();
        Condition::Expression { expression: Box::new(expression), others, hold }
    })
}

fn any_capacity() -> impl Strategy<Value = Condition> {
    let spans = (1u64..=3_600_000, any_duration(3_600_000), any_duration(3_600_000), any_duration(3_600_000));
    let names = ("\\PC{1,40}", "\\PC{1,40}", "\\PC{1,40}");
    (names, 1u32..=1000, spans).prop_map(|(names, utilization_milli, (drain, lead, smooth, keep))| {
        let indicator = |name, statistic| Indicator {
            selector: Selector { source: None, name, attributes: Default::default() },
            statistic,
            combine: SeriesAggregation::Sum,
        };
        Condition::Capacity(Box::new(CapacityModelSpec {
            work: indicator(names.0, Statistic::Increase),
            completions: indicator(names.1, Statistic::Increase),
            backlog: indicator(names.2, Statistic::Last),
            utilization_milli,
            drain: Millis::new(drain),
            lead,
            smooth,
            keep,
        }))
    })
}

fn any_policy() -> impl Strategy<Value = Policy> {
    let value = prop_oneof![
        any::<String>().prop_map(AttributeValue::Text),
        any::<i64>().prop_map(AttributeValue::Integer),
        any::<bool>().prop_map(AttributeValue::Bool),
    ];
    let statistic = prop_oneof![
        Just(Statistic::Last),
        Just(Statistic::Min),
        Just(Statistic::Max),
        Just(Statistic::Mean),
        Just(Statistic::Increase)
    ];
    let combine =
        prop_oneof![Just(SeriesAggregation::Sum), Just(SeriesAggregation::Min), Just(SeriesAggregation::Max)];
    let source =
        proptest::option::of("[a-z./:]{1,9}".prop_map(|name| SourceId::new(name).expect("a valid name")));
    let attributes = proptest::collection::btree_map(any::<String>(), value, 0..4);
    let indicator = (source, "\\PC{1,40}", attributes, statistic, combine).prop_map(
        |(source, name, attributes, statistic, combine)| Indicator {
            selector: Selector { source, name, attributes: attributes.into_iter().collect() },
            statistic,
            combine,
        },
    );
    (indicator, any_condition(), proptest::option::of(any_action())).prop_map(
        |(mut indicator, condition, mut action)| {
            if let Condition::Detection { detection, .. } = &condition
                && detection.extra_indicator().is_some()
            {
                indicator.statistic = Statistic::Increase;
            }
            if let Condition::Capacity(_) = condition {
                indicator.statistic = Statistic::Increase;
                if let Some(action) = &mut action {
                    action.change = ActionKind::Scale;
                    action.target = TargetId::new("pool").expect("a valid name");
                }
            }
            Policy { name: String::new(), indicator, condition, action, for_each: None, over: None }
        },
    )
}

fn any_conservation_check() -> impl Strategy<Value = Policy> {
    let source = "[a-z./:]{1,9}".prop_map(|name| SourceId::new(name).expect("a valid name"));
    let attributes = || {
        proptest::collection::btree_map(any::<String>(), any::<i64>().prop_map(AttributeValue::Integer), 0..3)
    };
    let terms = [(); 3].map(|()| ("\\PC{1,40}", attributes()));
    (source, terms, 0_i128..1 << 90, 10_000_u64..=3_600_000).prop_map(|(source, terms, tolerance, over)| {
        let [selector, outflow, stock] = terms.map(|(name, attributes)| {
            let attributes = attributes.into_iter().collect();
            Selector { source: Some(source.clone()), name, attributes }
        });
        let (tolerance, over) = (Quantity::from_nanos(tolerance), Millis::new(over));
        Policy {
            name: String::new(),
            indicator: Indicator {
                selector,
                statistic: Statistic::Increase,
                combine: SeriesAggregation::Sum,
            },
            condition: Condition::Conservation { outflow, stock, tolerance, over },
            action: None,
            for_each: None,
            over: None,
        }
    })
}

proptest! {
    #[test]
    fn a_genesis_round_trips_through_its_policy_file(
        policies in proptest::collection::vec(any_policy(), 0..5),
        checks in proptest::collection::vec(any_conservation_check(), 0..3),
        sources in proptest::collection::btree_map(
            "[a-z./:]{1,9}".prop_map(|name| SourceId::new(name).expect("a valid name")), "\\PC{1,30}", 0..4),
    ) {
        let file = PolicyFile::parse("good.toml", VALID_POLICY_TOML).expect("the file is valid");
        let mut genesis: Genesis = file.genesis(&genesis_defaults_for(&file)).expect("every target has an agent");
        let pool = genesis.targets.iter_mut().find(|target| matches!(target.kind, TargetKind::Pool { .. }));
        pool.expect("there is a pool").seen = checks.iter().map(|check| check.indicator.selector.clone()).collect();
        genesis.policies = [policies, checks].concat();
        for (index, policy) in genesis.policies.iter_mut().enumerate() {
            policy.name = format!("p{index}");
        }
        genesis.policies.insert(0, Policy { name: "other".to_owned(), ..file.policies()[0].clone() });
        let can_witness = |policy: &&Policy| {
            policy.action.is_none() && !matches!(policy.condition, Condition::Capacity(_))
        };
        let witness = genesis.policies.last().filter(can_witness).map(|witness| witness.name.clone());
        for action in genesis.policies.iter_mut().filter_map(|policy| policy.action.as_mut()) {
            action.witnesses.extend(witness.clone());
        }
        let owned = |(id, owner)| BoundSource { id, owner };
        genesis.sources = sources.into_iter().map(owned).collect();
        let text = policy_text(&genesis);
        let read = PolicyFile::parse("written.toml", &text);
        let read = read.map_err(|error| TestCaseError::fail(format!("{error}\n{text}")))?;
        prop_assert_eq!(read.genesis(&GenesisDefaults::default()).expect("the text contains the agent keys"), genesis);
    }

    #[test]
    fn no_text_makes_the_parser_panic(
        at in 0usize..VALID_POLICY_TOML.len(), cut in 0usize..12, instead in "[\\PC\n\"{}=\\[\\]]{0,8}",
    ) {
        let mut text: Vec<char> = VALID_POLICY_TOML.chars().collect();
        let end = (at + cut).min(text.len());
        text.splice(at..end, instead.chars());
        let text: String = text.into_iter().collect();
        if let Err(error) = PolicyFile::parse("broken.toml", &text) {
            prop_assert!(!error.message().is_empty());
        }
    }
}
