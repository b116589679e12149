package api_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

var (
	errAbsent   = rpc.NoResponder(fault.New(fault.Timeout, "absent"))
	errNotReady = fault.New(fault.NotReady, "opening")
	errLate     = fault.New(fault.Timeout, "late")
)

// script is a target that answers with its errors, in order.
type script []error

func (s *script) Send(context.Context, api.Call) (err error) {
	err, *s = (*s)[0], (*s)[1:]
	return err
}

func TestRetry(t *testing.T) {
	retry := api.Retry{For: time.Second, Pause: wait.Backoff{First: time.Second, Max: time.Second}, Also: func(error) bool { return true }}.To
	for name, c := range map[string]struct {
		request api.Declaration
		answers script
		want    error
	}{
		"a command that was not executed is repeated": {api.SnapCreate, script{errAbsent, errNotReady, nil}, nil},
		"a command that timed out is not":             {api.SnapCreate, script{errLate}, errLate},
		"a repeatable request is":                     {api.SnapList, script{errLate, nil}, nil},
		"repeating ends":                              {api.SnapList, script{errAbsent, errAbsent, errNotReady}, errNotReady},
	} {
		synctest.Test(t, func(t *testing.T) {
			err := api.Retyped[any, any](c.request).Do(t.Context(), retry(&c.answers), nil)
			if !errors.Is(err, c.want) || len(c.answers) > 0 {
				t.Errorf("%s: %v, with %d answers left", name, err, len(c.answers))
			}
		})
	}
}

func TestOnlyRepeatableAttemptsAreCutShort(t *testing.T) {
	retry := api.Retry{For: time.Hour, Attempt: wait.Backoff{First: time.Second, Max: time.Hour}, Also: func(error) bool { return true }}
	for request, want := range map[api.Declaration]string{api.SnapList: "[1s 2s 4s 3s]", api.SnapCreate: "[10s]"} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			var took []time.Duration
			silent := api.TargetFunc(func(ctx context.Context, _ api.Call) error {
				start := time.Now()
				<-ctx.Done()
				took = append(took, time.Since(start))
				return errLate
			})
			if err := api.Retyped[any, any](request).Do(ctx, retry.To(silent), nil); !errors.Is(err, errLate) || fmt.Sprint(took) != want {
				t.Errorf("%s: %v after attempts of %v, want %s", request, err, took, want)
			}
		})
	}
}

// "Not ready" would tell the caller that nothing was executed.
func TestRetryReportsACommandThatMayHaveRun(t *testing.T) {
	for last, want := range map[error]error{rpc.ErrTaken: rpc.ErrTaken, errLate: errNotReady} {
		ctx, cancel := context.WithCancel(t.Context())
		answers := script{errNotReady, last}
		host := api.TargetFunc(func(ctx context.Context, call api.Call) error {
			if len(answers) == 1 {
				cancel()
			}
			return answers.Send(ctx, call)
		})
		if err := api.SnapRollback.Do(ctx, api.Retry{For: time.Hour}.To(host), api.SnapRequest{}); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
		cancel()
	}
}
