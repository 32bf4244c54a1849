//! Sends stops to a real cluster while it changes its epoch.

use std::{env, thread};

use super::{
    EXAMPLE_TARGET_ID, EpochChangeFiles, ManualCluster, REPLICAS, run_with_replicas, start_loaded_cluster,
    submit_unchanged_root, wait_for_epoch,
};

/// Stops the target with the key of one operator, and checks that the cluster has recorded that very request.
fn stop(cluster: &ManualCluster, operator: usize, reason: &str) {
    let key = cluster.layout.operator_key_path(operator);
    let root = cluster.layout.root_path();
    let command = format!(
        "stop --target {EXAMPLE_TARGET_ID} --reason {reason} --root {} --operator-key {}",
        root.display(),
        key.display()
    );
    run_with_replicas(&cluster.http, cluster.directory.path(), &[], &command);
    cluster.wait_for(&format!("the stop {reason}"), || {
        let stops = cluster.status(operator)?.targets.into_iter().flat_map(|target| target.stopped_by);
        stops.filter_map(|stop| stop.reason).find(|shown| shown == reason)
    });
}

#[test]
fn every_stop_that_is_sent_during_an_epoch_change_takes_effect() {
    let wanted = env::var("QUORATE_STOPS").map_or(12, |count| count.parse().expect("it is a number"));
    let (cluster, _engine) = start_loaded_cluster();
    let cluster = &cluster;
    let mut sent = 0;
    let mut epoch = 1;
    while sent < wanted {
        epoch += 1;
        let mut submit = submit_unchanged_root(cluster, &EpochChangeFiles::for_epoch(cluster, epoch));
        let stop_until_next_epoch = |operator| {
            let is_changing =
                |_: &usize| cluster.status(operator).is_none_or(|status| status.epoch.number() < epoch);
            let reasons = (0..).take_while(is_changing).map(|number| format!("{epoch}-{operator}-{number}"));
            reasons.fold(0, |count, reason| {
                stop(cluster, operator, &reason);
                count + 1
            })
        };
        sent += thread::scope(|scope| {
            let operators = Vec::from_iter(
                (0..REPLICAS).map(|operator| scope.spawn(move || stop_until_next_epoch(operator))),
            );
            operators.into_iter().map(|operator| operator.join().expect("every stop succeeds")).sum::<usize>()
        });
        assert!(submit.wait().expect("the child process can be awaited").success());
        (0..REPLICAS).for_each(|index| wait_for_epoch(cluster, index, epoch));
    }
    println!("{sent} stops took effect during {} epoch changes", epoch - 1);
}
