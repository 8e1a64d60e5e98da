//! What happens when a namespace's runs close, as its page shows it: who gets a notice, and how long a run stays.

use mainstay_api::close_rules::{self, Data, RetentionRule, Target};
use mainstay_api::temporal::workflowservice::v1::CountWorkflowExecutionsRequest;
use maud::{Markup, html};

use crate::Ui;
use crate::api::{if_answered, with_timeout};
use crate::format::count;
use crate::link::Links;

/// Renders the rules in a namespace's `data`. `retention` is the period of the runs that no rule matches.
pub async fn sections(ui: &Ui, links: &Links<'_>, data: &Data, retention: &str) -> Markup {
    // Notices may be left from a target that was removed since.
    let backlog = if close_rules::mentions_notices(data) {
        Some(Backlog {
            pending: count_runs(ui, links.namespace, close_rules::PENDING_FILTER).await,
            given_up: count_runs(ui, links.namespace, close_rules::GIVEN_UP_FILTER).await,
        })
    } else {
        None
    };

    html! {
        div.columns {
            section #notices {
                h2 { "Close notices" }
                (notice_rule(data))
                @if let Some(backlog) = &backlog { (backlog.markup(links)) }
            }
            section #retention {
                h2 { "Retention" }
                (retention_table(data, retention))
                p.note { a href=(links.workflows(close_rules::KEPT_FILTER)) { "Runs that are kept longer" } }
            }
        }
    }
}

/// How many runs have a notice that was not delivered. A count is `None` if the server did not answer in time.
struct Backlog {
    pending: Option<i64>,
    given_up: Option<i64>,
}

impl Backlog {
    fn markup(&self, links: &Links<'_>) -> Markup {
        let link = |number: Option<i64>, filter: &str| {
            html! { a href=(links.workflows(filter)) { (number.map_or("not counted".into(), count)) } }
        };
        let has_losses = self.given_up.is_some_and(|number| number > 0);

        html! {
            dl.fields {
                dt { "Pending" } dd #pending-notices { (link(self.pending, close_rules::PENDING_FILTER)) }
                dt.bad[has_losses] { "Given up" } dd #given-up-notices { (link(self.given_up, close_rules::GIVEN_UP_FILTER)) }
            }
            p.muted { "A notice is counted as long as its run is retained." }
        }
    }
}

async fn count_runs(ui: &Ui, namespace: &str, filter: &str) -> Option<i64> {
    let request = CountWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        query: filter.to_owned(),
    };
    let counted = if_answered(with_timeout(
        ui.api.workflows().count_workflow_executions(request),
    ))
    .await?;
    Some(counted.count)
}

/// Who gets notices, and of what. The secret that signs them is never shown.
fn notice_rule(data: &Data) -> Markup {
    let Some(target) = close_rules::target(data) else {
        return html! {
            p.muted {
                "No notice is sent when a workflow closes. To get them, set " code { (close_rules::URL) } " or "
                code { (close_rules::TASK_QUEUE) } " with " code { "temporal operator namespace update --data" } "."
            }
        };
    };

    let statuses =
        close_rules::value(data, close_rules::STATUSES).unwrap_or(close_rules::DEFAULT_STATUSES);
    let statuses: Vec<&str> = close_rules::items(statuses).collect();
    let give_up_after = close_rules::value(data, close_rules::GIVE_UP_AFTER)
        .unwrap_or(close_rules::DEFAULT_GIVE_UP_AFTER);

    html! {
        @if let Some(address) = close_rules::value(data, close_rules::MOVED_TO) {
            p.warning { "No notice is made here, because the namespace has moved to " (address) "." }
        }
        dl.fields {
            dt { "Target" }
            dd {
                @match target {
                    Target::Url(url) => { span.mono { (url) } }
                    Target::Handler { task_queue, service, operation } => {
                        "the Nexus handler " (service) "/" (operation) " in the task queue " span.mono { (task_queue) }
                    }
                }
            }
            dt { "Statuses" } dd { (statuses.join(", ")) }
            dt { "Retried for" } dd { (give_up_after) }
        }
    }
}

/// The rules about retention, in the order in which they apply.
fn retention_table(data: &Data, retention: &str) -> Markup {
    let mut rules: Vec<RetentionRule<'_>> = close_rules::retention_rules(data).collect();
    rules.sort_by_key(|rule| (rule.workflow_type.is_none(), rule.status.is_none()));
    rules.push(RetentionRule {
        status: None,
        workflow_type: None,
        period: retention,
    });

    let name_or_any = |name: Option<&str>| html! { @if let Some(name) = name { (name) } @else { span.muted { "any" } } };
    html! {
        table.list {
            caption.sr { "Rules about retention" }
            thead { tr { th scope="col" { "Workflow type" } th scope="col" { "Status" } th scope="col" { "Retained for" } } }
            tbody {
                @for rule in &rules {
                    tr { td { (name_or_any(rule.workflow_type)) } td.words { (name_or_any(rule.status)) } td.words { (rule.period) } }
                }
            }
        }
        @if rules.len() > 1 { p.muted.note { "The first rule that matches a run applies." } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_rule_comes_first_and_an_emptied_one_is_left_out() {
        let rules = [
            ("Completed", "1h"),
            ("Failed", ""),
            ("Failed.type.Order", "90d"),
            ("type.Order", "7d"),
        ];
        let data: Data = rules
            .into_iter()
            .map(|(key, period)| {
                (
                    format!("{}{key}", close_rules::RETENTION_PREFIX),
                    period.to_owned(),
                )
            })
            .collect();

        let page = retention_table(&data, "3d").into_string();
        let positions = ["90d", "7d", "1h", "3d"].map(|period| page.find(period).unwrap());
        assert!(positions.is_sorted(), "{page}");
        assert_eq!(page.matches("Failed").count(), 1, "{page}");
    }
}
