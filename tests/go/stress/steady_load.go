package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.temporal.io/api/enums/v1"
	nexuspb "go.temporal.io/api/nexus/v1"
	"go.temporal.io/api/operatorservice/v1"
	"go.temporal.io/api/serviceerror"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/temporal"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

// The steady load runs through a whole round. Each part waits for its results and then pauses, so a slow machine gets less
// load and is not overrun.
const (
	counterClients  = 2
	readsPerCounter = 100
	readPause       = 30 * time.Millisecond

	orderPause = 500 * time.Millisecond

	scheduleInterval = time.Second
	scheduleActions  = 5

	versionedQueue   = "versioned"
	versionedClients = 3
	deploymentName   = "stress"
	rampPercentage   = 40
	// There are four changes of the routing. A split takes at least 15 seconds, so they spread over most of a round.
	routingPausePerStorm = 3 * time.Second

	backlogQueue        = "backlog"
	maxBacklogPerSource = 100
)

// The simulator's oracle knows the builds by these names.
var builds = []string{"1", "2", "3"}

// A counterRead is a query or an update that asked a counter how many signals it has seen.
type counterRead struct {
	// Just before the first signal since the previous read.
	signalsSentAt time.Time
	acknowledged  int
	seen          int
	// What the previous read of that counter saw.
	seenBefore int
}

func (r *round) startSteadyLoad(storms int) {
	for client := range counterClients {
		r.goLoop(fmt.Sprint("counter-", client), 0, r.readAfterSignals)
	}

	if r.check(r.createNexusEndpoint()) {
		r.goLoop("order", orderPause, func(id string) error { return r.execute(id, mainQueue, Order) })
	}

	r.goLoop("schedule", 0, r.runSchedule)

	if r.check(r.startVersionedWorkers()) {
		r.goLoad(func() error { return r.promoteBuilds(time.Duration(storms) * routingPausePerStorm) })
		for client := range versionedClients {
			workflowType := []string{"Pinned", "AutoUpgrade", "AutoUpgrade"}[client]
			r.goLoop(fmt.Sprint(versionedPrefix, client), 0, func(id string) error { return r.execute(id, versionedQueue, workflowType) })
		}
	}
}

// goLoop repeats some work until the round winds down, each time with a new id.
func (r *round) goLoop(prefix string, pause time.Duration, work func(id string) error) {
	r.goLoad(func() error {
		for number := 0; ; number++ {
			if err := work(fmt.Sprint(prefix, "-", number)); err != nil {
				return err
			}
			if !r.pause(pause) {
				return nil
			}
		}
	})
}

// readAfterSignals checks that each query and update sees every signal that was acknowledged before it was sent.
func (r *round) readAfterSignals(id string) error {
	run, err := r.start(id, mainQueue, Counter)
	if err != nil {
		return err
	}

	var read counterRead
	for number := 0; number < readsPerCounter && r.pause(readPause); number++ {
		read.signalsSentAt = time.Now()

		// The first signal schedules a workflow task. The second then often arrives just after that task's start, and is
		// buffered behind it: the read must not join that task.
		for range 2 {
			if err := r.signal(id, fmt.Sprint("signal-", id, "-", read.acknowledged)); err != nil {
				return err
			}
			read.acknowledged++
		}

		name := "a query"
		read.seenBefore = read.seen
		if number%2 == 0 {
			read.seen, err = r.query(id)
		} else {
			name = fmt.Sprint("update-", number)
			read.seen, err = r.update(run, name, read.acknowledged)
		}

		// A violation winds the round down, and the workflow is still finished below.
		switch {
		case err != nil:
			r.check(err)
		case r.isExcused(read):
			r.lane.tally.add(countExcusedReads, 1)
		case read.seen != read.acknowledged:
			r.violate("[fresh-queries] %s of %s saw %d signals after %d were acknowledged", name, id, read.seen, read.acknowledged)
		}
	}

	return r.finish(run)
}

// query returns how many signals a counter has seen.
func (r *round) query(id string) (seen int, err error) {
	err = r.call("a query of "+id, func(ctx context.Context) error {
		answer, err := r.client.QueryWorkflow(ctx, id, "", countQuery)
		if err != nil {
			return err
		}
		return answer.Get(&seen)
	})
	if err == nil {
		r.lane.tally.add(countQueries, 1)
	}
	return seen, err
}

// update returns how many signals a counter has seen. The update itself fails unless these are the acknowledged ones.
func (r *round) update(run client.WorkflowRun, updateID string, acknowledged int) (seen int, err error) {
	options := client.UpdateWorkflowOptions{
		WorkflowID:   run.GetID(),
		UpdateID:     updateID,
		UpdateName:   expectUpdate,
		Args:         []any{acknowledged},
		WaitForStage: client.WorkflowUpdateStageCompleted,
	}

	var result string
	seen = acknowledged
	err = r.call(updateID+" of "+run.GetID(), func(ctx context.Context) error {
		handle, err := r.client.UpdateWorkflow(ctx, options)
		if err != nil {
			return err
		}

		err = handle.Get(ctx, &result)
		if failure, hasFailed := errors.AsType[*temporal.ApplicationError](err); hasFailed && failure.Type() == staleReadError {
			return failure.Details(&seen)
		}
		return err
	})
	if err != nil || seen != acknowledged {
		return seen, err
	}

	r.lane.tally.add(countUpdates, 1)
	r.ledger.noteUpdate(updateRecord{WorkflowID: run.GetID(), RunID: run.GetRunID(), ID: updateID, Result: result})
	return seen, nil
}

func (r *round) createNexusEndpoint() error {
	queue := &nexuspb.EndpointTarget_Worker{Namespace: namespace, TaskQueue: mainQueue}
	target := &nexuspb.EndpointTarget{Variant: &nexuspb.EndpointTarget_Worker_{Worker: queue}}
	request := &operatorservice.CreateNexusEndpointRequest{Spec: &nexuspb.EndpointSpec{Name: nexusEndpoint, Target: target}}

	return r.call("the creation of the Nexus endpoint", func(ctx context.Context) error {
		_, err := r.client.OperatorService().CreateNexusEndpoint(ctx, request)
		if _, exists := errors.AsType[*serviceerror.AlreadyExists](err); exists {
			return nil
		}
		return err
	})
}

// runSchedule creates a schedule, and waits until it has taken all its actions.
func (r *round) runSchedule(id string) error {
	options := client.ScheduleOptions{
		ID:               id,
		Spec:             client.ScheduleSpec{Intervals: []client.ScheduleIntervalSpec{{Every: scheduleInterval}}},
		Action:           &client.ScheduleWorkflowAction{ID: scheduledPrefix + id, Workflow: Echo, Args: []any{id}, TaskQueue: mainQueue},
		Overlap:          enums.SCHEDULE_OVERLAP_POLICY_ALLOW_ALL,
		CatchupWindow:    24 * time.Hour,
		RemainingActions: scheduleActions,
	}

	err := r.call("the creation of "+id, func(ctx context.Context) error {
		_, err := r.client.ScheduleClient().Create(ctx, options)
		if errors.Is(err, temporal.ErrScheduleAlreadyRunning) {
			return nil
		}
		return err
	})
	if err != nil {
		return err
	}
	r.ledger.noteSchedule(scheduleRecord{ID: id, IntervalSeconds: int(scheduleInterval.Seconds()), Actions: scheduleActions})

	return r.poll("the schedule "+id, func(ctx context.Context) error {
		description, err := r.client.ScheduleClient().GetHandle(ctx, id).Describe(ctx)
		if err == nil && description.Info.NumActions < scheduleActions {
			return fmt.Errorf("it has taken %d of %d actions", description.Info.NumActions, scheduleActions)
		}
		return err
	})
}

// startVersionedWorkers starts a worker of each build, and makes the first build current.
func (r *round) startVersionedWorkers() error {
	for _, build := range builds {
		version := worker.WorkerDeploymentVersion{DeploymentName: deploymentName, BuildID: build}
		options := worker.Options{DeploymentOptions: worker.DeploymentOptions{UseVersioning: true, Version: version}}

		err := r.startWorker(versionedQueue, options, func(w worker.Worker) {
			w.RegisterWorkflowWithOptions(Versioned,
				workflow.RegisterOptions{Name: "Pinned", VersioningBehavior: workflow.VersioningBehaviorPinned})
			w.RegisterWorkflowWithOptions(Versioned,
				workflow.RegisterOptions{Name: "AutoUpgrade", VersioningBehavior: workflow.VersioningBehaviorAutoUpgrade})
			w.RegisterActivity(Double)
		})
		if err != nil {
			return err
		}
	}
	return r.setCurrentBuild(builds[0])
}

// promoteBuilds ramps each later build, and then makes it current.
func (r *round) promoteBuilds(pause time.Duration) error {
	deployment := r.client.WorkerDeploymentClient().GetHandle(deploymentName)

	for _, build := range builds[1:] {
		if !r.pause(pause) {
			return nil
		}
		err := r.poll("the ramp of build "+build, func(ctx context.Context) error {
			options := client.WorkerDeploymentSetRampingVersionOptions{BuildID: build, Percentage: rampPercentage}
			_, err := deployment.SetRampingVersion(ctx, options)
			return err
		})
		if err != nil {
			return err
		}

		r.pause(pause)
		r.ledger.notePromotion(promotionRecord{Build: build, RampPercentage: rampPercentage, RequestedNanos: time.Now().UnixNano()})
		if err := r.setCurrentBuild(build); err != nil {
			return err
		}
		r.lane.tally.add(countPromotions, 1)
	}
	return nil
}

// setCurrentBuild is refused until the server has seen a poll of the build.
func (r *round) setCurrentBuild(build string) error {
	deployment := r.client.WorkerDeploymentClient().GetHandle(deploymentName)

	return r.poll("the promotion of build "+build, func(ctx context.Context) error {
		_, err := deployment.SetCurrentVersion(ctx, client.WorkerDeploymentSetCurrentVersionOptions{BuildID: build})
		return err
	})
}

// buildBacklog schedules activities on a queue without a worker. The returned function starts that worker.
func (r *round) buildBacklog(size int) (drain func()) {
	var sources []client.WorkflowRun
	for left := size; left > 0; left -= maxBacklogPerSource {
		run, err := r.start(fmt.Sprint("backlog-", len(sources)), mainQueue, Backlog, min(left, maxBacklogPerSource))
		if !r.check(err) {
			break
		}
		sources = append(sources, run)
	}

	return func() {
		options := worker.Options{DisableWorkflowWorker: true, MaxConcurrentActivityTaskPollers: 16}
		register := func(w worker.Worker) { w.RegisterActivity(Double) }
		if !r.check(r.startWorker(backlogQueue, options, register)) {
			return
		}

		// One after the other, so that the timeout need not cover the whole backlog.
		r.goLoad(func() error {
			for _, run := range sources {
				if err := r.await(run); err != nil {
					return err
				}
			}
			return nil
		})
	}
}
