package natsd

import (
	"errors"

	"github.com/nats-io/nats-server/v2/server"
)

// Healthy returns nil unless a restart helps: the server does not take connections, JetStream
// has given up, or a stream met an I/O error, after which it stays frozen. A stream that could
// not be recovered when the server started is none of these: it would not be the next time.
func (s *Server) Healthy() error {
	if m := s.Member(); m != nil {
		return m.storeFault()
	}
	for _, e := range s.faults() {
		if e.Stream == "" || !s.lost[e.Stream] {
			return errors.New(e.Error)
		}
	}
	return nil
}

func (s *Server) faults() []server.HealthzError {
	return s.srv().Healthz(&server.HealthzOptions{Details: true}).Errors
}

// lostStreams returns the streams that a server which has just started could not recover.
func (s *Server) lostStreams() map[string]bool {
	lost := map[string]bool{}
	for _, e := range s.faults() {
		lost[e.Stream] = true
	}
	return lost
}
