package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"

	"go.temporal.io/sdk/client"
	sdklog "go.temporal.io/sdk/log"
	"go.temporal.io/sdk/worker"
)

const taskQueue = "compare"

// credentials for servers that ask for them: a file with the authority of their certificates, and an API key.
type credentials struct{ authority, key string }

func (given credentials) apply(options *client.Options) error {
	if given.key != "" {
		options.Credentials = client.NewAPIKeyStaticCredentials(given.key)
	}
	if given.authority == "" {
		return nil
	}

	text, err := os.ReadFile(given.authority)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(text)
	options.ConnectionOptions.TLS = &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}
	return err
}

// temporal is a system that speaks Temporal's API. Its addresses take the workflows in turn.
type temporal struct {
	clients []client.Client
	workers []worker.Worker
	turn    atomic.Int64
}

// dialTemporal connects to each address, and starts a worker there if `hasWorkers` is set.
func dialTemporal(addresses []string, namespace string, known credentials, hasWorkers bool) (system, error) {
	// One worker polls at most 1,000 times a second, which is 250 workflows.
	if len(addresses) == 1 {
		addresses = slices.Repeat(addresses, 2)
	}
	pollers := max(4, 16/len(addresses))
	logger := sdklog.NewStructuredLogger(slog.New(slog.DiscardHandler))

	server := &temporal{}
	for number, address := range addresses {
		options := client.Options{HostPort: address, Namespace: namespace, Logger: logger, Identity: fmt.Sprintf("load-%d-%d", os.Getpid(), number)}
		if err := known.apply(&options); err != nil {
			return nil, err
		}
		connection, err := client.Dial(options)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", address, err)
		}
		server.clients = append(server.clients, connection)
		if !hasWorkers {
			continue
		}

		own := worker.New(connection, taskQueue, worker.Options{MaxConcurrentWorkflowTaskPollers: pollers, MaxConcurrentActivityTaskPollers: pollers})
		register(own)
		if err := own.Start(); err != nil {
			return nil, fmt.Errorf("%s: %w", address, err)
		}
		server.workers = append(server.workers, own)
	}
	return server, nil
}

func (t *temporal) close() {
	for _, one := range t.workers {
		one.Stop()
	}
	for _, one := range t.clients {
		one.Close()
	}
}

func (t *temporal) nextClient() client.Client {
	return t.clients[int(t.turn.Add(1))%len(t.clients)]
}

func (t *temporal) begin(ctx context.Context, id, workflow string, input any) (temporalRun, error) {
	connection := t.nextClient()
	run, err := connection.ExecuteWorkflow(ctx, client.StartWorkflowOptions{ID: id, TaskQueue: taskQueue}, workflow, input)
	return temporalRun{connection, run}, err
}

func (t *temporal) start(ctx context.Context, id, workflow string, input any) error {
	_, err := t.begin(ctx, id, workflow, input)
	return err
}

func (t *temporal) execute(ctx context.Context, id, workflow string, input any) (result any, err error) {
	begun, err := t.begin(ctx, id, workflow, input)
	if err == nil {
		err = begun.run.Get(ctx, &result)
	}
	return result, err
}

func (t *temporal) open(ctx context.Context, id, workflow string, rounds int) (conversation, error) {
	return t.begin(ctx, id, workflow, rounds)
}

func (t *temporal) sleepers(context.Context) (int, error) {
	return int(asleep.Load()), nil
}

// temporalRun is a workflow with the client that has started it.
type temporalRun struct {
	client client.Client
	run    client.WorkflowRun
}

func (r temporalRun) signal(ctx context.Context, amount int) error {
	return r.client.SignalWorkflow(ctx, r.run.GetID(), "", "signal", amount)
}

func (r temporalRun) update(ctx context.Context, amount int) (sum int, err error) {
	handle, err := r.client.UpdateWorkflow(ctx, client.UpdateWorkflowOptions{
		WorkflowID:   r.run.GetID(),
		UpdateName:   "update",
		Args:         []any{amount},
		WaitForStage: client.WorkflowUpdateStageCompleted,
	})
	if err == nil {
		err = handle.Get(ctx, &sum)
	}
	return sum, err
}

func (r temporalRun) query(ctx context.Context) (seen sums, err error) {
	answer, err := r.client.QueryWorkflow(ctx, r.run.GetID(), "", "query")
	if err == nil {
		err = answer.Get(&seen)
	}
	return seen, err
}

func (r temporalRun) result(ctx context.Context) (seen sums, err error) {
	err = r.run.Get(ctx, &seen)
	return seen, err
}
