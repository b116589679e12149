package natsd

import (
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
)

const (
	// connectionsMax is far above what a site needs: some for each peer, and one for each of
	// its processes, commands and programs.
	connectionsMax = 16 << 10
	// Connections may use 1/connectionsPart of the process's file descriptors. The rest are for images, journals and NBD
	// clients.
	connectionsPart = 4
	// evictionBatch is how many connections are closed when the site itself needs one: evicted clients reconnect, perhaps
	// first.
	evictionBatch = 16
	// limitLogInterval is how often a reached limit is logged.
	limitLogInterval = time.Minute
)

// connectionsFor returns the connection limit of a server in a process that may open so many files.
func connectionsFor(files uint64) int { return int(min(files/connectionsPart, connectionsMax)) }

// filesMax is how many files this process may open. Go has raised it as far as it can be.
func filesMax() uint64 {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return connectionsPart * connectionsMax // unknown: no bound of ours
	}
	return limit.Cur
}

// Connections returns the number of open connections, and their limit.
func (s *Server) Connections() (open, limit int) { return s.srv().NumClients(), s.limit }

// inProcessProvider connects the site's own services, even at the connection limit.
type inProcessProvider struct{ *Server }

// InProcessConn implements [nats.InProcessConnProvider].
func (s inProcessProvider) InProcessConn() (net.Conn, error) {
	if open, limit := s.Connections(); open >= limit {
		s.evictConnections()
	}
	return s.srv().InProcessConn()
}

// evictConnections closes the newest socket connections. Those of peers and of the site's other processes are older
// than those of a flood.
func (s *Server) evictConnections() {
	all, err := s.srv().Connz(&server.ConnzOptions{Limit: s.limit, Sort: server.ByCid})
	if err != nil {
		return // the server refuses the connection, and the client retries
	}
	ended := 0
	for _, c := range slices.Backward(all.Conns) {
		if overSocket := c.Port != 0; !overSocket {
			continue
		}
		if s.srv().DisconnectClientByID(c.Cid) == nil { // otherwise it has just closed
			ended++
		}
		if ended == evictionBatch {
			break
		}
	}
	s.cfg.Log.Warn("NATS connections were ended to make room for the site's own", "ended", ended, "limit", s.limit)
}

// limitLog replaces the server's log lines about limits, one for each refused connection, by a rate-limited line with a
// hint.
type limitLog struct {
	log         *slog.Logger
	connections int

	mu     sync.Mutex
	logged map[string]time.Time
}

// reportLimit reports whether a line of the server's log is about a reached limit, and logs that unless it was logged
// recently.
func (l *limitLog) reportLimit(detail string) bool {
	var why string
	switch {
	case strings.Contains(detail, server.ErrTooManyConnections.Error()):
		why = fmt.Sprintf("all %d connections that NATS may have here are in use: end some, or let the process open more files", l.connections)
	case strings.Contains(detail, syscall.EMFILE.Error()), strings.Contains(detail, syscall.ENFILE.Error()):
		why = "no more files can be opened: let the process open more (LimitNOFILE, ulimit -n)"
	default:
		return false
	}
	if l.due(why) {
		l.log.Error("NATS connections are refused", "why", why)
	}
	return true
}

// reportRoute is reportLimit for failed routes, each of which is retried every second.
func (l *limitLog) reportRoute(detail string) bool {
	var why string
	switch has := func(s string) bool { return strings.Contains(detail, s) }; {
	case has("trying to connect to route"):
		why = "a node does not answer"
	case has("TLS route handshake error") && (has("certificate") || has("does not look like")):
		why = "a node has another secret, or none: give all nodes the same --cluster-secret-file"
	case has("TLS route handshake error"):
		why = "a node broke off the handshake"
	case has("Waiting for routing"):
		return true // [Member.Awaited] names the missing nodes
	case has("cluster name") && (has("does not match") || has("conflicts")):
		why = "a node is of another site: give all nodes the same --site"
	case has("has a duplicate name"):
		why = "two nodes have one name: give each its own with --node"
	default:
		return false
	}
	if l.due(why) {
		l.log.Warn("no route to another node", "why", why, "detail", detail)
	}
	return true
}

// due reports whether a reason should be logged now.
func (l *limitLog) due(why string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	due := time.Since(l.logged[why]) >= limitLogInterval
	if due {
		l.logged[why] = time.Now()
	}
	return due
}
