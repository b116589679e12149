package journal

import (
	"context"
	"errors"
	"net"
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
			_, err := q.dialOnceOnline(ctx, func(*net.Dialer) (*nats.Conn, error) {
				if time.Since(began) < online {
					return nil, syscall.ENETUNREACH
				}
				return nil, syscall.ECONNREFUSED
			})
			if took := time.Since(began); !errors.Is(err, want) || took != min(online, bound) || q.wasOffline() != (online > 0) {
				t.Errorf("online after %v: %v after %v, offline %v", online, err, took, q.wasOffline())
			}
		})
	}
}

func TestStartQueryTellsASilentNameServerFromASilentPeer(t *testing.T) {
	for lookup, want := range map[time.Duration]bool{time.Second: false, time.Minute: true} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			q, atExpiry := new(startQuery), make(chan bool, 1)
			context.AfterFunc(ctx, func() { atExpiry <- q.wasOffline() })
			_, _ = q.dialOnceOnline(ctx, func(d *net.Dialer) (*nats.Conn, error) {
				time.Sleep(lookup)
				err := d.Control("tcp", "", nil)
				time.Sleep(time.Minute)
				return nil, errors.Join(err, syscall.ETIMEDOUT)
			})
			if first := <-atExpiry; first != want || q.wasOffline() != want {
				t.Errorf("a lookup of %v: offline %t, and later %t", lookup, first, q.wasOffline())
			}
		})
	}
}
