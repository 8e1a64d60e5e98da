package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
)

// restate is a system that is called by its HTTP ingress. Its addresses take the workflows in turn.
type restate struct {
	addresses []string
	transport *http.Transport
	turn      atomic.Int64
}

var errAlreadyBegun = errors.New("the workflow was begun already")

func newRestate(addresses []string) *restate {
	return &restate{addresses: addresses, transport: &http.Transport{MaxIdleConnsPerHost: 1024}}
}

func (r *restate) close() { r.transport.CloseIdleConnections() }

func (r *restate) nextAddress() string {
	return r.addresses[int(r.turn.Add(1))%len(r.addresses)]
}

// An invocation is one request to the ingress. Its input and output are JSON, and either may be nil.
type invocation struct {
	method, url    string
	idempotencyKey string
	input, output  any
}

func (r *restate) invoke(ctx context.Context, call invocation) error {
	var body []byte
	var err error
	if call.input != nil {
		if body, err = json.Marshal(call.input); err != nil {
			return err
		}
	}

	request, err := http.NewRequestWithContext(ctx, call.method, call.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if call.input != nil {
		request.Header.Set("content-type", "application/json")
	}
	if call.idempotencyKey != "" {
		request.Header.Set("idempotency-key", call.idempotencyKey)
	}

	answer, err := r.transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer answer.Body.Close()

	text, err := io.ReadAll(answer.Body)
	switch {
	case err != nil:
		return err
	case answer.StatusCode == http.StatusConflict:
		return errAlreadyBegun
	case answer.StatusCode/100 != 2:
		return fmt.Errorf("%s: %s", answer.Status, text)
	case call.output == nil:
		return nil
	}
	return json.Unmarshal(text, call.output)
}

func (r *restate) start(ctx context.Context, id, workflow string, input any) error {
	return r.invoke(ctx, invocation{method: http.MethodPost, url: fmt.Sprintf("%s/%s/%s/run/send", r.nextAddress(), workflow, id), input: input})
}

func (r *restate) execute(ctx context.Context, id, workflow string, input any) (result any, err error) {
	address := r.nextAddress()
	err = r.invoke(ctx, invocation{method: http.MethodPost, url: fmt.Sprintf("%s/%s/%s/run", address, workflow, id), input: input, output: &result})

	// A cluster repeats a call when a leader changes, and then refuses its own repetition.
	if errors.Is(err, errAlreadyBegun) {
		url := fmt.Sprintf("%s/restate/workflow/%s/%s/attach", address, workflow, id)
		err = r.invoke(ctx, invocation{method: http.MethodGet, url: url, output: &result})
	}
	return result, err
}

// open calls nothing: a virtual object exists from its first message on.
func (r *restate) open(_ context.Context, id, object string, _ int) (conversation, error) {
	return restateObject{r, fmt.Sprintf("%s/%s/%s", r.nextAddress(), object, id)}, nil
}

func (r *restate) sleepers(ctx context.Context) (count int, err error) {
	err = r.invoke(ctx, invocation{method: http.MethodPost, url: r.nextAddress() + "/Worker/sleepers", output: &count})
	return count, err
}

// restateObject is one virtual object. What changes it has an idempotency key, since Temporal's API also applies a repeated call once.
// The amounts of one handler differ, so they serve as keys.
type restateObject struct {
	server *restate
	url    string
}

func (o restateObject) signal(ctx context.Context, amount int) error {
	return o.server.invoke(ctx, invocation{method: http.MethodPost, url: o.url + "/signal/send", idempotencyKey: fmt.Sprint(amount), input: amount})
}

func (o restateObject) update(ctx context.Context, amount int) (sum int, err error) {
	err = o.server.invoke(ctx, invocation{method: http.MethodPost, url: o.url + "/update", idempotencyKey: fmt.Sprint(amount), input: amount, output: &sum})
	return sum, err
}

func (o restateObject) query(ctx context.Context) (seen sums, err error) {
	err = o.server.invoke(ctx, invocation{method: http.MethodPost, url: o.url + "/query", output: &seen})
	return seen, err
}

func (o restateObject) result(ctx context.Context) (seen sums, err error) {
	err = o.server.invoke(ctx, invocation{method: http.MethodPost, url: o.url + "/close", idempotencyKey: "close", output: &seen})
	return seen, err
}
