//! The simulator's watch channel keeps the contract that openraft states for such channels.

use mainstay_sim_runtime::{Settings, SimRuntime, run};

type Contract = openraft_rt::testing::Suite<SimRuntime>;

#[test]
fn the_watch_channel_passes_the_tests_of_openraft() {
    let outcome = run(&Settings::new(1), || async {
        Contract::test_watch_init_value().await;
        Contract::test_watch_overwrite_init_value().await;
        Contract::test_watch_send_error_no_receiver().await;
        Contract::test_watch_send_if_modified().await;
        Contract::test_watch_wait_until_ge().await;
        Contract::test_watch_wait_until().await;
        Contract::test_watch_changed_marks_as_seen().await;
        Contract::test_watch_borrow_and_update_marks_seen().await;
        Contract::test_watch_changed_returns_immediately_when_unseen().await;
        Contract::test_watch_changed_reports_final_value_before_close().await;
        Contract::test_watch_multiple_borrow_then_changed().await;
        Contract::test_watch_wait_loop_pattern().await;
        Contract::test_watch_multiple_receivers().await;
        Contract::test_watch_subscribe().await;
    });

    assert_eq!(outcome.result, Ok(()));
}
