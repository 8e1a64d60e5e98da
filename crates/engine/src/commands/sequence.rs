//! Checks the list of a completion's commands as a whole, before any of them is applied.

use mainstay_api::camel;
use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_base::Reason;

use crate::{ApplyResult, Error};

/// Checks that all commands have known types, and that only the last one closes the run.
///
/// # Errors
/// A malformed list is refused without failing the workflow task: no workflow code can have meant it.
pub(super) fn check(commands: &[Command]) -> ApplyResult<()> {
    for command in commands {
        let name = match CommandType::try_from(command.command_type) {
            Ok(CommandType::Unspecified) => "Unspecified".to_string(),
            Err(_) => command.command_type.to_string(),
            Ok(_) => continue,
        };
        return Err(Error::invalid(format!("unknown command type: {name}")).into());
    }

    for (index, command) in commands.iter().enumerate() {
        let is_last = index + 1 == commands.len();
        if closes_run(command.command_type()) && !is_last {
            let names: Vec<String> = commands
                .iter()
                .map(|command| name_of(command.command_type()))
                .collect();
            let text = format!(
                "{}: [{}], command {} must be the last command.",
                Reason::BadCommandSequence.text(),
                names.join(", "),
                name_of(command.command_type())
            );
            return Err(Error::BadCommandSequence(text).into());
        }
    }
    Ok(())
}

fn closes_run(kind: CommandType) -> bool {
    matches!(
        kind,
        CommandType::CompleteWorkflowExecution
            | CommandType::FailWorkflowExecution
            | CommandType::CancelWorkflowExecution
            | CommandType::ContinueAsNewWorkflowExecution
    )
}

/// The name of a command type in error texts, such as `StartTimer`.
pub(super) fn name_of(kind: CommandType) -> String {
    camel(kind.as_str_name().trim_start_matches("COMMAND_TYPE_"))
}
