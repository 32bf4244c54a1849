//! The test harness: replicas that serve signed documents, an in-memory target, and an agent that connects
//! them.

use super::*;
use quorate_knowledge::log::command::SharedBody;

pub(super) fn slots_state(slots: u32) -> DesiredState {
    DesiredState::Slots { slots }
}

/// Returns the fixture plan, issued one second ago.
pub(super) fn just_issued_plan() -> Plan {
    let now = wall_clock();
    Plan {
        issued_at: now.minus(Millis::from_secs(1)),
        not_before: now.minus(Millis::from_secs(1)),
        expires_at: now.plus(Millis::from_secs(900)),
        ..plan()
    }
}

pub(super) fn just_issued_head(number: u64, mode: Mode, plan: &Plan) -> Head {
    Head { time: wall_clock(), ..head_listing_plan(number, mode, plan) }
}

/// A mock target. A function determines its resulting state each time it is set.
#[derive(Clone)]
pub(super) struct ScriptedTarget {
    pub(super) state: Arc<Mutex<DesiredState>>,
    pub(super) changes: Arc<Mutex<Vec<(ApplyGoal, PlanAttempt)>>>,
    pub(super) resulting_state: fn(DesiredState, ApplyGoal) -> Option<DesiredState>,
    pub(super) error: fn() -> ActuatorError,
}

impl ScriptedTarget {
    pub(super) fn new(
        state: DesiredState,
        resulting_state: fn(DesiredState, ApplyGoal) -> Option<DesiredState>,
    ) -> Self {
        let error = || ActuatorError::Pool("it refuses".to_owned());
        Self { state: Arc::new(Mutex::new(state)), changes: Arc::default(), resulting_state, error }
    }

    pub(super) fn accepting_all_changes(state: DesiredState) -> Self {
        Self::new(state, |wanted, _| Some(wanted))
    }

    pub(super) fn state(&self) -> DesiredState {
        *self.state.lock().expect("the lock is not poisoned")
    }
}

impl Actuator for ScriptedTarget {
    async fn read(&self, _: &Plan) -> Result<DesiredState, ActuatorError> {
        Ok(self.state())
    }

    async fn set(
        &self,
        plan: &Certified<Plan>,
        aim: ApplyGoal,
        attempt: PlanAttempt,
    ) -> Result<(), ActuatorError> {
        self.changes.lock().expect("the lock is not poisoned").push((aim, attempt));
        let landed = (self.resulting_state)(aim.target_state_for(plan.document()), aim);
        let landed = landed.ok_or_else(self.error)?;
        *self.state.lock().expect("the lock is not poisoned") = landed;
        Ok(())
    }
}

/// Four mock replicas that serve the same heads and plans.
pub(super) struct MockReplicaCluster {
    pub(super) feed: Option<watch::Sender<Arc<Feed>>>,
    pub(super) receipts: mpsc::Receiver<ControlCommand>,
    pub(super) addresses: Vec<String>,
    pub(super) servers: Vec<JoinHandle<()>>,
}

pub(super) async fn serve(routes: Router) -> (String, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let server = tokio::spawn(async move { drop(axum::serve(listener, routes).await) });
    (format!("http://{address}"), server)
}

impl MockReplicaCluster {
    pub(super) async fn start() -> Self {
        Self::start_losing_commands(0).await
    }

    /// Starts replicas that accept their first `lost` submissions but never commit them, as before a crash.
    pub(super) async fn start_losing_commands(lost: usize) -> Self {
        let (feed, seen) = watch::channel(Arc::new(Feed::new(verified_root(), [target()])));
        let (commands, receipts) = mpsc::channel(100);
        let (api, mut submissions) = api_with_feed(seen);
        let waiting = api.submitter.pending_documents().clone();
        tokio::spawn(async move {
            for _ in 0..lost {
                let _ = submissions.next().await.expect("the servers run").answer.send(Ok(()));
            }
            while let Some(CommandSubmission { command, answer, .. }) = submissions.next().await {
                let (digest, encoded) = (command.digest(), command);
                let command = ControlCommand::decode(encoded.head(), &SharedBody::new(encoded.body()))
                    .expect("the value is valid");
                waiting.mark_ordered([digest]);
                if commands.send(command).await.is_err() {
                    break;
                }
                // A client that already has enough responses may have stopped waiting.
                let _ = answer.send(Ok(()));
            }
        });
        let (mut addresses, mut servers) = (Vec::new(), Vec::new());
        for _ in 0..4 {
            let (address, server) = serve(router(api.clone())).await;
            addresses.push(address);
            servers.push(server);
        }
        Self { feed: Some(feed), receipts, addresses, servers }
    }

    pub(super) fn publish(&self, plan: &Plan, head: &Head) {
        self.feed.as_ref().expect("it runs").send_modify(|feed| {
            let feed = Arc::make_mut(feed);
            feed.log_plan(certified_plan(plan));
            feed.publish_head(certified_head(head));
        });
    }

    pub(super) fn publish_head(&self, head: &Head) {
        let feed = self.feed.as_ref().expect("it runs");
        feed.send_modify(|feed| {
            Arc::make_mut(feed).publish_head(certified_head(head));
        });
    }

    pub(super) async fn next_receipt(&mut self) -> Receipt {
        match self.receipts.recv().await {
            Some(ControlCommand::Receipt { envelope }) => {
                let cluster = committee().cluster();
                VerifiedReceipt::verify(&envelope, &agent_key().public(), cluster)
                    .expect("replicas queue verified receipts only")
                    .receipt()
                    .clone()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Waits for the receipt whose counter is `counter`, and skips all other receipts. Earlier receipts can
    /// arrive again, because the agent sends each one to several replicas.
    pub(super) async fn receipt_with_counter(&mut self, counter: u64) -> Receipt {
        loop {
            let receipt = self.next_receipt().await;
            if receipt.counter == counter {
                return receipt;
            }
        }
    }

    /// Stops the replicas' servers and closes their connections.
    pub(super) fn kill(&mut self) {
        self.feed = None;
        for server in self.servers.drain(..) {
            server.abort();
        }
    }
}

pub(super) struct AgentUnderTest {
    pub(super) events: mpsc::Receiver<AgentEvent>,
    pub(super) stop: oneshot::Sender<()>,
    pub(super) task: JoinHandle<Result<(), AgentError>>,
}

pub(super) fn settings(addresses: &[String], directory: &Path, stale_after: Millis) -> AgentSettings {
    let replicas = AgentReplicaClient::new(HttpClient::new(), addresses, committee().size());
    AgentSettings {
        trust: TrustConfig {
            roots: fixtures::roots(),
            target: target(),
            shard: Shard::new(0),
            stale_after,
            clock_tolerance: Millis::from_secs(30),
        },
        key: agent_key(),
        replicas: replicas.expect("the addresses are distinct"),
        state_folder: directory.join("state"),
        envelopes_folder: Some(directory.join("envelopes")),
    }
}

pub(super) fn start(settings: AgentSettings, target: &ScriptedTarget) -> AgentUnderTest {
    start_with_actuator(settings, |_| target.clone())
}

/// Starts an agent whose actuator has access to the event channel, so that it can count unread events.
pub(super) fn start_with_actuator<A: Actuator + 'static>(
    settings: AgentSettings,
    actuator: impl FnOnce(&mpsc::Sender<AgentEvent>) -> A,
) -> AgentUnderTest {
    let (sender, events) = mpsc::channel(100);
    let (stop, stopped) = oneshot::channel();
    let actuator = actuator(&sender);
    let agent = Agent::open(settings, actuator, sender).expect("the state directory is not locked");
    let task = tokio::spawn(agent.run(async { drop(stopped.await) }));
    AgentUnderTest { events, stop, task }
}

impl AgentUnderTest {
    /// Waits for the next event for which `pick` returns `Some`.
    pub(super) async fn wait_for<T>(&mut self, pick: impl Fn(&AgentEvent) -> Option<T>) -> T {
        loop {
            let event = self.events.recv().await.expect("the agent runs");
            if let Some(picked) = pick(&event) {
                return picked;
            }
        }
    }

    pub(super) async fn stop(self) {
        self.stop.send(()).expect("the agent listens");
        drop(self.events);
        self.task.await.expect("it does not panic").expect("the agent exits cleanly");
    }
}

/// Waits until the agent exits because of `proof`, which shows that the quorum signed conflicting documents.
pub(super) async fn expect_stop_on_contradiction(agent: AgentUnderTest, proof: &Equivocation) {
    let AgentUnderTest { mut events, stop: _stop, task } = agent;
    let reported = loop {
        if let AgentEvent::Equivocation { contradiction, .. } =
            events.recv().await.expect("the agent emits the event before it exits")
        {
            break contradiction;
        }
    };
    let listening = tokio::spawn(async move { while events.recv().await.is_some() {} });
    match task.await.expect("it does not panic") {
        Err(AgentError::Equivocation { contradiction, .. }) => {
            assert_eq!((contradiction, reported), (proof.digest(), proof.digest()));
        }
        other => panic!("{other:?}"),
    }
    listening.await.expect("the task exits when the event channel closes");
}
