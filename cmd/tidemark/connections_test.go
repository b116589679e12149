package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/proto/api"
)

func TestRefusedConnection(t *testing.T) {
	for says, err := range map[string]error{
		"no more connections": errors.New("nats: maximum connections exceeded"),
		"at once":             fmt.Errorf("read: %w", syscall.ECONNRESET),
		"may be in use":       io.EOF,
		"no more files":       &net.OpError{Op: "read", Err: os.ErrDeadlineExceeded},
		"":                    &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded},
	} {
		if got := refusedConnection(err); !strings.Contains(got, says) || (got == "") != (says == "") {
			t.Errorf("%v: %q, want %q", err, got, says)
		}
	}
}

func TestWarningsAboutConnections(t *testing.T) {
	for info, warn := range map[*api.LogInfoReply]bool{
		{Sync: "files"}:                           false, // of a version that does not say
		{Connections: 79, ConnectionsMax: 100}:    false,
		{Connections: 80, ConnectionsMax: 100}:    true,
		{Connections: 1100, ConnectionsMax: 1000}: true,
		{RefusedFrontLogs: []string{"a file"}}:    true,
		{FullDisk: "the disk of /data is full"}:   true,
	} {
		if got := len(logWarnings(*info)) > 0; got != warn {
			t.Errorf("%+v: %v, want %v", info, got, warn)
		}
	}
}
