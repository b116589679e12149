package server

import (
	"net/http"
	"net/http/httptest"
	"testing"

	natsserver "github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/harness/sitetest"
)

// A server opens its monitoring port before it starts JetStream, and the checks come at any time.
func TestServerThatWasCheckedDuringItsStart(t *testing.T) {
	t.Parallel()
	for _, syncs := range []bool{true, false} {
		s, err := natsserver.NewServer(&natsserver.Options{DontListen: true, NoLog: true, NoSigs: true, SyncAlways: syncs})
		if err != nil {
			t.Fatal(err)
		}
		folder := t.TempDir()
		s.Start()
		t.Cleanup(s.Shutdown)
		pages := http.NewServeMux()
		pages.HandleFunc("/varz", s.HandleVarz)
		pages.HandleFunc("/jsz", s.HandleJsz)
		monitor := httptest.NewServer(pages)
		t.Cleanup(monitor.Close)
		cfg := Config{natsMonitor: monitor.URL}
		cfg.Timeouts.Monitor = sitetest.WaitTimeout

		if early := cfg.queryMonitors(t.Context())[0]; early.err == nil {
			t.Errorf("a server without JetStream counts as running: %+v", early)
		}
		if err := s.EnableJetStream(&natsserver.JetStreamConfig{StoreDir: folder}); err != nil {
			t.Fatal(err)
		}
		if m := cfg.queryMonitors(t.Context())[0]; m.err != nil || m.JetStream.Config.SyncAlways != syncs {
			t.Errorf("with sync_always %t: %+v", syncs, m)
		}
	}
}
