//! API keys in a cluster: changes reach every node, the lease of a partitioned node expires, and events name the
//! caller.

use mainstay_api::log::{PutAccess, put_access::Row};
use mainstay_api::record::KeyRecord;
use mainstay_api::temporal::common::v1::Principal;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_node::service::HistoryQuery;
use mainstay_runtime::{AsyncRuntime, Runtime};
use prost::Message;

use super::cluster::{Cluster, WAIT, alone, execution, namespace, start_workflow, until};
use super::host::{Rt, simulate};

fn put(key: KeyRecord) -> PutAccess {
    PutAccess {
        row: Some(Row::Key(key)),
    }
}

fn key(name: &str) -> KeyRecord {
    KeyRecord {
        id: format!("id-of-{name}"),
        name: name.into(),
        ..KeyRecord::default()
    }
}

#[test]
fn a_change_reaches_every_node_or_its_lease_expires() {
    simulate(async {
        let mut cluster = Cluster::new(3).await;
        let made = cluster
            .node(0)
            .put_access(put(key("a")))
            .await
            .expect("it is new")
            .keys["id-of-a"]
            .clone();
        for at in 0..3 {
            let known = cluster
                .node(at)
                .newest_access()
                .await
                .expect("the leader answers")
                .keys["id-of-a"]
                .clone();
            assert_eq!(known, made);
            assert!(cluster.node(at).is_access_current());
        }

        let before = cluster.node(2).access();
        let revoked = KeyRecord {
            revoked_ns: 7,
            ..KeyRecord::clone(&made)
        };
        cluster
            .node(1)
            .put_access(put(revoked))
            .await
            .expect("it is of the stored revision");
        Rt::timeout(WAIT, cluster.node(2).access_after(before.epoch))
            .await
            .expect("it hears of it");
        assert_eq!(cluster.node(2).access().keys["id-of-a"].revoked_ns, 7);
        let late = cluster
            .node(0)
            .put_access(put(KeyRecord::clone(&made)))
            .await;
        assert!(matches!(late, Err(Error::Aborted(_))), "{late:?}");

        cluster
            .node(2)
            .refuse_node([5; 32])
            .await
            .expect("is stored");
        cluster
            .node(0)
            .refuse_node([6; 32])
            .await
            .expect("is stored");
        cluster
            .node(0)
            .refuse_node([5; 32])
            .await
            .expect("is known");
        assert_eq!(
            cluster
                .node(1)
                .newest_access()
                .await
                .expect("the leader answers")
                .settings
                .refused_nodes
                .len(),
            2
        );

        cluster.kill(0).await;
        cluster.kill(1).await;
        assert!(cluster.node(2).is_access_current(), "it may be an election");
        until("it trusts what it knows", || {
            !cluster.node(2).is_access_current()
        })
        .await;
        assert!(matches!(
            cluster.node(2).newest_access().await,
            Err(Error::Unavailable(_))
        ));
        cluster.restart(0).await;
        until("it hears nothing again", || {
            cluster.node(2).is_access_current()
        })
        .await;
        cluster.stop().await;
    });
}

#[test]
fn events_name_the_caller_of_any_node() {
    simulate(async {
        let cluster = Cluster::new(3).await;
        for at in 0..3 {
            let (node, workflow_id) = (cluster.node(at), format!("w{at}"));
            let somebody = Principal {
                r#type: "key".into(),
                name: format!("user-{at}"),
            };
            start_workflow(&node.on_behalf_of(&somebody), &workflow_id).await;
            let query = HistoryQuery {
                execution: execution(&workflow_id),
                page_size: 1,
                ..HistoryQuery::default()
            };
            let page = node
                .history(namespace(node), query)
                .await
                .expect("there is a history");
            let first = HistoryEvent::decode(page.history.events[0].clone()).expect("decodes");
            assert_eq!(first.principal, Some(somebody));
        }
        cluster.stop().await;
    });
}

#[test]
fn the_day_of_last_use_is_written_once() {
    simulate(async {
        let node = alone().await;
        node.put_access(put(key("a"))).await.expect("it is new");
        assert!(node.is_access_current(), "there is nobody else");
        let last_used = || node.access().keys["id-of-a"].last_used_day;
        assert_eq!(last_used(), 0);
        node.key_used("id-of-a");
        let today = Rt::wall_clock().to_parts().0 / 86_400;
        until("nothing is written", || i64::from(last_used()) == today).await;
        assert_eq!(
            (node.access().keys["id-of-a"].revision, node.access().epoch),
            (1, 2),
            "nobody must look again"
        );
        node.halt().await;
    });
}
