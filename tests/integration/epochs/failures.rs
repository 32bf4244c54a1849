//! Tests epoch changes combined with other failures: a restore from backup, a departing replica that holds
//! the only certificate, an unneeded recovery root, a second recovery, and a frozen replica.

use std::{
    fs,
    process::Command,
    sync::{Arc, Mutex},
};

use super::{
    EpochChangeFiles, Height, ManualCluster, move_to_epoch, poll_until_some, run_in, run_with_replicas,
    sign_and_submit_to, start_loaded_cluster, wait_for_epoch,
};
use crate::{
    harness::{
        fixture::sign_envelope,
        http, journal,
        processes::{Signal, send_signal},
    },
    on_call::start_chat_server,
};
use quorate_config::key_file::read_secret_key;
use quorate_cycle::EpochEndProof;
use quorate_documents::root::{ROOT_TYPE, RecoveryPoint, Root};
use quorate_replica::Membership;
use quorate_types::{Digest, Epoch};

#[test]
fn an_epoch_that_committed_no_block_can_be_recovered() {
    let (mut cluster, _engine) = start_loaded_cluster();
    // r3 stops first, so that it has committed nothing that a recovery would discard.
    cluster.kill(3);
    let height = cluster.status(0).expect("the replica is running").height;
    cluster.wait_for("a later block", || {
        cluster.status(0).filter(|it| it.height.number() > height.number() + 2)
    });
    (0..3).for_each(|index| cluster.kill(index));
    // Two of four replicas are no quorum, so epoch 2 commits nothing.
    for next in [2, 3] {
        let change = EpochChangeFiles::for_epoch(&cluster, next);
        let close = format!("cluster close next.toml --epoch {} --config replica.toml", next - 1);
        for index in 0..2 {
            run_in(&cluster.layout.replica_dir(index), &[&change.draft], &change.substitute_paths(&close));
            cluster.start(index);
        }
        let mut submit = sign_and_submit_to(&cluster.http[..2], &cluster, &change);
        for index in 0..2 {
            cluster.wait_for("the next epoch", || {
                cluster.status(index).filter(|it| it.epoch == Epoch::new(next))
            });
        }
        submit.kill().and_then(|()| submit.wait()).expect("the child process can be stopped");
        (0..2).for_each(|index| cluster.kill(index));
    }
    let closed_at = cluster.events(0, "window_final").len();
    [0, 1, 3].into_iter().for_each(|index| cluster.start_without_waiting(index));
    [0, 1, 3].into_iter().for_each(|index| wait_for_epoch(&cluster, index, 3));
    cluster.wait_for("a window", || (cluster.events(0, "window_final").len() > closed_at).then_some(()));
}

/// Starts a replica that must refuse to run, and returns its log.
fn start_expecting_refusal(cluster: &mut ManualCluster, index: usize) -> String {
    fs::write(cluster.log_path(index, "log"), "").expect("the directory is writable");
    cluster.start_without_waiting(index);
    let ended = poll_until_some(|| cluster.exit_status(index)).expect("the replica exits by itself");
    let log = fs::read_to_string(cluster.log_path(index, "log")).expect("it was written");
    assert_eq!(ended.code(), Some(4), "{log}");
    log
}

/// Returns the names of the files that the documentation tells operators to back up, for a replica in
/// epoch 2.
fn documented_backup_files() -> Vec<String> {
    let mut paragraphs = include_str!("../../../docs/recovery.md").split("\n\n");
    let list = paragraphs.find(|text| text.starts_with("To move a replica")).expect("the guide lists them");
    let names = list.split('`').skip(1).step_by(2);
    names.flat_map(|name| ["-1", "-2"].map(|epoch| name.replace("-N", epoch))).collect()
}

#[test]
fn a_replica_restored_as_documented_votes_again_and_a_missing_journal_is_refused() {
    let (mut cluster, _engine) = start_loaded_cluster();
    move_to_epoch(&cluster, 2, "pbft");
    cluster.wait_for_checkpoints(3, 1);
    cluster.kill(3);
    let (home, backup) = (cluster.layout.replica_dir(3), cluster.directory.path().join("backup"));
    fs::rename(&home, &backup).expect("the directory is writable");
    let restore = |without: &[&str]| {
        let _ = fs::remove_dir_all(&home);
        fs::create_dir(&home).expect("the directory is writable");
        for name in documented_backup_files().iter().filter(|name| !without.contains(&name.as_str())) {
            if backup.join(name).exists() {
                let copied = Command::new("cp").arg("-a").args([&backup.join(name), &home]).status();
                assert!(copied.expect("cp starts").success());
            }
        }
    };

    restore(&["journal-2"]);
    assert!(start_expecting_refusal(&mut cluster, 3).contains("started, it has run in epoch 2"));
    restore(&["journal-2", "started", "ended-1"]);
    assert!(start_expecting_refusal(&mut cluster, 3).contains("according to its peers"));
    assert!(!home.join("journal-2").exists());

    restore(&[]);
    cluster.start(3);
    wait_for_epoch(&cluster, 3, 2);
    // Without r2, nothing commits unless r3 votes.
    cluster.kill(2);
    cluster.wait_for_checkpoints(0, 2);
    assert_eq!(cluster.status(0).expect("the replica is running").evidence, []);
}

#[test]
fn a_removed_replica_serves_its_final_checkpoint_across_restarts_until_the_next_committee_has_it() {
    let (mut cluster, _engine) = start_loaded_cluster();
    let change = EpochChangeFiles::for_epoch(&cluster, 2);
    run_with_replicas(
        &cluster.http,
        cluster.directory.path(),
        &[],
        &change.substitute_paths("cluster remove next.toml r3"),
    );
    cluster.kill(2);
    assert!(
        sign_and_submit_to(&cluster.http, &cluster, &change)
            .wait()
            .expect("the child process can be awaited")
            .success()
    );
    assert!(
        poll_until_some(|| cluster.exit_status(3))
            .expect("r3 exits once two of the three remaining replicas have the final checkpoint")
            .success()
    );

    // Simulate that r3 was killed before it finished leaving, and is the only replica that r2 can reach.
    [0, 1].into_iter().for_each(|index| cluster.kill(index));
    fs::remove_file(cluster.layout.replica_dir(3).join("left")).expect("it has finished once");
    cluster.start_without_waiting(3);
    cluster.start(2);
    cluster.wait_for("r2 to reach epoch 2", || cluster.status(2).filter(|it| it.epoch == Epoch::new(2)));
    assert_eq!(cluster.exit_status(3), None, "the other two are a quorum without it");
    cluster.start(0);
    assert_eq!(poll_until_some(|| cluster.exit_status(3)).expect("the replica exits").code(), Some(4));
    [0, 2].into_iter().for_each(|index| cluster.kill(index));
    assert!(start_expecting_refusal(&mut cluster, 3).contains("it has left the cluster"));
}

#[test]
fn an_unneeded_recovery_root_raises_an_alarm_and_rolls_back_no_replica() {
    let (mut cluster, _engine) = start_loaded_cluster();
    cluster.kill(3);
    let config = journal::load_replica_config(&cluster.layout.replica_config_path(3));
    let before = Membership::read(&config).expect("it ran with these files").root;
    let mut next = Root {
        v: 2,
        cluster: before.committee().cluster(),
        epoch: Epoch::new(2),
        prev: before.committee().root(),
        rules: Some(3),
        recovery: Some(RecoveryPoint { height: Height::new(2), state: Digest::ZERO, chunks: 1, bytes: 1 }),
        ..before.root().clone()
    };
    next.replicas.iter_mut().zip(config.peers).for_each(|(replica, peer)| replica.address = Some(peer));
    next.replicas.pop();
    let owners =
        [0, 1, 2].map(|index| read_secret_key(&cluster.layout.owner_key_path(index)).expect("it is there"));
    let ending = EpochEndProof::Lost { next: sign_envelope(ROOT_TYPE, next.to_bytes(), &owners) };
    fs::write(
        config.data_dir.join("ended-1"),
        borsh::to_vec(&ending).expect("serializing to memory cannot fail"),
    )
    .expect("the test has write access");
    cluster.start_without_waiting(3);

    for index in 0..3 {
        let alarm = cluster.wait_for("an alarm", || cluster.status(index)?.recovery_alarm);
        assert!(alarm.contains("quorate cluster close"), "{alarm}");
    }
    cluster.wait_for_checkpoints(0, 2);
    assert!((0..3).all(|index| cluster.status(index).is_some_and(|it| it.epoch == Epoch::new(1))));
    assert_eq!(cluster.events(0, "alarm").len(), 1);
}

#[test]
fn a_frozen_replica_is_shown_as_not_voting_until_it_votes_again() {
    let (cluster, _engine) = start_loaded_cluster();
    let frozen = cluster.running[3].as_ref().expect("the replica is running").id();
    let not_voting = || Some(Vec::from_iter(cluster.status(0)?.peers.iter().map(|peer| peer.not_voting)));
    send_signal(frozen, Signal::STOP);
    cluster.wait_for("only r3 to be shown as not voting", || {
        not_voting().filter(|peers| *peers == [false, false, true])
    });
    send_signal(frozen, Signal::CONT);
    cluster.wait_for("r3 to vote again", || not_voting().filter(|peers| *peers == [false; 3]));
}

/// Kills r3, adds a chat to its configuration, and returns the text that the chat receives.
fn add_chat_to_r3(cluster: &mut ManualCluster) -> Arc<Mutex<String>> {
    let (url, messages) = start_chat_server();
    // The server rejects its first request.
    let address = url.split('/').nth(2).and_then(|host| host.parse().ok()).expect("the URL has an address");
    http::get(address, "/");
    let home = cluster.layout.replica_dir(3);
    cluster.wait_for("the file of pages", || home.join("pages").exists().then_some(()));
    cluster.kill(3);
    fs::write(home.join("webhook.url"), url).expect("the directory is writable");
    let config = cluster.layout.replica_config_path(3);
    let settings = fs::read_to_string(&config).expect("it was written");
    fs::write(config, format!("webhook_url_file = \"webhook.url\"\n{settings}")).expect("it is writable");
    messages
}

/// Starts r3 while a file or directory of its own is missing, and waits for its exit.
fn start_r3_without(cluster: &mut ManualCluster, name: &str) {
    let path = cluster.layout.replica_dir(3).join(name);
    let aside = path.with_file_name("aside");
    fs::rename(&path, &aside).expect("the directory is writable");
    cluster.start_without_waiting(3);
    assert!(!poll_until_some(|| cluster.exit_status(3)).expect("the replica exits by itself").success());
    fs::rename(&aside, &path).expect("the directory is writable");
}

#[test]
fn a_replica_that_refuses_to_start_pages_once_and_a_second_process_does_not() {
    for missing in ["journal", "replica.key"] {
        let (mut cluster, _engine) = start_loaded_cluster();
        let messages = add_chat_to_r3(&mut cluster);
        let count = |text: &str| messages.lock().expect("no panic").matches(text).count();
        for _ in 0..2 {
            start_r3_without(&mut cluster, missing);
            assert_eq!(count("has exited with an error"), 1, "{missing}: {messages:?}");
        }

        // The page ends once the replica has worked for `page_after`.
        let config = cluster.layout.replica_config_path(3);
        let settings = fs::read_to_string(&config).expect("it was written");
        fs::write(config, format!("page_after = \"1s\"\n{settings}")).expect("it is writable");
        cluster.start(3);
        cluster.wait_for("the page to end", || (count("has exited with an error") == 2).then_some(()));

        let first = cluster.running[3].take();
        start_expecting_refusal(&mut cluster, 3);
        start_r3_without(&mut cluster, "replica.key");
        cluster.running[3] = first;
        assert_eq!(count("has exited with an error"), 2, "{missing}: {messages:?}");
    }
}

#[test]
fn a_removed_replica_ends_its_pages_as_removed() {
    let (mut cluster, _engine) = start_loaded_cluster();
    let messages = add_chat_to_r3(&mut cluster);
    start_r3_without(&mut cluster, "journal");
    cluster.start(3);
    let change = EpochChangeFiles::for_epoch(&cluster, 2);
    let remove = change.substitute_paths("cluster remove next.toml r3");
    run_with_replicas(&cluster.http, cluster.directory.path(), &[], &remove);
    sign_and_submit_to(&cluster.http, &cluster, &change).wait().expect("the child process can be awaited");
    assert!(poll_until_some(|| cluster.exit_status(3)).expect("r3 exits").success());
    let at_exit = messages.lock().expect("no panic").clone();
    assert!(at_exit.contains("removed, so its page has ended"), "{at_exit}");

    // A supervisor that starts it again causes no page.
    start_expecting_refusal(&mut cluster, 3);
    assert_eq!(*messages.lock().expect("no panic"), at_exit);
}
