package journal

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
)

func TestStartQueryWaitsOnlyForTheNetwork(t *testing.T) {
	const bound = 5 * time.Second
	for online, want := range map[time.Duration]error{0: syscall.ECONNREFUSED, time.Second: syscall.ECONNREFUSED, time.Hour: syscall.ENETUNREACH} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), bound)
			defer cancel()
			q, began := new(startQuery), time.Now()
			_, err := q.dialOnceOnline(ctx, func() (*nats.Conn, error) {
				if time.Since(began) < online {
					return nil, syscall.ENETUNREACH
				}
				return nil, syscall.ECONNREFUSED
			})
			if took := time.Since(began); !errors.Is(err, want) || took != min(online, bound) || q.offline.Load() != (online > 0) {
				t.Errorf("online after %v: %v after %v, offline %v", online, err, took, q.offline.Load())
			}
		})
	}
}
