package bus

import (
	"errors"
	"io"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
)

// A server that is reloading its users refuses any client at that moment, or closes the connection. So such a failure
// gets connectAttempts attempts.
const (
	connectAttempts = 4
	connectDelay    = 100 * time.Millisecond
)

// Reach connects to a server, and retries if the server may be reloading its users.
func Reach(url string, options ...nats.Option) (nc *nats.Conn, err error) {
	for try := range connectAttempts {
		time.Sleep(time.Duration(try) * connectDelay)
		if nc, err = nats.Connect(url, options...); err == nil || !errors.Is(err, nats.ErrAuthorization) && !Hangup(err) {
			break
		}
	}
	return nc, err
}

// Hangup reports whether a server accepted a connection and closed it at once.
func Hangup(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
