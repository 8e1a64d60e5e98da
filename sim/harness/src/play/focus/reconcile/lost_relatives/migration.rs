//! The story of a migration that has copied a parent, and not yet its child. That child is not lost, and must not begin.

use futures_util::FutureExt;
use mainstay_api::admin::{ImportCopyRequest, PutMigrationRequest};
use mainstay_api::log::{ImportCopy, RunCopy, import_copy::Change};
use mainstay_api::record::{MigrationRecord, migration_record::Phase};
use mainstay_api::temporal::enums::v1::ParentClosePolicy as Policy;
use prost::Message;

use super::stage::{JUNIORS, Moment, Stage, Story, id_of, numbered};
use crate::client::namespace::succeed;

const TARGET: &str = "held";
const PASS: u64 = 1;

pub(super) fn all(stage: &Stage) -> Vec<Story> {
    vec![parent_is_copied_first(stage.clone()).boxed()]
}

async fn parent_is_copied_first(stage: Stage) {
    let source = &stage.calls.0;
    let target = source.sibling(TARGET);
    target.register().await;
    let target_id = id_of(&target).await;

    let migration = MigrationRecord {
        version: 1,
        phase: Phase::Copying as i32,
        source_namespace_id: id_of(source).await,
        pass: PASS,
        ..MigrationRecord::default()
    };
    let hold = PutMigrationRequest {
        namespace: TARGET.into(),
        namespace_id: target_id.clone(),
        migration: Some(migration),
    };
    succeed!(target, admin.put_migration, hold);

    // The slot of an id depends on the namespace, and the copies must be in different shards.
    let parent = numbered("parent-copied", |id| {
        stage.shard_of(&target_id, id) != JUNIORS
    });
    let child = numbered("child-copied", |id| {
        stage.shard_of(&target_id, id) == JUNIORS
    });

    stage.until(Moment::BeforeCut).await;
    let run = stage
        .calls
        .start_family(&parent, &child, Policy::Terminate)
        .await;
    let events = source.history(&run).await;
    let copy = RunCopy {
        description: stage.calls.describe(&parent).await.encode_to_vec().into(),
        events: events
            .iter()
            .map(|event| event.encode_to_vec().into())
            .collect(),
        is_current: true,
    };

    let import = ImportCopyRequest {
        namespace: TARGET.into(),
        namespace_id: target_id,
        workflow_id: parent,
        copy: Some(ImportCopy {
            pass: PASS,
            change: Some(Change::Run(copy)),
        }),
        deployment: None,
    };
    succeed!(target, admin.import_copy, import);
}
