package natsd

import (
	"log/slog"
	"strings"
	"testing"
)

// A gateway whose key was revoked tries again several times a second, for as long as it runs.
func TestRepeatedRefusalIsLoggedOnce(t *testing.T) {
	var out strings.Builder
	log := newServerLog(Config{Log: slog.New(slog.NewTextHandler(&out, nil))})
	for attempt := range 50 {
		for _, format := range []string{
			`[fd00::4]:%[1]d - cid:%[1]d - authentication error - Nkey "UA"`,
			`[fd00::4]:%[1]d - cid:%[1]d - authentication error - Nkey "UB"`,
			`[fd00::5]:%[1]d - cid:%[1]d - authentication error - Nkey "UB"`,
			`10.0.0.4:%[1]d - cid:%[1]d - TLS handshake error: read tcp 10.0.0.1:4222->10.0.0.4:%[1]d: i/o timeout`,
		} {
			log.Errorf(format, 40000+attempt)
		}
	}
	if lines := strings.Count(out.String(), "refused a connection"); lines != 4 {
		t.Errorf("%d lines for four hosts and keys", lines)
	}
}
