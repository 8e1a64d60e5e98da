//! Arranges the rows of a timeline below headings for the SDKs' event groups.

use std::collections::BTreeMap;

use super::{Phase, Row, Span};
use crate::event_groups::{EventGroup, GroupId};

/// The rows that are in one group, or a single row that is in none.
struct Section {
    group: Option<EventGroup>,
    rows: Vec<Row>,
}

/// Moves the rows of each group together, below a heading in the place of its first row. A row's further groups nest
/// within its first.
pub(super) fn arrange(rows: Vec<Row>) -> Vec<Row> {
    arrange_level(rows, 0)
}

/// Arranges rows that agree in their first `level` groups.
fn arrange_level(rows: Vec<Row>, level: usize) -> Vec<Row> {
    let mut sections: Vec<Section> = Vec::new();
    let mut positions: BTreeMap<GroupId, usize> = BTreeMap::new();
    for row in rows {
        let group = row.groups.get(level).cloned();
        let position = match &group {
            Some(group) => *positions.entry(group.id.clone()).or_insert(sections.len()),
            None => sections.len(),
        };
        match sections.get_mut(position) {
            Some(section) => section.rows.push(row),
            None => sections.push(Section {
                group,
                rows: vec![row],
            }),
        }
    }

    let mut arranged = Vec::new();
    for Section { group, rows } in sections {
        match group {
            Some(group) => {
                arranged.push(heading(group, &rows, level));
                arranged.extend(arrange_level(rows, level + 1));
            }
            None => arranged.extend(rows),
        }
    }
    arranged
}

/// The heading of a group. Its span lasts from the first beginning of its `members` to their last end.
fn heading(group: EventGroup, members: &[Row], level: usize) -> Row {
    let spans = || members.iter().flat_map(|row| &row.spans);
    let is_open = spans().any(|span| span.to.is_none());
    let whole = Span {
        phase: Phase::Group,
        from: spans().map(|span| span.from).min().unwrap_or_default(),
        to: spans()
            .filter_map(|span| span.to)
            .max()
            .filter(|_| !is_open),
        is_failure: false,
    };

    let outer_groups = members
        .first()
        .map(|row| row.groups.iter().take(level).cloned().collect());
    Row {
        kind: "group",
        label: "event group".into(),
        summary: Some(group.name),
        groups: outer_groups.unwrap_or_default(),
        spans: vec![whole],
        ..Row::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::event_groups::tests::timer;
    use crate::timeline::Timeline;

    #[test]
    fn rows_gather_below_their_groups() {
        let pay = json!({ "label": { "id": "pay" } });
        let card = json!({ "label": { "id": "card" } });
        let events = [
            timer(5, json!([pay])),
            timer(6, json!([])),
            timer(7, json!([pay, card])),
        ];

        let rows = Timeline::of(&events, &[], 0).rows;
        let shown: Vec<String> = rows
            .iter()
            .map(|row| {
                let name = row
                    .summary
                    .as_ref()
                    .map_or_else(|| row.label.clone(), |name| name.line());
                "-".repeat(row.groups.len()) + &name
            })
            .collect();
        assert_eq!(shown, ["pay", "-Timer 5", "-card", "--Timer 7", "Timer 6"]);
        assert_eq!(
            (rows[0].spans[0].from, rows[0].spans[0].to),
            (events[0].at, None)
        );
    }
}
