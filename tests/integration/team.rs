//! Tests the commands for one team that need no running deployment.

use crate::harness::cluster::{quorate_command, temp_directory};

#[test]
fn a_temporal_team_without_kubernetes_gets_only_a_watcher() {
    let home = temp_directory();
    let team = home.path().join("team");
    let output = quorate_command()
        .env("HOME", home.path())
        .env_remove("KUBECONFIG")
        .env_remove("KUBERNETES_SERVICE_HOST")
        .args(["init", "--engine=temporal", "--url=http://127.0.0.1:1", "--dir"])
        .arg(&team)
        .output()
        .expect("it runs");
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("there is only a watcher"), "{output:?}");
    assert!(team.join("watch.toml").exists());
}
