package line

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"tidemark/internal/clientwire"
)

func TestRequestsWaitOnlyForStarvedReadsThatWillBeAnswered(t *testing.T) {
	t.Parallel()
	const number = 7
	read := clientwire.Call{Verb: clientwire.Read}
	for name, c := range map[string]struct {
		call  call
		waits bool
	}{
		"a read":                          {call{Call: read, hold: &hold{}}, true},
		"a read of what they write":       {call{Call: read, hold: &hold{}, after: number}, false},
		"a read of an image in error":     {call{Call: read, hold: &hold{dead: errors.New("evicted")}}, false},
		"a flush, which may wait as well": {call{Call: clientwire.Call{Verb: clientwire.Flush}, hold: &hold{}}, false},
	} {
		waiting := calls{all: []*call{&c.call}}
		if waiting.putFirst(); waiting.before(number) != c.waits {
			t.Errorf("%s: want %t", name, c.waits)
		}
	}
}

// A guest that was idle until the patience was used up has no request that waits.
func TestFirstRequestThatFailsAtOnceIsLogged(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	l := &line{
		identity: &identity{patience: time.Minute, logger: slog.New(slog.NewTextHandler(&log, nil))},
		outage:   outage{since: time.Now().Add(-time.Hour), why: errors.New("no connection")},
	}
	failed := 0
	for range 3 {
		l.start(&waiter{}, nil, func(error) { failed++ }, func() { t.Error("a request was taken") })
	}
	if failed != 3 || strings.Count(log.String(), "within 1m0s: no connection") != 1 {
		t.Errorf("%d requests failed, and the log says %q", failed, log.String())
	}
}
