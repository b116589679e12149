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
	// A connectionsPart-th of the files that the process may open can be taken by connections;
	// the others are for images, journals and clients of NBD.
	connectionsPart = 4
	// roomMade is how many connections are ended at a time when the site's own needs one:
	// who was ended comes again, perhaps before it.
	roomMade = 16
	// limitToldEvery is how often the log says that a limit is reached.
	limitToldEvery = time.Minute
)

// connectionsFor returns how many connections a server takes in a process that may open so
// many files.
func connectionsFor(files uint64) int { return int(min(files/connectionsPart, connectionsMax)) }

// filesMax is how many files this process may open. Go has raised it as far as it can be.
func filesMax() uint64 {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return connectionsPart * connectionsMax // unknown: no bound of ours
	}
	return limit.Cur
}

// Connections returns how many there are, and how many there may be.
func (s *Server) Connections() (open, limit int) { return s.srv().NumClients(), s.limit }

// insider connects the site's own services, however many others there are.
type insider struct{ *Server }

// InProcessConn implements [nats.InProcessConnProvider].
func (s insider) InProcessConn() (net.Conn, error) {
	if open, limit := s.Connections(); open >= limit {
		s.makeRoom()
	}
	return s.srv().InProcessConn()
}

// makeRoom ends the connections over a socket that came last. Those of peers and of the site's
// other processes have been there for longer than what a flood consists of.
func (s *Server) makeRoom() {
	all, err := s.srv().Connz(&server.ConnzOptions{Limit: s.limit, Sort: server.ByCid})
	if err != nil {
		return // the server refuses, and is asked again
	}
	ended := 0
	for _, c := range slices.Backward(all.Conns) {
		if overSocket := c.Port != 0; !overSocket {
			continue
		}
		if s.srv().DisconnectClientByID(c.Cid) == nil { // else it has just ended
			ended++
		}
		if ended == roomMade {
			break
		}
	}
	s.cfg.Log.Warn("NATS connections were ended to make room for the site's own", "ended", ended, "limit", s.limit)
}

// limits tells of the server's limits in words that say what helps. The server logs each
// connection that it refuses.
type limits struct {
	log         *slog.Logger
	connections int

	mu   sync.Mutex
	told map[string]time.Time
}

// tell reports whether a line of the server's log is about a limit that is reached, which then
// was told, now or a moment ago.
func (l *limits) tell(detail string) bool {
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

// tellOfRoute is tell for routes that do not come about, each of which is tried again every second.
func (l *limits) tellOfRoute(detail string) bool {
	var why string
	switch has := func(s string) bool { return strings.Contains(detail, s) }; {
	case has("trying to connect to route"):
		why = "a node does not answer"
	case has("TLS route handshake error") && (has("certificate") || has("does not look like")):
		why = "a node has another secret, or none: give all nodes the same --cluster-secret-file"
	case has("TLS route handshake error"):
		why = "a node broke off the handshake"
	case has("Waiting for routing"):
		return true // [Member.Awaited] says for whom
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

// due reports whether something is to be told now.
func (l *limits) due(why string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	due := time.Since(l.told[why]) >= limitToldEvery
	if due {
		l.told[why] = time.Now()
	}
	return due
}
