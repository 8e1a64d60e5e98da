//! The check boxes of the list of workflows. The chosen runs become the filter of a batch job, which then takes the usual
//! way through its confirmation.

use maud::{Markup, html};

use super::workflows::PAGE_SIZE;
use crate::link::Links;
use crate::problem::Problem;
use crate::query;

/// The name of the check boxes. The value of each is a run id.
const FIELD: &str = "run";

/// The form around the list's `rows`. Its buttons appear once a row is chosen.
pub fn form(links: &Links<'_>, rows: &Markup) -> Markup {
    html! {
        form #selection method="get" action=(links.page("new-batch")) autocomplete="off" {
            (rows)
            div.chosen role="group" aria-label="Chosen workflows" {
                output #chosen-count {}
                button #choose-all type="button" hidden { "All" }
                button type="reset" { "None" }
                button name="operation" value="cancel" { "Cancel…" }
                button.danger name="operation" value="terminate" { "Terminate…" }
            }
        }
    }
}

pub fn check_box(workflow_id: &str, run_id: &str) -> Markup {
    html! { input type="checkbox" name=(FIELD) value=(run_id) aria-label={ "Choose " (workflow_id) }; }
}

/// The filter that matches exactly the runs that a sent form has chosen; `None` if it has chosen none.
pub fn filter(fields: &[(String, String)]) -> Result<Option<String>, Problem> {
    let run_ids: Vec<&str> = fields
        .iter()
        .filter(|(name, _)| name == FIELD)
        .map(|(_, run_id)| run_id.as_str())
        .collect();

    if run_ids.len() > PAGE_SIZE as usize {
        return Err(Problem::invalid(format!(
            "At most {PAGE_SIZE} workflows can be chosen. Use a filter for more."
        )));
    }
    Ok((!run_ids.is_empty()).then(|| query::one_of("RunId", &run_ids)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter_of(run_ids: &[&str]) -> Result<Option<String>, Problem> {
        let mut fields = vec![("operation".to_owned(), "cancel".to_owned())];
        fields.extend(
            run_ids
                .iter()
                .map(|id| (FIELD.to_owned(), (*id).to_owned())),
        );
        filter(&fields)
    }

    #[test]
    fn the_filter_names_exactly_the_chosen_runs() {
        assert_eq!(filter_of(&[]), Ok(None));
        assert_eq!(
            filter_of(&["a", "b') OR ('"]),
            Ok(Some(r"RunId IN ('a', 'b\') OR (\'')".to_owned()))
        );
        assert!(
            filter_of(&["a"; 101])
                .unwrap_err()
                .message
                .contains("At most 100")
        );
    }
}
