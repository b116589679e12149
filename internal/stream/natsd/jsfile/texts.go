package jsfile

import (
	"regexp"
	"strconv"
	"strings"
	"syscall"
)

// FrozenByShortage reports whether a line of the server's log means that a stream accepts no more messages because the
// disk lacks space. The log is the only way to learn of that without polling. Other write errors, such as EIO, do not
// count: they may have lost data in the page cache, and so need the checks of a new process start.
func FrozenByShortage(line string) bool {
	has := func(errno syscall.Errno) bool { return strings.Contains(line, errno.Error()) }
	shortage := has(syscall.ENOSPC) || has(syscall.EDQUOT) || has(syscall.EFBIG)
	return shortage && strings.Contains(strings.ToLower(line), "critical write error")
}

// MetInvalidRecord reports whether a line of the log means that the server has read an invalid record.
func MetInvalidRecord(line string) bool {
	return strings.Contains(line, "malformed or corrupt message") || strings.Contains(line, "indexCacheBuf corrupt")
}

// FailedToOpenStream recognises the format of a warning whose arguments are a stream's name and the error.
func FailedToOpenStream(format string) bool {
	return strings.Contains(format, "Error recreating stream")
}

// FailedToLoadBlock recognises the format of a warning whose last argument is the error of reading a block.
func FailedToLoadBlock(format string) bool { return strings.Contains(format, "loadBlock error") }

// RefusedClient reports whether a line of the log means that a client was not admitted.
func RefusedClient(line string) bool {
	return strings.Contains(line, "authentication error") || strings.Contains(line, "TLS handshake error")
}

// DialedRoute recognises the format of the debug line about a route that the server has just dialed, and returns its id.
func DialedRoute(format string) (id uint64, ok bool) {
	route, ok := strings.CutSuffix(format, " - Route connect msg sent")
	if !ok {
		return 0, false
	}
	_, number, _ := strings.Cut(route, " - rid:")
	id, err := strconv.ParseUint(number, 10, 64)
	return id, err == nil
}

// BeganRoute recognises the format of the notice about a route that the server has just dialed or accepted.
func BeganRoute(format string) bool { return strings.Contains(format, "Route connection created") }

var portOrID = regexp.MustCompile(`:\d+( |->|: )`)

// WithoutConnection removes port numbers and connection ids from a line of the server's log, so that the lines about
// one client's repeated attempts to connect become equal.
func WithoutConnection(line string) string { return portOrID.ReplaceAllString(line, "") }

// RouteProblem returns an explanation for the operator if a line of the server's log is about a failed route, that is,
// a connection to another server of the cluster. It returns "" for any other line.
func RouteProblem(line string) string {
	has := func(s string) bool { return strings.Contains(line, s) }
	switch {
	case has("trying to connect to route"):
		return "a node does not answer"
	case has("TLS route handshake error") && (has("certificate") || has("does not look like")):
		return "a node has another secret, or none: give all nodes the same --cluster-secret-file"
	case has("TLS route handshake error"):
		return "a node broke off the handshake"
	case has("cluster name") && (has("does not match") || has("conflicts")):
		return "a node is of another site: give all nodes the same --site"
	case has("has a duplicate name"):
		return "two nodes have one name: give each its own with --node"
	}
	return ""
}

// AwaitsRoutes reports whether a line of the log only says that the server has no route yet.
func AwaitsRoutes(line string) bool { return strings.Contains(line, "Waiting for routing") }

// StoppedStoring reports whether an error of the health check means that a stream or Raft group has stalled for good.
func StoppedStoring(health string) bool {
	return strings.Contains(health, "write error") || strings.Contains(health, "apply error")
}

// DeniedSubject returns the subject in the server's refusal to let a client publish; false for any other error.
func DeniedSubject(refusal error) (subject string, ok bool) {
	_, rest, ok := strings.Cut(refusal.Error(), `Publish to "`)
	subject, _, _ = strings.Cut(rest, `"`)
	return subject, ok
}
