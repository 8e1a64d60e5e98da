package main

// What clients do in each load, and which results they expect. It is the same for every system.
// The workflows are in workflows.go for Temporal's API, and in service.mjs for Restate.

import (
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"
)

const (
	payloadBytes  = 50_000
	fanOutWidth   = 50
	messageRounds = 50
	timerCount    = 10
	timerLength   = 100 * time.Millisecond
)

// A system is a server with its way to be called. Results are decoded JSON, so a number is a float64.
type system interface {
	// start begins a workflow, and does not wait for it.
	start(ctx context.Context, id, workflow string, input any) error
	// execute runs a workflow to its end.
	execute(ctx context.Context, id, workflow string, input any) (any, error)
	// open begins a workflow that takes this many signals and as many updates.
	open(ctx context.Context, id, workflow string, rounds int) (conversation, error)
	// sleepers counts the workflows `Sleeper` that have reached their timer.
	sleepers(ctx context.Context) (int, error)
	close()
}

// A conversation is a workflow that adds up the amounts of its signals and of its updates.
type conversation interface {
	// signal returns once the signal is durable.
	signal(ctx context.Context, amount int) error
	// update returns the sum of all updates so far.
	update(ctx context.Context, amount int) (int, error)
	query(ctx context.Context) (sums, error)
	result(ctx context.Context) (sums, error)
}

type sums struct {
	Signals int `json:"signals"`
	Updates int `json:"updates"`
}

// A job is the input of one workflow, with the result that it must have.
type job struct{ input, result any }

type load struct {
	workflow string
	next     func() job
	// How many signals and updates each workflow gets, if any.
	rounds int
	// A workflow that ends sooner has not waited for its timers.
	takesAtLeast time.Duration
}

type payloadsInput struct {
	Activities int    `json:"activities"`
	Payload    string `json:"payload"`
}

type timersInput struct {
	Count        int   `json:"count"`
	Milliseconds int64 `json:"milliseconds"`
}

func always(input, result any) func() job {
	return func() job { return job{input, result} }
}

func loadNamed(name string, activities int) (load, error) {
	switch name {
	case "steps":
		return load{workflow: "Steps", next: always(activities, float64(activities))}, nil
	case "payloads":
		return load{workflow: "Payloads", next: payloadJobs(activities)}, nil
	case "fan-out":
		// Each child returns twice its number, from 1 on.
		return load{workflow: "FanOut", next: always(fanOutWidth, float64(fanOutWidth*(fanOutWidth+1)))}, nil
	case "messages":
		return load{workflow: "Messages", next: always(messageRounds, nil), rounds: messageRounds}, nil
	case "timers":
		input := timersInput{timerCount, timerLength.Milliseconds()}
		// Restate rounds each deadline down to a millisecond.
		return load{workflow: "Timers", next: always(input, float64(timerCount)), takesAtLeast: timerCount * (timerLength - time.Millisecond)}, nil
	case "children":
		return load{workflow: "Parent", next: always(activities, float64(activities))}, nil
	case "training":
		return load{workflow: "Order", next: always(orderItems, orderItems)}, nil
	case "training-claims":
		return load{workflow: "Claim", next: always(claimRounds, nil), rounds: claimRounds}, nil
	}
	return load{}, fmt.Errorf("-workflow must be steps, payloads, fan-out, messages, timers, children, training or training-claims, got %q", name)
}

// payloadJobs gives each workflow its own piece of a random text, of which gzip saves a third and LZ4 nothing.
func payloadJobs(activities int) func() job {
	var text strings.Builder
	for text.Len() < 100*payloadBytes {
		text.WriteString(rand.Text())
	}

	return func() job {
		payload := text.String()[mathrand.IntN(text.Len()-payloadBytes):][:payloadBytes]
		// Each activity reverses it.
		result := payload
		if activities%2 == 1 {
			result = reversed(payload)
		}
		return job{payloadsInput{activities, payload}, result}
	}
}

func reversed(text string) string {
	letters := []byte(text)
	slices.Reverse(letters)
	return string(letters)
}

// run takes one workflow to its end. A wrong result is an error.
func (l load) run(ctx context.Context, server system, id string) error {
	if l.rounds > 0 {
		return l.converse(ctx, server, id)
	}

	next := l.next()
	began := time.Now()
	result, err := server.execute(ctx, id, l.workflow, next.input)
	if err != nil {
		return err
	}

	if took := time.Since(began); took < l.takesAtLeast {
		return fmt.Errorf("%s ended after %s, before its timers of %s", id, took, l.takesAtLeast)
	}
	return expect(id+" returned", result, next.result)
}

// converse sends a signal and then an update in each round, and a query between two rounds.
func (l load) converse(ctx context.Context, server system, id string) error {
	workflow, err := server.open(ctx, id, l.workflow, l.rounds)
	if err != nil {
		return err
	}

	var sent sums
	for round := 1; round <= l.rounds; round++ {
		if err := workflow.signal(ctx, round); err != nil {
			return err
		}
		sent.Signals += round

		updates, err := workflow.update(ctx, 2*round)
		if err != nil {
			return err
		}
		sent.Updates += 2 * round
		if err := expect("an update of "+id+" returned", updates, sent.Updates); err != nil {
			return err
		}

		read, what := workflow.query, "a query of "+id
		if round == l.rounds {
			read, what = workflow.result, id
		}
		seen, err := read(ctx)
		if err != nil {
			return err
		}
		if err := expect(what+" returned", seen, sent); err != nil {
			return err
		}
	}
	return nil
}

func expect(what string, got, wanted any) error {
	if got != wanted {
		return fmt.Errorf("%s %.60s, expected %.60s", what, fmt.Sprint(got), fmt.Sprint(wanted))
	}
	return nil
}
