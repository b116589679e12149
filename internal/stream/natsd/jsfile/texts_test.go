package jsfile

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

func TestOnlyAShortageRestartsTheServer(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]bool{
		"JetStream stream 'A > B' critical write error: write 1.blk: no space left on device": true,
		"Filestore [B] Critical write error: open 2.blk: disk quota exceeded":                 true,
		"Filestore [B] Critical write error: write 1.blk: file too large":                     true,
		"Filestore [B] Critical write error: write 1.blk: input/output error":                 false,
		"Error writing the index: no space left on device":                                    false,
	} {
		if FrozenByShortage(line) != want {
			t.Errorf("%q: want %v", line, want)
		}
	}
}

// The call counts too, because natsd looks for most texts at only one level of the log.
func TestServerHasTheTexts(t *testing.T) {
	t.Parallel()
	server := serverSource(t)
	route := func(why string) func(string) bool {
		return func(line string) bool { return strings.Contains(RouteProblem(line), why) }
	}
	denied := func(line string) bool { subject, ok := DeniedSubject(errors.New(line)); return ok && subject == "a.b" }
	anonymous := func(line string) bool { return WithoutConnection(line+" ") == "host- cid" }
	dialed := func(line string) bool { id, ok := DialedRoute("host:1 - rid:7 - " + line); return ok && id == 7 }
	full := syscall.ENOSPC
	for _, c := range []struct {
		recognises         func(string) bool
		file, call, format string
		args               []any // nil if they do not matter
	}{
		{FailedToLoadBlock, "filestore.go", "warn(", "loadBlock error: %v", nil},
		{FailedToOpenStream, "jetstream.go", "Warnf(", " Error recreating stream %q: %v", nil},
		{MetInvalidRecord, "filestore.go", "Sprintf(", "malformed or corrupt message in %s: %s", nil},
		{MetInvalidRecord, "filestore.go", "warn(", "indexCacheBuf corrupt state in %s: mb.first %d mb.last %d", nil},
		{MetInvalidRecord, "filestore.go", "warn(", "indexCacheBuf corrupt record state in %s: dlen %d slen %d index %d rl %d lbuf %d", nil},
		{FrozenByShortage, "filestore.go", "error(", "Critical write error: %v", []any{full}},
		{FrozenByShortage, "stream.go", "Errorf(", "JetStream stream '%s > %s' critical write error: %v", []any{"A", "B", full}},
		{StoppedStoring, "jetstream_cluster.go", "Errorf(", "node write error: %v", nil},
		{StoppedStoring, "jetstream_cluster.go", "Errorf(", "stream write error: %v", nil},
		{StoppedStoring, "monitor.go", "Sprintf(", "JetStream meta layer write error: %v", nil},
		{StoppedStoring, "monitor.go", "Sprintf(", "JetStream meta layer apply error: %v", nil},
		{RefusedClient, "errors.go", "New(", "authentication error", nil},
		{RefusedClient, "client.go", "logf(", "TLS handshake error: %v%s", nil},
		{anonymous, "client.go", "Sprintf(", "%s - cid:%d", []any{"host:4711", 7}},
		{denied, "client.go", "Sprintf(", "Permissions Violation for Publish to %q", []any{"a.b"}},
		{dialed, "route.go", "Debugf(", "Route connect msg sent", nil},
		{BeganRoute, "route.go", "Noticef(", "Route connection created", nil},
		{AwaitsRoutes, "raft.go", "Warnf(", "Waiting for routing to be established...", nil},
		{route("does not answer"), "route.go", "connErrFmt = ", "Error trying to connect to route (attempt %v): %v", nil},
		{route("another secret"), "client.go", "Errorf(", "TLS %s handshake error: %v%s", []any{"route", x509.UnknownAuthorityError{}, ""}},
		{route("broke off"), "client.go", "Errorf(", "TLS %s handshake error: %v%s", []any{"route", io.EOF, ""}},
		{route("another site"), "route.go", "Sprintf(", "Rejecting connection, cluster name %q does not match %q", nil},
		{route("another site"), "errors.go", "New(", "cluster name from remote server conflicts", nil},
		{route("one name"), "route.go", "Errorf(", "Remote server has a duplicate name: %q", nil},
	} {
		server.mustHave(t, c.file, c.call+strconv.Quote(c.format))
		if line := fmt.Sprintf(c.format, c.args...); !c.recognises(line) || c.recognises("Server is ready") {
			t.Errorf("not told from other lines: %s", line)
		}
	}
	server.mustHave(t, "route.go", `doTLSHandshake("route"`)
}
