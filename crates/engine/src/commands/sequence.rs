//! The shape of a completion's command list, checked before anything else: known types, and at most one close command, last.

use mainstay_api::camel;
use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_base::Reason;

use crate::{ApplyResult, Error};

/// # Errors
/// A wrong list is refused without failing the task: a worker cannot have meant it.
pub(super) fn check(commands: &[Command]) -> ApplyResult<()> {
    let unknown = commands.iter().find(|c| {
        CommandType::try_from(c.command_type).map_or(true, |kind| kind == CommandType::Unspecified)
    });
    if let Some(command) = unknown {
        let name = match command.command_type {
            0 => "Unspecified".to_string(),
            number => number.to_string(),
        };
        return Err(Error::invalid(format!("unknown command type: {name}")).into());
    }
    for (at, command) in commands.iter().enumerate() {
        if closes(command.command_type()) && at + 1 != commands.len() {
            let names: Vec<String> = commands.iter().map(|c| name_of(c.command_type())).collect();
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

fn closes(kind: CommandType) -> bool {
    matches!(
        kind,
        CommandType::CompleteWorkflowExecution
            | CommandType::FailWorkflowExecution
            | CommandType::CancelWorkflowExecution
            | CommandType::ContinueAsNewWorkflowExecution
    )
}

/// A command's name in running text.
pub(super) fn name_of(kind: CommandType) -> String {
    camel(kind.as_str_name().trim_start_matches("COMMAND_TYPE_"))
}
