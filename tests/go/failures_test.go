package sdk

import (
	"errors"
	"testing"
	"time"

	"go.temporal.io/sdk/temporal"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

// FailDeeply fails with a chain of 5,000 errors.
func FailDeeply() error {
	err := temporal.NewApplicationError("root", "Deep")
	for range 4999 {
		err = temporal.NewApplicationErrorWithCause("link", "Deep", err)
	}
	return err
}

// Deep fails by that activity, below so many generations of children.
func Deep(ctx workflow.Context, generations int) error {
	if generations > 0 {
		return workflow.ExecuteChildWorkflow(ctx, Deep, generations-1).Get(ctx, nil)
	}
	twice := &temporal.RetryPolicy{InitialInterval: 50 * time.Millisecond, MaximumAttempts: 2}
	options := workflow.ActivityOptions{StartToCloseTimeout: 20 * time.Second, RetryPolicy: twice}
	return workflow.ExecuteActivity(workflow.WithActivityOptions(ctx, options), FailDeeply).Get(ctx, nil)
}

func TestADeepFailureIsShortened(t *testing.T) {
	s := newStage(t)
	t.Cleanup(s.work(func(w worker.Worker) {
		w.RegisterWorkflow(Deep)
		w.RegisterActivity(FailDeeply)
	}))
	var chain []error
	for err := errors.Unwrap(s.start(Deep, 1).Get(s.Context, nil)); err != nil; err = errors.Unwrap(err) {
		chain = append(chain, err)
	}
	equal(t, len(chain), 64)
	equal(t, chain[62].(*temporal.ServerError).Message(), "4939 causes omitted by the server")
	equal(t, chain[63].(*temporal.ApplicationError).Message(), "root")
}
