package sdk

import (
	"fmt"
	"testing"

	"go.temporal.io/api/deployment/v1"
	"go.temporal.io/api/enums/v1"
	"go.temporal.io/api/taskqueue/v1"
	"go.temporal.io/api/workflowservice/v1"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

// The requests are those of KEDA's Temporal scaler (pkg/scalers in kedacore/keda). By default it asks for all three types.
var kedaTypes = []client.TaskQueueType{client.TaskQueueTypeActivity, client.TaskQueueTypeWorkflow, client.TaskQueueTypeNexus}

// kedaBacklog is what KEDA 2.20 scales unversioned workers by.
func (s *stage) kedaBacklog() (count int64) {
	for _, kind := range kedaTypes {
		answer, err := s.WorkflowService().DescribeTaskQueue(s.Context, &workflowservice.DescribeTaskQueueRequest{
			Namespace:     "default",
			TaskQueue:     &taskqueue.TaskQueue{Name: s.queue, Kind: enums.TASK_QUEUE_KIND_NORMAL},
			TaskQueueType: enums.TaskQueueType(kind),
			ReportStats:   true,
		})
		s.must(err)
		count += answer.GetStats().GetApproximateBacklogCount()
	}
	return count
}

// kedaEnhancedBacklog is what KEDA 2.17 to 2.19 scale by, and later ones with selectUnversioned or selectAllActive.
func (s *stage) kedaEnhancedBacklog(versions *client.TaskQueueVersionSelection) (count int64) {
	answer, err := s.DescribeTaskQueueEnhanced(s.Context, client.DescribeTaskQueueEnhancedOptions{
		TaskQueue: s.queue, ReportStats: true, Versions: versions, TaskQueueTypes: kedaTypes,
	})
	s.must(err)
	for _, version := range answer.VersionsInfo {
		for _, info := range version.TypesInfo {
			if info.Stats != nil {
				count += info.Stats.ApproximateBacklogCount
			}
		}
	}
	return count
}

// kedaRunning is the count behind includeRunningWorkflowCount.
func (s *stage) kedaRunning(version string) int64 {
	query := fmt.Sprintf("ExecutionStatus = 'Running' AND TaskQueue = '%s' AND TemporalWorkerDeploymentVersion %s", s.queue, version)
	answer, err := s.CountWorkflow(s.Context, &workflowservice.CountWorkflowExecutionsRequest{Namespace: "default", Query: query})
	s.must(err)
	return answer.Count
}

func (s *stage) startGreetings(count int) {
	for n := range count {
		options := s.options()
		options.ID += fmt.Sprint("-", n)
		_, err := s.ExecuteWorkflow(s.Context, options, Greeting, "KEDA")
		s.must(err)
	}
}

func TestKedaScalesFromZeroAndBack(t *testing.T) {
	s := newStage(t)
	sees := func(backlog, running int64) {
		t.Helper()
		s.eventually(fmt.Sprint("a backlog of ", backlog), func() bool { return s.kedaBacklog() == backlog })
		for _, versions := range []*client.TaskQueueVersionSelection{
			nil,
			{Unversioned: true, BuildIDs: []string{""}},
			{AllActive: true, Unversioned: true, BuildIDs: []string{""}},
		} {
			equal(t, s.kedaEnhancedBacklog(versions), backlog)
		}
		s.eventually(fmt.Sprint(running, " running"), func() bool { return s.kedaRunning("is null") == running })
	}
	sees(0, 0)
	s.startGreetings(7)
	sees(7, 7)

	// Workflow tasks become activity tasks, which wait for other workers.
	workflows := worker.New(s.Client, s.queue, worker.Options{LocalActivityWorkerOnly: true})
	workflows.RegisterWorkflow(Greeting)
	s.must(workflows.Start())
	defer workflows.Stop()
	for n := range 7 {
		s.eventually("an activity is scheduled", func() bool {
			run, err := s.DescribeWorkflowExecution(s.Context, fmt.Sprint(s.options().ID, "-", n), "")
			s.must(err)
			return len(run.PendingActivities) == 1
		})
	}
	sees(7, 7)

	defer s.work(registerAll)()
	s.eventually("all have ended", func() bool { return s.kedaRunning("is null") == 0 })
	sees(0, 0)
}

func TestKedaScalesAVersionOfAWorkerDeployment(t *testing.T) {
	s := newStage(t)
	version := worker.WorkerDeploymentVersion{DeploymentName: s.queue, BuildID: "v1"}
	work := func() (stop func()) {
		w := worker.New(s.Client, s.queue, worker.Options{DeploymentOptions: worker.DeploymentOptions{
			UseVersioning: true, Version: version, DefaultVersioningBehavior: workflow.VersioningBehaviorPinned,
		}})
		w.RegisterWorkflow(Greeting)
		w.RegisterActivity(Greet)
		s.must(w.Start())
		return w.Stop
	}
	describe := func() (*workflowservice.DescribeWorkerDeploymentVersionResponse, error) {
		return s.WorkflowService().DescribeWorkerDeploymentVersion(s.Context, &workflowservice.DescribeWorkerDeploymentVersionRequest{
			Namespace:            "default",
			DeploymentVersion:    &deployment.WorkerDeploymentVersion{DeploymentName: s.queue, BuildId: "v1"},
			ReportTaskQueueStats: true,
		})
	}
	backlog := func() (count int64) {
		answer, err := describe()
		s.must(err)
		equal(t, answer.WorkerDeploymentVersionInfo.Status, enums.WORKER_DEPLOYMENT_VERSION_STATUS_CURRENT)
		for _, queue := range answer.VersionTaskQueues {
			count += queue.GetStats().GetApproximateBacklogCount()
		}
		return count
	}

	stop := work()
	s.eventually("the version has its task queues", func() bool {
		answer, err := describe()
		return err == nil && len(answer.VersionTaskQueues) == 2
	})
	_, err := s.WorkerDeploymentClient().GetHandle(s.queue).SetCurrentVersion(s.Context, client.WorkerDeploymentSetCurrentVersionOptions{BuildID: "v1"})
	s.must(err)
	stop()

	s.startGreetings(7)
	s.eventually("a backlog of 7", func() bool { return backlog() == 7 })
	defer work()()
	s.eventually("no backlog", func() bool { return backlog() == 0 })
	s.eventually("all have ended", func() bool { return s.kedaRunning(fmt.Sprintf("= '%s:v1'", s.queue)) == 0 })
}
