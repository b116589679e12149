package integration_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

func TestEveryCallTakesALongList(t *testing.T) {
	t.Parallel()
	nc := conn(t)
	list := slices.Repeat([]string{strings.Repeat("x", 1<<10)}, int(nc.MaxPayload()>>10)+1)
	var executed, reads atomic.Int64
	serve(t, nc, rpc.On("test.list", func(ctx context.Context, _ api.Nothing) ([]string, error) {
		executed.Add(1)
		reads.Store(int64(rpc.Reads(ctx)))
		return list, nil
	}))
	check := func(name string, got []string, err error) {
		if err != nil || !slices.Equal(got, list) {
			t.Errorf("%s: %d of %d elements: %v", name, len(got), len(list), err)
		}
	}
	got, err := callTaken[[]string](within(t), nc, "test.list", api.Nothing{})
	check("taken", got, err)
	if executed.Load() != 1 {
		t.Errorf("a command was executed %d times", executed.Load())
	}
	got, err = callPlain[[]string](within(t), nc, "test.list", api.Nothing{})
	check("plain", got, err)
	got, err = call[[]string](within(t), nc, "test.list", api.Nothing{}, rpc.Options{Exchange: rpc.Query, Direct: true})
	check("direct", got, err)
	got, err = call[[]string](within(t), nc, "test.list", api.Nothing{}, rpc.Options{Header: rpc.FollowerHeader(t.Context(), events.RevisionNewest)})
	check("follower", got, err)
	if reads.Load() != int64(events.RevisionNewest) {
		t.Error("the second request lacks the follower's header")
	}
}

func TestWireAsksAgainForParts(t *testing.T) {
	nc, subject := onWire(t)
	service := play(t, nc, subject)
	wait := calling(t, func(ctx context.Context) (string, error) { return callPlain[string](ctx, nc, subject, api.Nothing{}) })
	refusal := `{"error":{"code":"internal","message":"the answer to %s is too large: nats: maximum payload exceeded","reason":"too_large"}}`
	service.send(service.expectRequest(), word(fmt.Sprintf(refusal, subject)))
	inbox := service.expectRequest("parts")
	service.send(inbox, frame("part", doneAnswer[:5]))
	service.send(inbox, frame("end", doneAnswer[5:]))
	wait()
}

func TestOtherFailuresAreNotRepeated(t *testing.T) {
	t.Parallel()
	nc := conn(t)
	var executed atomic.Int64
	serve(t, nc, rpc.On("test.fail", func(context.Context, api.Nothing) (string, error) {
		executed.Add(1)
		return "", fault.New(fault.Internal, "the image is too large: shrink it")
	}))
	if _, err := callPlain[string](within(t), nc, "test.fail", api.Nothing{}); err == nil || executed.Load() != 1 {
		t.Errorf("executed %d times: %v", executed.Load(), err)
	}
}
