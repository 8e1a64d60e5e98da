// A workflow calls another team's service through a Nexus endpoint. It knows the endpoint's name, and not who serves it.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/nexus-rpc/sdk-go/nexus"
	nexuspb "go.temporal.io/api/nexus/v1"
	"go.temporal.io/api/operatorservice/v1"
	"go.temporal.io/api/serviceerror"
	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/temporalnexus"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

var price = nexus.NewSyncOperation("price", func(_ context.Context, item string, _ nexus.StartOperationOptions) (int, error) {
	return 6 * len(item), nil
})

var charge = temporalnexus.NewWorkflowRunOperation("charge", Charge,
	func(_ context.Context, _ int, options nexus.StartOperationOptions) (client.StartWorkflowOptions, error) {
		// A call may be repeated. Its request id stays the same, so it finds the same workflow.
		return client.StartWorkflowOptions{ID: "charge-" + options.RequestID}, nil
	})

func Charge(ctx workflow.Context, amount int) (string, error) {
	return fmt.Sprint("charged ", amount), workflow.Sleep(ctx, time.Second)
}

func Order(ctx workflow.Context, item string) (string, error) {
	billing := workflow.NewNexusClient("billing-example", "Billing")
	options := workflow.NexusOperationOptions{ScheduleToCloseTimeout: time.Hour}
	var amount int
	if err := billing.ExecuteOperation(ctx, "price", item, options).Get(ctx, &amount); err != nil {
		return "", err
	}
	var receipt string
	err := billing.ExecuteOperation(ctx, "charge", amount, options).Get(ctx, &receipt)
	return fmt.Sprintf("the price is %d\n%s", amount, receipt), err
}

// createEndpoint does what `temporal operator nexus endpoint create` does.
func createEndpoint(c client.Client) error {
	queue := &nexuspb.EndpointTarget_Worker{Namespace: "default", TaskQueue: "billing"}
	target := &nexuspb.EndpointTarget{Variant: &nexuspb.EndpointTarget_Worker_{Worker: queue}}
	request := &operatorservice.CreateNexusEndpointRequest{Spec: &nexuspb.EndpointSpec{Name: "billing-example", Target: target}}
	_, err := c.OperatorService().CreateNexusEndpoint(context.Background(), request)
	if _, exists := errors.AsType[*serviceerror.AlreadyExists](err); exists {
		return nil
	}
	return err
}

func main() {
	// Without an address, the client takes localhost:7233.
	c, err := client.Dial(client.Options{HostPort: os.Getenv("TEMPORAL_ADDRESS")})
	if err != nil {
		log.Fatalln("no server answers:", err)
	}
	defer c.Close()
	if err := createEndpoint(c); err != nil {
		log.Fatalln("the endpoint was not created:", err)
	}

	service := nexus.NewService("Billing")
	service.MustRegister(price, charge)
	handlers, callers := worker.New(c, "billing", worker.Options{}), worker.New(c, "shop", worker.Options{})
	handlers.RegisterNexusService(service)
	handlers.RegisterWorkflow(Charge)
	callers.RegisterWorkflow(Order)
	for _, w := range []worker.Worker{handlers, callers} {
		if err := w.Start(); err != nil {
			log.Fatalln("a worker does not start:", err)
		}
		defer w.Stop()
	}

	options := client.StartWorkflowOptions{ID: "order", TaskQueue: "shop"}
	run, err := c.ExecuteWorkflow(context.Background(), options, Order, "a piano")
	if err != nil {
		log.Fatalln("the workflow does not start:", err)
	}
	var result string
	if err := run.Get(context.Background(), &result); err != nil {
		log.Fatalln("the workflow failed:", err)
	}
	fmt.Println(result)
}
