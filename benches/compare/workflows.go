package main

// The measured workflows, for Temporal's API. service.mjs has the same ones for Restate.

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

// ended counts the workflows `Steps` that this process has completed.
var ended atomic.Int64

// asleep counts the workflows `Sleeper` that have reached their timer in this process. sleeperIDs keeps a repeated task from counting twice.
var (
	asleep     atomic.Int64
	sleeperIDs sync.Map
)

func register(own worker.Worker) {
	for _, one := range []any{Steps, Payloads, FanOut, Subtask, Messages, Timers, Sleeper, Parent, Child, Order, Claim} {
		own.RegisterWorkflow(one)
	}
	for _, one := range []any{Nothing, Reverse, Double, Echo} {
		own.RegisterActivity(one)
	}
}

func withActivities(ctx workflow.Context) workflow.Context {
	return workflow.WithActivityOptions(ctx, workflow.ActivityOptions{StartToCloseTimeout: time.Minute})
}

// Nothing is an activity without input and result.
func Nothing(context.Context) error { return nil }

// Reverse is an activity whose result is as large as its input, but not equal to it.
func Reverse(_ context.Context, payload string) (string, error) { return reversed(payload), nil }

// Double is an activity with a small input and result.
func Double(_ context.Context, number int) (int, error) { return 2 * number, nil }

// Steps runs activities one after the other, and returns how many have completed.
func Steps(ctx workflow.Context, activities int) (completed int, err error) {
	for range activities {
		if err := workflow.ExecuteActivity(withActivities(ctx), Nothing).Get(ctx, nil); err != nil {
			return 0, err
		}
		completed++
	}

	if !workflow.IsReplaying(ctx) {
		ended.Add(1)
	}
	return completed, nil
}

// Payloads passes a payload through its activities, and returns the last result.
func Payloads(ctx workflow.Context, input payloadsInput) (string, error) {
	payload := input.Payload
	for range input.Activities {
		if err := workflow.ExecuteActivity(withActivities(ctx), Reverse, payload).Get(ctx, &payload); err != nil {
			return "", err
		}
	}
	return payload, nil
}

// FanOut starts all its children at once, and returns the sum of their results.
func FanOut(ctx workflow.Context, width int) (sum int, err error) {
	var children []workflow.ChildWorkflowFuture
	for number := 1; number <= width; number++ {
		children = append(children, workflow.ExecuteChildWorkflow(ctx, Subtask, number))
	}

	for _, child := range children {
		var result int
		if err := child.Get(ctx, &result); err != nil {
			return 0, err
		}
		sum += result
	}
	return sum, nil
}

// Subtask is a child with one activity.
func Subtask(ctx workflow.Context, number int) (result int, err error) {
	err = workflow.ExecuteActivity(withActivities(ctx), Double, number).Get(ctx, &result)
	return result, err
}

// Messages adds up the amounts of its signals and of its updates, and ends when it has had `rounds` of each.
func Messages(ctx workflow.Context, rounds int) (sums, error) {
	var total sums
	updates := 0

	if err := workflow.SetQueryHandler(ctx, "query", func() (sums, error) { return total, nil }); err != nil {
		return total, err
	}
	update := func(_ workflow.Context, amount int) (int, error) {
		updates++
		total.Updates += amount
		return total.Updates, nil
	}
	if err := workflow.SetUpdateHandler(ctx, "update", update); err != nil {
		return total, err
	}

	signals := workflow.GetSignalChannel(ctx, "signal")
	for range rounds {
		var amount int
		signals.Receive(ctx, &amount)
		total.Signals += amount
	}

	err := workflow.Await(ctx, func() bool { return updates >= rounds && workflow.AllHandlersFinished(ctx) })
	return total, err
}

// Timers sleeps several times, and returns how many timers have fired.
func Timers(ctx workflow.Context, input timersInput) (fired int, err error) {
	for range input.Count {
		if err := workflow.Sleep(ctx, time.Duration(input.Milliseconds)*time.Millisecond); err != nil {
			return 0, err
		}
		fired++
	}
	return fired, nil
}

// Sleeper sleeps for longer than any measurement takes.
func Sleeper(ctx workflow.Context, milliseconds int64) error {
	if _, isKnown := sleeperIDs.LoadOrStore(workflow.GetInfo(ctx).WorkflowExecution.ID, nil); !isKnown {
		asleep.Add(1)
	}
	return workflow.Sleep(ctx, time.Duration(milliseconds)*time.Millisecond)
}

// Parent starts children side by side, signals each, and returns how many have completed.
func Parent(ctx workflow.Context, children int) (completed int, err error) {
	var all []workflow.ChildWorkflowFuture
	for range children {
		all = append(all, workflow.ExecuteChildWorkflow(ctx, Child))
	}
	for _, child := range all {
		if err := child.SignalChildWorkflow(ctx, "go", nil).Get(ctx, nil); err != nil {
			return 0, err
		}
	}

	for _, child := range all {
		if err := child.Get(ctx, nil); err != nil {
			return 0, err
		}
		completed++
	}
	return completed, nil
}

// Child waits for a signal, with a timer that does not fire.
func Child(ctx workflow.Context) error {
	if got, _ := workflow.GetSignalChannel(ctx, "go").ReceiveWithTimeout(ctx, time.Hour, nil); !got {
		return errors.New("no signal came")
	}
	return nil
}
