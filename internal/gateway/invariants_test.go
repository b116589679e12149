package gateway

import (
	"log/slog"
	"strings"
	"testing"

	"tidemark/internal/proto/clientproto"
)

func TestBrokenInvariantsAreLogged(t *testing.T) {
	t.Parallel()
	for want, breakIt := range map[string]func(*link){
		"a request without an outcome counts as safe": func(l *link) {
			l.pump()
			second := clientproto.Done{Number: 2, Version: 1, Position: 1, Safe: 1}
			if err := l.handleFrame(second.Append(nil)); err != nil {
				t.Error(err)
			}
		},
		"an acknowledged request is dropped without an outcome": func(l *link) {
			l.requests[0].abandoned = true
			l.pump()
		},
		"a lease is returned before a cached write is delivered": func(l *link) {
			l.cache.pending, l.cache.recall = load{}, new(uint64)
			l.pump()
		},
	} {
		var log strings.Builder
		l := &link{
			clientEnv: &clientEnv{logger: slog.New(slog.NewTextHandler(&log, nil))},
			log:       &frontLog{}, stage: serving, conn: muteConn(), users: 1, next: 1,
		}
		for range 2 {
			r := &request{entry: numbered(1), cached: true}
			l.enqueue(r)
			l.cache.pending.add(r, 1)
		}
		if breakIt(l); !strings.Contains(log.String(), `"broken invariant" what="`+want) || strings.Count(log.String(), "\n") != 1 {
			t.Errorf("the log says %q, want %q", log.String(), want)
		}
	}
}
