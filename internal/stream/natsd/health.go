package natsd

import (
	"errors"

	"github.com/nats-io/nats-server/v2/server"
)

// Healthy returns an error only if a restart would help: the server does not accept connections, JetStream has shut
// down, or a stream is frozen after an I/O error. A stream that could not be recovered at the start does not count,
// because the next start would not recover it either.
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
