package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/bus"
)

const (
	// connectionsWarnPercent is the share of a server's connection limit from which status warns.
	connectionsWarnPercent = 80
	// logInfoTimeout bounds the request of logInfo.
	logInfoTimeout = time.Second
)

// refusedConnection explains why a listening server rejected a connection. It returns "" if no server listens.
func refusedConnection(err error) string {
	var broken *net.OpError
	switch {
	case strings.Contains(err.Error(), nats.MAX_CONNECTIONS_ERR): // the client library has no error for it here
		return "takes no more connections: all that it may have are in use (its log says how many)"
	case bus.Hangup(err):
		return "ends the connection at once: all that it may have may be in use (its log says so), or it is just stopping"
	case errors.As(err, &broken) && broken.Op == "read" && broken.Timeout():
		return "says nothing: its process hangs, or may open no more files (its log says so)"
	}
	return ""
}

// logInfo returns the state of the site's embedded NATS server, requested once per client. It returns the zero value
// for an external server, and for an unresponsive one, which is reported separately.
func (s *Client) logInfo(ctx context.Context) api.LogInfoReply {
	s.logInfoOnce.Do(func() {
		b, err := s.Connect()
		if err != nil {
			return
		}
		ctx, cancel := context.WithTimeout(ctx, logInfoTimeout)
		defer cancel()
		s.logInfoReply, _ = rpc.Call[api.LogInfoReply](ctx, b.Conn(), api.LogInfo, api.Nothing{})
	})
	return s.logInfoReply
}

// logWarnings warns if the embedded NATS server is running out of connections or disk space, or has refused a front
// log.
func logWarnings(info api.LogInfoReply) []overview.Warning {
	var found []overview.Warning
	warn := func(message, do string) {
		found = append(found, overview.Warning{Rank: overview.Grave, Attention: overview.Attention{What: "nats", Message: message, Do: do}})
	}
	if info.FullDisk != "" {
		warn(info.FullDisk+"; nothing starts, and nothing changes", "make room on that disk, or enlarge it")
	}
	for _, file := range info.RefusedFrontLogs {
		warn("a front log was refused, and its last writes are in no image: "+file,
			"look at them with `tidemark decode < FILE` on the host of NATS, then remove the file")
	}
	if info.ConnectionsMax > 0 && 100*info.Connections >= connectionsWarnPercent*info.ConnectionsMax {
		warn(fmt.Sprintf("%d of the %d connections that NATS may have are in use; beyond them nobody gets in", info.Connections, info.ConnectionsMax),
			"end some, or let the process open more files")
	}
	return found
}
