package bus

import (
	"errors"
	"io"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
)

// A server that reads its list of users anew refuses who comes at that moment, whoever it is, or ends the
// connection: so one that does is tried reachTries times.
const (
	reachTries = 4
	reachRest  = 100 * time.Millisecond
)

// Reach connects to a server, again if that is just reading its users.
func Reach(url string, options ...nats.Option) (nc *nats.Conn, err error) {
	for try := range reachTries {
		time.Sleep(time.Duration(try) * reachRest)
		if nc, err = nats.Connect(url, options...); err == nil || !errors.Is(err, nats.ErrAuthorization) && !Hangup(err) {
			break
		}
	}
	return nc, err
}

// Hangup reports whether a server that is there ended a connection at once.
func Hangup(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
