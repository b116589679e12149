package rpc_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/rpc"
)

// TestLong: a caller that requests progress receives it for longer than its silence timeout. Other callers get only the
// answer.
func TestLong(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	nc := conn(t)
	var asked atomic.Int64
	release := make(chan struct{})
	serve(t, nc, rpc.OnLong("test.copy", func(ctx context.Context, q question, onProgress func(rpc.Progress)) (answer, error) {
		if _, bounded := ctx.Deadline(); bounded {
			t.Error("a long request has a deadline")
		}
		if q.Count == 0 {
			return answer{}, fault.New(fault.Busy, "nothing to copy")
		}
		asked.Add(1)
		onProgress(rpc.Progress{Objects: 3, ObjectsTotal: 5})
		<-release
		return answer{"copied " + q.Name}, nil
	}))
	onProgress := func(rpc.Progress) { t.Error("progress of what failed at once") }
	if _, err := rpc.CallLong[answer](within(t), nc, "test.copy", question{}, time.Minute, onProgress); fault.CodeOf(err) != fault.Busy {
		t.Errorf("a refusal: %v", err)
	}
	news := 0
	got, err := rpc.CallLong[answer](within(t), nc, "test.copy", question{"disk", 1}, 4*time.Second, func(p rpc.Progress) {
		if p.Objects != 3 || p.ObjectsTotal != 5 {
			t.Errorf("progress %+v", p)
		}
		if news++; news == 5 { // by now more time has passed than it would wait in silence
			close(release)
		}
	})
	if err != nil || got.Text != "copied disk" || news < 5 {
		t.Errorf("answered %+v, %v, after %d messages", got, err, news)
	}
	if got, err := rpc.Call[answer](within(t), nc, "test.copy", question{"x", 1}); err != nil || got.Text != "copied x" {
		t.Errorf("asked without progress: %+v, %v", got, err)
	}
}

func TestLongUnanswered(t *testing.T) {
	t.Parallel()
	nc := conn(t)
	onProgress := func(rpc.Progress) {}
	_, err := rpc.CallLong[answer](within(t), nc, "test.none", question{}, time.Minute, onProgress)
	if fault.CodeOf(err) != fault.Timeout || !rpc.Nobody(err) {
		t.Errorf("no responder: %v", err)
	}
	if _, err := nc.SubscribeSync("test.silent"); err != nil {
		t.Fatal(err)
	}
	_, err = rpc.CallLong[answer](within(t), nc, "test.silent", question{}, 20*time.Millisecond, onProgress)
	if fault.CodeOf(err) != fault.Timeout || rpc.Nobody(err) {
		t.Errorf("silence: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err = rpc.CallLong[answer](ctx, nc, "test.silent", question{}, time.Minute, onProgress); err == nil {
		t.Error("a call that was given up has an answer")
	}
}
