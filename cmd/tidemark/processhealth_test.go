package main

import (
	"context"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// A replica that cannot be served yet delays only the ready line, not the readiness probe.
func TestReadyInSpiteOfReplicas(t *testing.T) {
	for role, ready := range map[events.Role]bool{events.Slave: true, events.Master: false} {
		t.Run(string(role), func(t *testing.T) {
			at := sitetest.Start(t, "east")
			asked := make(chan struct{}, 100)
			stop, err := rpc.Serve(t.Context(), at.Bus.Conn(), at.Log, rpc.On(api.DirectoryList, func(context.Context, api.PoolFilter) ([]api.Directory, error) {
				asked <- struct{}{}
				return []api.Directory{{Name: "vms/prod", Role: role, State: "acquiring"}}, nil
			}))
			if err != nil {
				t.Fatal(err)
			}
			defer stop()
			p := &process{bus: at.Bus, node: at.Node, log: at.Log, primariesReady: make(chan struct{}), cfg: serveConfig{Timeouts: testTimeouts(t), services: []string{serviceJournal, serviceReplayer}}}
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
	if err := p.natsHealth(); err != nil || p.connected() != nil {
		t.Errorf("all is well, and it says %v, %v", err, p.connected())
	}
	at.Server.Stop()
	sitetest.Eventually(t, "the connection is lost", func() bool { return p.connected() != nil })
	if err := p.natsHealth(); err != nil {
		t.Errorf("a restart would not bring NATS back: %v", err)
	}
	at.Bus.Close()
	if p.natsHealth() == nil {
		t.Error("a connection that never comes back is taken for healthy")
	}
}
