package main

import (
	"context"
	"testing"
	"testing/synctest"

	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
)

// lateExports serves each name once its channel is closed.
type lateExports struct {
	nbd.Exports
	from map[string]chan struct{}
}

func (e lateExports) Open(_ context.Context, name string) (nbd.Device, error) {
	select {
	case <-e.from[name]:
		return struct{ nbd.Device }{}, nil
	default:
		return nil, fault.New(fault.NotFound, "there is no export %q", name)
	}
}

// A client of a starting process waits for its directory, and that of a primary not for replicas.
func TestClientsWaitForTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		primaries, replicas := make(chan struct{}), make(chan struct{})
		late := lateExports{from: map[string]chan struct{}{"primary": primaries, "replica": replicas}}
		open := func(name string) <-chan error {
			opened := make(chan error, 1)
			go func() {
				_, err := waitingExports{exportsMux{late}, primaries, replicas}.Open(t.Context(), name)
				opened <- err
			}()
			return opened
		}
		primary, replica, unknown := open("primary"), open("replica"), open("unknown")
		synctest.Wait()
		close(primaries)
		if err := <-primary; err != nil {
			t.Error(err)
		}
		synctest.Wait()
		close(replicas)
		if err := <-replica; err != nil {
			t.Error(err)
		}
		if err := <-unknown; fault.CodeOf(err) != fault.NotFound {
			t.Errorf("an unknown export: %v", err)
		}
	})
}
