package server

import (
	"context"
	"testing"
	"testing/synctest"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// A replica that cannot be served yet delays only the ready line, not the readiness probe.
func TestReadyInSpiteOfReplicas(t *testing.T) {
	for role, ready := range map[events.Role]bool{events.Slave: true, events.Master: false} {
		t.Run(string(role), func(t *testing.T) {
			at := sitetest.Start(t, "east")
			asked := make(chan struct{}, 100)
			stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, api.DirectoryList.Handle(func(context.Context, api.PoolFilter) ([]api.Directory, error) {
				asked <- struct{}{}
				return []api.Directory{{Name: "vms/prod", Role: role, State: "acquiring"}}, nil
			}))
			if err != nil {
				t.Fatal(err)
			}
			defer stop()
			p := &process{bus: at.Bus, node: at.Node, log: at.Log, primariesReady: make(chan struct{}), cfg: Config{Timeouts: Timeouts{Timeouts: sitetest.Timeouts(t, program.DefaultTimeouts())}, services: []string{serviceJournal, serviceReplayer}}}
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan struct{})
			go func() { defer close(ended); p.awaitDirectories(ctx) }()
			for range 3 { // it goes on asking
				<-asked
			}
			select {
			case <-p.primariesReady:
				if !ready {
					t.Error("ready before the directory that it owns is served")
				}
			default:
				if ready {
					t.Error("not ready, because of a replica")
				}
			}
			cancel()
			<-ended
		})
	}
}

// A supervisor restarts an unhealthy process. An unresponsive external NATS server is no reason for that, but a
// permanently closed connection is.
func TestHealthIsWhatARestartRepairs(t *testing.T) {
	at := sitetest.Start(t, "east")
	p := &process{bus: at.Bus}
	if err := p.natsHealth(); err != nil || p.checkConnected() != nil {
		t.Errorf("all is well, and it says %v, %v", err, p.checkConnected())
	}
	at.Server.Stop()
	sitetest.Eventually(t, "the connection is lost", func() bool { return p.checkConnected() != nil })
	if err := p.natsHealth(); err != nil {
		t.Errorf("a restart would not bring NATS back: %v", err)
	}
	at.Bus.Close()
	if p.natsHealth() == nil {
		t.Error("a connection that never comes back is taken for healthy")
	}
}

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
