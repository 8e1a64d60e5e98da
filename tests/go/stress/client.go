package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"go.temporal.io/api/enums/v1"
	"go.temporal.io/api/serviceerror"
	"go.temporal.io/api/workflowservice/v1"
	"go.temporal.io/sdk/client"
	sdklog "go.temporal.io/sdk/log"
	"go.temporal.io/sdk/temporal"
	"go.temporal.io/sdk/worker"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

const (
	namespace = "default"
	mainQueue = "main"

	attemptTimeout = 20 * time.Second
	retryInterval  = 100 * time.Millisecond
	// Each look at the cluster starts a process, so it must not be frequent.
	pollInterval = 400 * time.Millisecond
)

// connect makes one client that spreads its calls over the founders, and starts the workers that storms need.
func (r *round) connect() error {
	var addresses []resolver.Address
	for _, node := range r.cluster.founders {
		addresses = append(addresses, resolver.Address{Addr: loopback(node.port)})
	}
	nodes := manual.NewBuilderWithScheme("nodes")
	nodes.InitialState(resolver.State{Addresses: addresses})

	// By default the client would stay away from a restarted node for up to ten seconds.
	reconnect := backoff.Config{BaseDelay: retryInterval, Multiplier: 1.5, MaxDelay: 500 * time.Millisecond}

	var err error
	r.client, err = client.NewLazyClient(client.Options{
		HostPort:  "nodes:///",
		Namespace: namespace,
		Logger:    sdklog.NewStructuredLogger(slog.New(slog.DiscardHandler)),
		ConnectionOptions: client.ConnectionOptions{
			GrpcCompression: &client.GrpcCompressionNone{},
			DialOptions: []grpc.DialOption{
				grpc.WithResolvers(nodes),
				grpc.WithAuthority("localhost"),
				grpc.WithNoProxy(),
				grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: attemptTimeout}),
			},
		},
	})
	if err != nil {
		return err
	}

	err = r.poll("the namespace", func(ctx context.Context) error {
		// This also makes the lazy client connect.
		if _, err := r.client.CheckHealth(ctx, nil); err != nil {
			return err
		}

		request := &workflowservice.DescribeNamespaceRequest{Namespace: namespace}
		response, err := r.client.WorkflowService().DescribeNamespace(ctx, request)
		r.namespaceID = response.GetNamespaceInfo().GetId()
		return err
	})
	if err != nil {
		return err
	}

	err = r.startWorker(mainQueue, worker.Options{MaxConcurrentWorkflowTaskPollers: 16}, registerMain)
	if err != nil {
		return err
	}

	registerFlood := func(w worker.Worker) { w.RegisterWorkflow(Flood) }
	return r.startWorker(floodQueue, worker.Options{MaxConcurrentWorkflowTaskPollers: 8}, registerFlood)
}

// disconnect stops the workers and closes the client, if that has not been done.
func (r *round) disconnect() {
	for _, stop := range r.stopWorkers {
		stop()
	}
	r.stopWorkers = nil

	if r.client != nil {
		r.client.Close()
		r.client = nil
	}
}

func (r *round) startWorker(queue string, options worker.Options, register func(worker.Worker)) error {
	// On a busy machine the worker, too, may be without a core for longer than the default of one second.
	options.DeadlockDetectionTimeout = r.lane.timeout
	options.OnFatalError = func(err error) { r.violate("the worker of %s stopped: %v", queue, err) }

	return r.call("the start of a worker of "+queue, func(context.Context) error {
		w := worker.New(r.client, queue, options)
		register(w)
		if err := w.Start(); err != nil {
			return err
		}

		r.stopWorkers = append(r.stopWorkers, w.Stop)
		return nil
	})
}

// call repeats an idempotent call while it fails as calls may during a fault. Any other error is a violation.
func (r *round) call(what string, attempt func(context.Context) error) error {
	return r.repeat(what, retryInterval, isTransient, attempt)
}

// poll waits until a condition holds. Its error says why it does not hold yet.
func (r *round) poll(what string, condition func(context.Context) error) error {
	return r.repeat(what, pollInterval, func(error) bool { return true }, condition)
}

func (r *round) repeat(what string, interval time.Duration, mayRetry func(error) bool, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(r.ctx, r.lane.timeout)
	defer cancel()

	for {
		attemptCtx, cancelAttempt := context.WithTimeout(ctx, attemptTimeout)
		err := attempt(attemptCtx)
		isTimedOut := attemptCtx.Err() != nil
		cancelAttempt()

		if err == nil {
			return nil
		}
		if !isTimedOut && !mayRetry(err) {
			return fmt.Errorf("[valid-requests-succeed] %s: %w", what, err)
		}
		if !sleep(ctx, interval) {
			return fmt.Errorf("[everything-completes] %s hangs for %s: %w", what, r.lane.timeout, err)
		}
	}
}

func isTransient(err error) bool {
	// A workflow's failure can wrap any error, and is final.
	if _, hasFailed := errors.AsType[*temporal.WorkflowExecutionError](err); hasFailed {
		return false
	}

	// A workflow whose last task has failed or timed out refuses queries and updates until the next one completes.
	if _, isNotReady := errors.AsType[*serviceerror.WorkflowNotReady](err); isNotReady {
		return true
	}
	if _, isTimedOut := errors.AsType[*client.WorkflowUpdateServiceTimeoutOrCanceledError](err); isTimedOut {
		return true
	}

	status := serviceerror.ToStatus(err)
	switch status.Code() {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Canceled:
		return true
	default:
		return false
	}
}

// start starts a workflow. A retry finds the run of an earlier attempt, since an id cannot be reused.
func (r *round) start(id, queue string, workflow any, arguments ...any) (client.WorkflowRun, error) {
	options := client.StartWorkflowOptions{
		ID:                    id,
		TaskQueue:             queue,
		WorkflowIDReusePolicy: enums.WORKFLOW_ID_REUSE_POLICY_REJECT_DUPLICATE,
	}

	var run client.WorkflowRun
	err := r.call("the start of "+id, func(ctx context.Context) (err error) {
		run, err = r.client.ExecuteWorkflow(ctx, options, workflow, arguments...)
		return err
	})
	return run, err
}

// await waits until a workflow has completed. Each workflow checks what it is told, and fails if that is wrong.
func (r *round) await(run client.WorkflowRun) error {
	err := r.call("the workflow "+run.GetID(), func(ctx context.Context) error {
		return run.Get(ctx, nil)
	})
	if err == nil {
		r.ledger.noteClosed(run.GetRunID())
	}
	return err
}

func (r *round) execute(id, queue string, workflow any, arguments ...any) error {
	run, err := r.start(id, queue, workflow, arguments...)
	if err != nil {
		return err
	}
	return r.await(run)
}

// signal sends a signal until it is acknowledged. Its name must be unique in the round, and is its request id too.
func (r *round) signal(workflowID, name string) error {
	request := &workflowservice.SignalWorkflowExecutionRequest{
		Namespace:         namespace,
		WorkflowExecution: execution(workflowID, ""),
		SignalName:        name,
		RequestId:         name,
	}

	err := r.call("the signal "+name, func(ctx context.Context) error {
		_, err := r.client.WorkflowService().SignalWorkflowExecution(ctx, request)
		return err
	})
	r.ledger.noteSignal(signalRecord{WorkflowID: workflowID, Name: name, Acknowledged: err == nil})
	r.lane.tally.add(countClientSignals, 1)
	return err
}

// notify sends a signal that may arrive twice. It is no error if the workflow has ended, perhaps by an earlier attempt.
func (r *round) notify(workflowID, name string) error {
	return r.call(fmt.Sprintf("the signal %s to %s", name, workflowID), func(ctx context.Context) error {
		return ignoreNotFound(r.client.SignalWorkflow(ctx, workflowID, "", name, nil))
	})
}

// finish tells a workflow to end, and waits until it has completed.
func (r *round) finish(run client.WorkflowRun) error {
	if err := r.notify(run.GetID(), finishSignal); err != nil {
		return err
	}
	return r.await(run)
}

func ignoreNotFound(err error) error {
	if _, isNotFound := errors.AsType[*serviceerror.NotFound](err); isNotFound {
		return nil
	}
	return err
}
