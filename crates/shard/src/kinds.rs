//! Describes rows in plain words, for messages to operators.

use mainstay_engine::Table;

use crate::keys::{self, Keys};

/// Names the kind of row that a key belongs to, such as "a timer". The phrase reveals nothing of
/// the row's contents.
#[must_use]
pub fn kind_of_row(key: &[u8]) -> &'static str {
    let Some((shard_number, [space, ..])) = key.split_first_chunk() else {
        return "a row";
    };

    match *space {
        keys::ENTITY => Keys(u32::from_be_bytes(*shard_number))
            .read_row(key)
            .map_or("a row", |(_, row)| kind_of_table(row.table)),
        keys::TASK => "a task",
        keys::TIMER => "a timer",
        keys::NAMESPACE => "a namespace",
        keys::OUTBOX => "a message to another workflow",
        keys::MESSAGE_OUTCOME | keys::MESSAGE_LOW_WATER_MARK => "the outcome of a message",
        keys::SET_ASIDE => "the mark of a workflow that is set aside",
        keys::OUTCOME => "the outcome of a command",
        keys::ACCESS_KEY => "an API key",
        keys::DEPLOYMENT => "a worker deployment",
        keys::NEXUS_ENDPOINT => "a Nexus endpoint",
        keys::LOWEST_PERMIT => "the fence of a task queue",
        keys::META => "a setting",
        _ => "an entry of a list",
    }
}

fn kind_of_table(table: Table) -> &'static str {
    match table {
        Table::Execution | Table::Run | Table::RunDetails => "a run",
        Table::History | Table::Buffered => "a part of a history",
        Table::Activity
        | Table::ActivityId
        | Table::StandaloneActivity
        | Table::StandaloneActivityRun => "an activity",
        Table::UserTimer | Table::UserTimerEvent => "a workflow's timer",
        Table::RequestId | Table::SignalRequest | Table::Request => "a request that is remembered",
        Table::ActivityInput | Table::StandaloneActivityInput => "the input of an activity",
        Table::Child => "a child workflow",
        Table::External => "a request to another workflow",
        Table::Update => "an update",
        Table::NexusOperation | Table::StandaloneOperation | Table::StandaloneOperationRun => {
            "a Nexus operation"
        }
        Table::Callback => "a callback",
        Table::TaskQueueConfig => "a setting of a task queue",
        Table::Schedule | Table::ScheduleDefinition => "a schedule",
        Table::Batch | Table::BatchRequest => "a batch job",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_engine::{EntityKey, Row};

    #[test]
    fn a_row_is_named_by_its_key() {
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        let run = Keys(3).row(
            &entity,
            &Row {
                table: Table::Run,
                run: None,
                id: Vec::new(),
            },
        );
        assert_eq!(kind_of_row(&run), "a run");
        assert_eq!(kind_of_row(&Keys(3).timers()), "a timer");
        assert_eq!(kind_of_row(&Keys(3).now()), "a setting");
        assert_eq!(kind_of_row(&Keys(3).all_counters()), "an entry of a list");
        assert_eq!(kind_of_row(&[0, 0]), "a row");
    }
}
