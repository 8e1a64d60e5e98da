package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nexus-rpc/sdk-go/nexus"
	"go.temporal.io/api/enums/v1"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/temporal"
	"go.temporal.io/sdk/temporalnexus"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

const (
	beginSignal    = "begin"
	finishSignal   = "finish"
	countQuery     = "count"
	expectUpdate   = "expect"
	staleReadError = "StaleRead"

	nexusEndpoint = "stress"
	nexusService  = "Echo"

	// An attempt whose task is lost in a kill is repeated after this time.
	activityTimeout = 10 * time.Second
)

var echoNow = nexus.NewSyncOperation("now", func(_ context.Context, text string, _ nexus.StartOperationOptions) (string, error) {
	return text, nil
})

// The id of this operation's workflow may be reused, so only the request id keeps a repeated call from starting it again.
var echoLater = temporalnexus.NewWorkflowRunOperation("later", Echo,
	func(_ context.Context, text string, _ nexus.StartOperationOptions) (client.StartWorkflowOptions, error) {
		return client.StartWorkflowOptions{ID: text + ".handler"}, nil
	})

func registerMain(w worker.Worker) {
	for _, definition := range []any{Parent, Echo, Counter, Order, FailOnce, Countdown, Idle, Backlog} {
		w.RegisterWorkflow(definition)
	}
	w.RegisterActivity(Double)

	service := nexus.NewService(nexusService)
	service.MustRegister(echoNow, echoLater)
	w.RegisterNexusService(service)
}

// Double is the only activity.
func Double(_ context.Context, number int) (int, error) {
	return 2 * number, nil
}

// Echo completes in its first task.
func Echo(_ workflow.Context, text string) (string, error) {
	return text, nil
}

// Counter tells queries and updates how many signals it has seen.
func Counter(ctx workflow.Context) error {
	// Each signal has a name of its own, by which the oracles find it. None is consumed, so they can be counted by name.
	seen := func() int { return len(workflow.GetUnhandledSignalNames(ctx)) }

	err := workflow.SetQueryHandler(ctx, countQuery, func() (int, error) { return seen(), nil })
	if err != nil {
		return err
	}

	err = workflow.SetUpdateHandler(ctx, expectUpdate, func(ctx workflow.Context, acknowledged int) (string, error) {
		if seen() != acknowledged {
			message := fmt.Sprintf("saw %d signals after %d were acknowledged", seen(), acknowledged)
			return "", temporal.NewApplicationError(message, staleReadError, seen())
		}
		// The simulator's oracle expects this result.
		return "updated-" + workflow.GetCurrentUpdateInfo(ctx).ID, nil
	})
	if err != nil {
		return err
	}

	workflow.GetSignalChannel(ctx, finishSignal).Receive(ctx, nil)
	return nil
}

// Order uses the kinds of messages that a storm lacks: Nexus, retries, continue-as-new, cancellation and a parent's end.
func Order(ctx workflow.Context) error {
	id := workflow.GetInfo(ctx).WorkflowExecution.ID

	operations := workflow.NewNexusClient(nexusEndpoint, nexusService)
	results := []workflow.Future{
		operations.ExecuteOperation(ctx, echoNow, id, workflow.NexusOperationOptions{}),
		operations.ExecuteOperation(ctx, echoLater, id, workflow.NexusOperationOptions{}),
	}

	retries := &temporal.RetryPolicy{InitialInterval: 100 * time.Millisecond, MaximumAttempts: 2}
	results = append(results,
		startChild(ctx, workflow.ChildWorkflowOptions{WorkflowID: id + ".retried", RetryPolicy: retries}, FailOnce, id),
		startChild(ctx, workflow.ChildWorkflowOptions{WorkflowID: id + ".continued"}, Countdown, id, 2))

	// Only this workflow's end ends that child. If the message is lost, the child hangs.
	terminate := enums.PARENT_CLOSE_POLICY_TERMINATE
	orphan := startChild(ctx, workflow.ChildWorkflowOptions{WorkflowID: id + ".orphan", ParentClosePolicy: terminate}, Idle)

	cancellableCtx, cancel := workflow.WithCancel(ctx)
	cancelled := startChild(cancellableCtx, workflow.ChildWorkflowOptions{WorkflowID: id + ".cancelled", WaitForCancellation: true}, Idle)

	if err := awaitAll(ctx, []workflow.Future{orphan.GetChildWorkflowExecution(), cancelled.GetChildWorkflowExecution()}); err != nil {
		return err
	}
	cancel()
	if err := cancelled.Get(ctx, nil); !temporal.IsCanceledError(err) {
		return fmt.Errorf("a cancelled child ended with %v", err)
	}

	for number, future := range results {
		var result string
		if err := future.Get(ctx, &result); err != nil {
			return err
		}
		if result != id {
			return fmt.Errorf("result %d is %q, and belongs to another workflow", number, result)
		}
	}
	return nil
}

func startChild(ctx workflow.Context, options workflow.ChildWorkflowOptions, child any, arguments ...any) workflow.ChildWorkflowFuture {
	return workflow.ExecuteChildWorkflow(workflow.WithChildOptions(ctx, options), child, arguments...)
}

// FailOnce completes in its second attempt.
func FailOnce(ctx workflow.Context, text string) (string, error) {
	if workflow.GetInfo(ctx).Attempt == 1 {
		return "", errors.New("the first attempt fails")
	}
	return text, nil
}

// Countdown continues as new so many times.
func Countdown(ctx workflow.Context, text string, left int) (string, error) {
	if left > 0 {
		return "", workflow.NewContinueAsNewError(ctx, Countdown, text, left-1)
	}
	return text, nil
}

// Idle waits until it is cancelled or terminated.
func Idle(ctx workflow.Context) error {
	return workflow.Await(ctx, func() bool { return false })
}

// Versioned has tasks for some seconds, so that the routing of versions changes under it.
func Versioned(ctx workflow.Context) error {
	for range 3 {
		if err := doubleAll(ctx, "", 1); err != nil {
			return err
		}
		if err := workflow.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	return nil
}

// Backlog schedules so many activities at once, on a queue whose worker comes later.
func Backlog(ctx workflow.Context, count int) error {
	return doubleAll(ctx, backlogQueue, count)
}

// doubleAll runs activities side by side and checks their results. An empty queue means the workflow's own.
func doubleAll(ctx workflow.Context, queue string, count int) error {
	ctx = workflow.WithActivityOptions(ctx, workflow.ActivityOptions{TaskQueue: queue, StartToCloseTimeout: activityTimeout})

	var results []workflow.Future
	for number := range count {
		results = append(results, workflow.ExecuteActivity(ctx, Double, number))
	}

	for number, future := range results {
		var result int
		if err := future.Get(ctx, &result); err != nil {
			return err
		}
		if result != 2*number {
			return fmt.Errorf("activity %d has the result %d of another", number, result)
		}
	}
	return nil
}

func awaitAll(ctx workflow.Context, futures []workflow.Future) error {
	for _, future := range futures {
		if err := future.Get(ctx, nil); err != nil {
			return err
		}
	}
	return nil
}
