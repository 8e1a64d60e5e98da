//! The words of scripts that stand for a leader's calls and for handlers.

use mainstay_api::log::{self, command::Op};
use mainstay_base::EntityKind;
use mainstay_engine::outbound::{self, Call};

use super::super::machine::Machine;
use super::super::nexus;
use super::{Line, Script};

const RESULT: &str = "mainstay.log.v1.NexusResult";

impl Script {
    /// `call RESULT`: the oldest call that is due is made. `call-again RESULT`: the last one has another result.
    pub(super) fn call(&mut self, line: &Line) {
        if line.word == "call" {
            self.call = nexus::calls(&self.machine.store).into_iter().next();
        }
        let Some(row) = self.call.clone() else {
            return self.say("  no call");
        };
        if let Some(Call::Callback(target, completion, _)) =
            outbound::read(&self.machine.store, &row).expect("reads")
        {
            let outcome = self
                .texts
                .show(RESULT, &completion.outcome.unwrap_or_default());
            self.say(&format!("  sends to {}: {outcome}", target.url));
        }
        let result = self.texts.parse(RESULT, &line.rest);
        self.apply_to(&row.workflow_id, nexus::end_attempt(&row, result));
    }

    /// `handler-completes RESULT`, with the token of the first operation that it has ever seen.
    pub(super) fn handler_completes(&mut self, line: &Line) {
        if self.operation.is_none() {
            self.operation =
                nexus::references(&self.machine.store, &Machine::entity(&self.workflow))
                    .into_iter()
                    .next();
        }
        let outcome = self.texts.parse(RESULT, &line.rest);
        self.apply_current(nexus::complete(
            self.operation.clone().unwrap_or_default(),
            outcome,
        ));
    }

    /// A command to the standalone operation `o`.
    pub(super) fn standalone(&mut self, line: &Line) {
        let op = match line.word.as_str() {
            "start-operation" => {
                let defaults = "operation_id: \"o\" endpoint: \"ep\" service: \"s\" ";
                let request =
                    Some(self.request("StartNexusOperationExecutionRequest", line, defaults));
                Op::StartNexusOperation(log::StartNexusOperation {
                    request,
                    endpoint_id: "ep-id".into(),
                })
            }
            "cancel-operation" => Op::CancelNexusOperation(self.request(
                "RequestCancelNexusOperationExecutionRequest",
                line,
                "",
            )),
            "terminate-operation" => Op::TerminateNexusOperation(self.request(
                "TerminateNexusOperationExecutionRequest",
                line,
                "",
            )),
            _ => Op::DeleteNexusOperation(self.request(
                "DeleteNexusOperationExecutionRequest",
                line,
                "",
            )),
        };
        self.apply_to(&EntityKind::NexusOperation.entity_id("o"), op);
    }
}
