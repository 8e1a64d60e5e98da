//! Workflow rules: create, describe, delete, list. They are part of their namespace's record, which every shard has.

use mainstay_api::record::{NamespaceRecord, RuleRecord};
use mainstay_api::temporal::rules::v1::{WorkflowRule, WorkflowRuleSpec};
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::limits::{ID_LENGTH_MAX, WORKFLOW_RULE_SIZE_MAX, WORKFLOW_RULES_MAX};
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;
use mainstay_visibility::workflow_rules::condition_of;
use prost::Message;

use super::{Call, Frontend};
use crate::status::{CallResult, invalid};
use crate::validate;

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// The namespace that a request names, if it may have workflow rules. `method` is named in the error.
    fn namespace_of_rules(&self, name: &str, method: &str) -> CallResult<Namespace> {
        let namespace = self.namespace(name)?;
        if !self.config.switches_of(name).workflow_rules {
            let text = format!(
                "method {method} not supported: set frontend.workflowRulesAPIsEnabled=true"
            );
            return Err(Error::Unimplemented(text).into());
        }

        self.require_activity_controls("a workflow rule")?;
        Ok(namespace)
    }

    /// Changes the rules in a namespace's record, and tries to bring the new record to all shards.
    async fn change_rules(
        &self,
        name: &str,
        change: impl Fn(&mut NamespaceRecord) -> CallResult<()>,
    ) -> CallResult<()> {
        let stored = self.change_namespace(name, change).await?;
        // A shard that this does not reach gets the rules with its next command.
        let _confirmed = self.service.put_namespace_into_shards(stored).await;
        Ok(())
    }

    /// Adds a workflow rule to its namespace's record. A rule from which no condition can be made is stored too, with a
    /// warning, and never pauses an activity.
    pub(super) async fn create_workflow_rule(
        &self,
        call: Call<CreateWorkflowRuleRequest>,
    ) -> CallResult<CreateWorkflowRuleResponse> {
        let request = call.request;
        self.namespace_of_rules(&request.namespace, "CreateWorkflowRule")?;
        let spec = request
            .spec
            .ok_or_else(|| invalid("Rule Specification is not set."))?;
        check_id(&spec.id)?;
        validate::at_most(
            "the workflow rule",
            spec.encoded_len() + request.identity.len() + request.description.len(),
            "bytes",
            WORKFLOW_RULE_SIZE_MAX,
        )?;

        let condition = condition_of(&spec);
        if let Err(why) = &condition {
            // Temporal accepts such a rule, and programs rely on that.
            tracing::warn!(
                component = "frontend",
                namespace = request.namespace,
                rule = spec.id,
                reason = why,
                "this workflow rule will never pause an activity"
            );
        }

        let (seconds, nanos) = R::wall_clock().to_parts();
        let rule = Some(WorkflowRule {
            create_time: Some(prost_types::Timestamp { seconds, nanos }),
            spec: Some(spec),
            created_by_identity: request.identity,
            description: request.description,
        });
        let record = RuleRecord {
            rule: rule.clone(),
            condition: condition.ok(),
        };
        self.change_rules(&request.namespace, |namespace| add(namespace, &record))
            .await?;
        Ok(CreateWorkflowRuleResponse {
            rule,
            job_id: String::new(),
        })
    }

    pub(super) async fn describe_workflow_rule(
        &self,
        call: Call<DescribeWorkflowRuleRequest>,
    ) -> CallResult<DescribeWorkflowRuleResponse> {
        let namespace = self.namespace_of_rules(&call.request.namespace, "DescribeWorkflowRule")?;
        let at = position(&namespace, &call.request.rule_id)?;
        Ok(DescribeWorkflowRuleResponse {
            rule: namespace.rules[at].rule.clone(),
        })
    }

    pub(super) async fn delete_workflow_rule(
        &self,
        call: Call<DeleteWorkflowRuleRequest>,
    ) -> CallResult<DeleteWorkflowRuleResponse> {
        let request = call.request;
        self.namespace_of_rules(&request.namespace, "DeleteWorkflowRule")?;

        let remove = |namespace: &mut NamespaceRecord| {
            let at = position(namespace, &request.rule_id)?;
            namespace.rules.remove(at);
            Ok(())
        };
        self.change_rules(&request.namespace, remove).await?;
        Ok(DeleteWorkflowRuleResponse::default())
    }

    pub(super) async fn list_workflow_rules(
        &self,
        call: Call<ListWorkflowRulesRequest>,
    ) -> CallResult<ListWorkflowRulesResponse> {
        let namespace = self.namespace_of_rules(&call.request.namespace, "ListWorkflowRules")?;
        let rules = namespace
            .rules
            .iter()
            .filter_map(|record| record.rule.clone())
            .collect();
        Ok(ListWorkflowRulesResponse {
            rules,
            ..Default::default()
        })
    }
}

fn check_id(id: &str) -> CallResult<()> {
    match id.len() {
        0 => Err(invalid("Workflow Rule ID is not set.")),
        1..=ID_LENGTH_MAX => Ok(()),
        _ => Err(invalid("Workflow Rule Id length exceeds limit.")),
    }
}

fn spec_of(record: &RuleRecord) -> Option<&WorkflowRuleSpec> {
    record.rule.as_ref()?.spec.as_ref()
}

/// The index of the rule with this id among a namespace's rules.
fn position(namespace: &NamespaceRecord, id: &str) -> CallResult<usize> {
    check_id(id)?;
    let index = namespace
        .rules
        .iter()
        .position(|record| spec_of(record).is_some_and(|spec| spec.id == id));
    index.ok_or_else(|| invalid("Workflow Rule with this ID not Found."))
}

/// Adds a rule to a namespace. If there is no room, the rule that expires first gives way, even if its time has not
/// come. If no rule has an expiration time, the new one is refused then.
fn add(namespace: &mut NamespaceRecord, new: &RuleRecord) -> CallResult<()> {
    // An earlier try has stored it, and its answer was lost.
    if namespace.rules.contains(new) {
        return Ok(());
    }
    if spec_of(new).is_some_and(|spec| position(namespace, &spec.id).is_ok()) {
        return Err(invalid("Workflow Rule with this ID already exists."));
    }

    if namespace.rules.len() >= WORKFLOW_RULES_MAX {
        let expiry = |(at, record)| {
            spec_of(record)?
                .expiration_time
                .map(|time| (time.seconds, time.nanos, at))
        };
        let expires_first = namespace.rules.iter().enumerate().filter_map(expiry).min();
        let (.., at) = expires_first.ok_or_else(|| {
            invalid(format!(
                "Workflow Rule limit exceeded. Max: {WORKFLOW_RULES_MAX}"
            ))
        })?;
        namespace.rules.remove(at);
    }
    namespace.rules.push(new.clone());
    Ok(())
}
