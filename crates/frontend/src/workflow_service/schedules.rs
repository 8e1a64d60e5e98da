//! Schedules: create, describe, update, patch, delete, list, count, matching times.

use mainstay_api::log::{command::Op, reply};
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::{EntityKind, Timestamp};
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::visibility::{entries, page_size};
use super::{Call, Frontend, unexpected};
use crate::status::{CallResult, invalid};
use crate::validate::{self, schedule, search_attributes};

impl<R: Runtime, S: Service> Frontend<R, S> {
    pub(super) async fn create_schedule(
        &self,
        call: Call<CreateScheduleRequest>,
    ) -> CallResult<CreateScheduleResponse> {
        let mut request = call.request;
        let namespace = self.namespace_for_start(&request.namespace)?;
        schedule::new_id(&request.schedule_id, self.blobs(&namespace))?;
        validate::required("RequestId", &request.request_id)?;
        validate::length("Identity", &request.identity)?;

        let definition = request.schedule.get_or_insert_default();
        let level = self.service.feature_level();
        schedule::definition(definition, &namespace, self.blobs(&namespace), level)?;
        if let Some(patch) = &request.initial_patch {
            schedule::initial_patch(patch, self.blobs(&namespace))?;
        }
        validate::unsupported::schedule_clock(request.initial_patch.as_ref())?;
        self.blobs(&namespace).memo(request.memo.as_ref())?;
        search_attributes::normalise(
            &mut request.search_attributes,
            &namespace,
            self.blobs(&namespace),
        )?;

        let entity = EntityKind::Schedule.entity_id(&request.schedule_id);
        let op = Op::CreateSchedule(request);
        match self.execute(&namespace, &entity, op).await?.reply {
            Some(reply::Reply::CreateSchedule(response)) => Ok(response),
            other => unexpected(other),
        }
    }

    pub(super) async fn describe_schedule(
        &self,
        call: Call<DescribeScheduleRequest>,
    ) -> CallResult<DescribeScheduleResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        schedule::id(&call.request.schedule_id)?;
        Ok(self
            .service
            .describe_schedule(namespace, call.request.schedule_id)
            .await?)
    }

    pub(super) async fn update_schedule(
        &self,
        call: Call<UpdateScheduleRequest>,
    ) -> CallResult<UpdateScheduleResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        schedule::id(&request.schedule_id)?;
        validate::length("RequestId", &request.request_id)?;
        validate::length("Identity", &request.identity)?;
        schedule::has_action(request.schedule.as_ref())?;

        let definition = request.schedule.get_or_insert_default();
        let level = self.service.feature_level();
        schedule::definition(definition, &namespace, self.blobs(&namespace), level)?;
        self.blobs(&namespace).memo(request.memo.as_ref())?;

        // An empty set of search attributes clears them, unlike a missing one. Normalising must not lose that difference.
        let has_search_attributes = request.search_attributes.is_some();
        search_attributes::normalise(
            &mut request.search_attributes,
            &namespace,
            self.blobs(&namespace),
        )?;
        if has_search_attributes {
            request.search_attributes.get_or_insert_default();
        }

        let entity = EntityKind::Schedule.entity_id(&request.schedule_id);
        self.execute(&namespace, &entity, Op::UpdateSchedule(request))
            .await?;
        Ok(UpdateScheduleResponse::default())
    }

    pub(super) async fn patch_schedule(
        &self,
        call: Call<PatchScheduleRequest>,
    ) -> CallResult<PatchScheduleResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        schedule::id(&request.schedule_id)?;
        validate::length("RequestId", &request.request_id)?;
        validate::length("Identity", &request.identity)?;
        schedule::patch(request.patch.as_ref())?;
        validate::unsupported::schedule_clock(request.patch.as_ref())?;

        let entity = EntityKind::Schedule.entity_id(&request.schedule_id);
        self.execute(&namespace, &entity, Op::PatchSchedule(request))
            .await?;
        Ok(PatchScheduleResponse::default())
    }

    pub(super) async fn delete_schedule(
        &self,
        call: Call<DeleteScheduleRequest>,
    ) -> CallResult<DeleteScheduleResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        schedule::id(&request.schedule_id)?;

        let entity = EntityKind::Schedule.entity_id(&request.schedule_id);
        self.execute(&namespace, &entity, Op::DeleteSchedule(request))
            .await?;
        Ok(DeleteScheduleResponse::default())
    }

    pub(super) async fn list_schedule_matching_times(
        &self,
        call: Call<ListScheduleMatchingTimesRequest>,
    ) -> CallResult<ListScheduleMatchingTimesResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        schedule::id(&request.schedule_id)?;
        let (Some(from), Some(to)) = (request.start_time, request.end_time) else {
            return Err(invalid("missing or invalid query"));
        };

        let time = |at: prost_types::Timestamp| Timestamp::from_parts(at.seconds, at.nanos);
        let start_time = self
            .service
            .schedule_times(namespace, request.schedule_id, time(from), time(to))
            .await?;
        Ok(ListScheduleMatchingTimesResponse { start_time })
    }

    pub(super) async fn list_schedules(
        &self,
        call: Call<ListSchedulesRequest>,
    ) -> CallResult<ListSchedulesResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;

        let size = page_size(request.maximum_page_size);
        let page = self
            .service
            .list_rows(
                EntityKind::Schedule,
                namespace,
                request.query,
                size,
                request.next_page_token.to_vec(),
            )
            .await?;
        Ok(ListSchedulesResponse {
            next_page_token: page.token.clone(),
            schedules: entries(page)?,
        })
    }

    pub(super) async fn count_schedules(
        &self,
        call: Call<CountSchedulesRequest>,
    ) -> CallResult<CountSchedulesResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        let count = self
            .service
            .count(EntityKind::Schedule, namespace, call.request.query)
            .await?
            .count;
        Ok(CountSchedulesResponse {
            count,
            ..CountSchedulesResponse::default()
        })
    }
}
