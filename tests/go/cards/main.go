// Calls a Nexus service on another server, with a payload codec and encoded failures, and prints each outcome.
//
// Arguments: the caller's address, the handler's address, and the name of the endpoint and of the handler's queue.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/nexus-rpc/sdk-go/nexus"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/converter"
	"go.temporal.io/sdk/temporal"
	"go.temporal.io/sdk/temporalnexus"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

var check = nexus.NewSyncOperation("check", func(_ context.Context, card string, _ nexus.StartOperationOptions) (string, error) {
	switch card {
	case "invalid":
		return "", nexus.NewHandlerErrorf(nexus.HandlerErrorTypeBadRequest, "card is invalid")
	case "stolen":
		return "", temporal.NewNonRetryableApplicationError("card is stolen", "Stolen", nil)
	}
	return "checked good", nil
})

var charge = temporalnexus.NewWorkflowRunOperation("charge", Charge,
	func(_ context.Context, _ string, options nexus.StartOperationOptions) (client.StartWorkflowOptions, error) {
		return client.StartWorkflowOptions{ID: options.RequestID}, nil
	})

func Charge(_ workflow.Context, card string) (string, error) {
	if card != "good" {
		return "", fmt.Errorf("card is %s", card)
	}
	return "charged good", nil
}

func Shop(ctx workflow.Context, endpoint string) (lines string, _ error) {
	options := workflow.NexusOperationOptions{ScheduleToCloseTimeout: 20 * time.Second}
	for _, call := range [][2]string{{"check", "good"}, {"check", "invalid"}, {"check", "stolen"}, {"charge", "good"}, {"charge", "empty"}} {
		var result string
		err := workflow.NewNexusClient(endpoint, "Cards").ExecuteOperation(ctx, call[0], call[1], options).Get(ctx, &result)
		lines += fmt.Sprintln(result, err, errors.Unwrap(errors.Unwrap(err)))
	}
	return lines, nil
}

func must(err error) {
	if err != nil {
		log.Fatalln(err)
	}
}

func dial(address string) client.Client {
	data := converter.NewCodecDataConverter(converter.GetDefaultDataConverter(), converter.NewZlibCodec(converter.ZlibCodecOptions{AlwaysEncode: true}))
	failures := temporal.NewDefaultFailureConverter(temporal.DefaultFailureConverterOptions{DataConverter: data, EncodeCommonAttributes: true})
	c, err := client.Dial(client.Options{HostPort: address, DataConverter: data, FailureConverter: failures, Logger: slog.Default()})
	must(err)
	return c
}

func main() {
	caller, name, service := dial(os.Args[1]), os.Args[3], nexus.NewService("Cards")
	service.MustRegister(check, charge)
	handlers, callers := worker.New(dial(os.Args[2]), name, worker.Options{}), worker.New(caller, name+"-shop", worker.Options{})
	handlers.RegisterNexusService(service)
	handlers.RegisterWorkflow(Charge)
	callers.RegisterWorkflow(Shop)
	must(handlers.Start())
	must(callers.Start())
	options := client.StartWorkflowOptions{TaskQueue: name + "-shop", WorkflowExecutionTimeout: 2 * time.Minute}
	run, err := caller.ExecuteWorkflow(context.Background(), options, Shop, name)
	must(err)
	var lines string
	must(run.Get(context.Background(), &lines))
	fmt.Print(lines)
}
