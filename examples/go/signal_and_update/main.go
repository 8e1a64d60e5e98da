// A workflow that is told things while it runs: a signal is left there, an update is answered.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/temporal"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

func Basket(ctx workflow.Context) (int, error) {
	var prices []int
	isPaid := false
	// Signals wait in their channel. A coroutine that took them might run after an update that arrives with them.
	added := workflow.GetSignalChannel(ctx, "add")
	pay := func(workflow.Context) (int, error) {
		for price := 0; added.ReceiveAsync(&price); {
			prices = append(prices, price)
		}
		isPaid = true
		sum := 0
		for _, price := range prices {
			sum += price
		}
		return sum, nil
	}
	isPayable := func(workflow.Context) error {
		if len(prices)+added.Len() == 0 {
			return errors.New("the basket is empty")
		}
		return nil
	}
	if err := workflow.SetUpdateHandlerWithOptions(ctx, "pay", pay, workflow.UpdateHandlerOptions{Validator: isPayable}); err != nil {
		return 0, err
	}
	err := workflow.Await(ctx, func() bool { return isPaid })
	return len(prices), err
}

func main() {
	// Without an address, the client takes localhost:7233.
	c, err := client.Dial(client.Options{HostPort: os.Getenv("TEMPORAL_ADDRESS")})
	if err != nil {
		log.Fatalln("no server answers:", err)
	}
	defer c.Close()

	w := worker.New(c, "basket", worker.Options{})
	w.RegisterWorkflow(Basket)
	if err := w.Start(); err != nil {
		log.Fatalln("the worker does not start:", err)
	}
	defer w.Stop()

	ctx := context.Background()
	basket, err := c.ExecuteWorkflow(ctx, client.StartWorkflowOptions{ID: "basket", TaskQueue: "basket"}, Basket)
	if err != nil {
		log.Fatalln("the workflow does not start:", err)
	}
	var refusal *temporal.ApplicationError
	if _, err := pay(ctx, c); errors.As(err, &refusal) {
		fmt.Println("refused:", refusal.Message())
	}
	for _, price := range []int{3, 4} {
		if err := c.SignalWorkflow(ctx, "basket", "", "add", price); err != nil {
			log.Fatalln("the signal does not arrive:", err)
		}
	}
	paid, err := pay(ctx, c)
	if err != nil {
		log.Fatalln("it cannot be paid:", err)
	}
	fmt.Println("paid:", paid)
	var count int
	if err := basket.Get(ctx, &count); err != nil {
		log.Fatalln("the workflow failed:", err)
	}
	fmt.Println("things in the basket:", count)
}

func pay(ctx context.Context, c client.Client) (paid int, err error) {
	options := client.UpdateWorkflowOptions{WorkflowID: "basket", UpdateName: "pay", WaitForStage: client.WorkflowUpdateStageCompleted}
	update, err := c.UpdateWorkflow(ctx, options)
	if err != nil {
		return 0, err
	}
	return paid, update.Get(ctx, &paid)
}
