package natsd

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// storeWatch watches the server's log, the only place where it reports errors in opening and reading its store.
type storeWatch struct {
	serverLog
	server *server.Server

	mu          sync.Mutex
	opened      bool // the server is past opening its streams
	openFailure error
	readFailure error
}

// Warnf shuts JetStream down at the first stream that fails to open. A clustered server would recreate the stream,
// empty.
func (w *storeWatch) Warnf(format string, v ...any) {
	w.serverLog.Warnf(format, v...)
	if len(v) == 0 {
		return
	}
	err, _ := v[len(v)-1].(error)
	switch {
	case strings.Contains(format, "Error recreating stream") && server.IsNatsErr(err, server.JSStreamStoreFailedF):
		if w.failOpening(fmt.Errorf("open stream %v: %w", v[0], err)) {
			_ = w.server.ShutdownJetStream() // it returns no error
		}
	case strings.Contains(format, "loadBlock error") && errors.As(err, new(*fs.PathError)):
		w.mu.Lock()
		defer w.mu.Unlock()
		w.readFailure = err
	}
}

func (w *storeWatch) failOpening(err error) (first bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if first = !w.opened && w.openFailure == nil; first {
		w.openFailure = err
	}
	return first
}

// end returns the first failure to open a stream.
func (w *storeWatch) end() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.opened = true
	return w.openFailure
}

// ReadFailure returns the last system error that the running server has met in reading a block. Its clients only see a
// missing message, so after such an error a missing message proves no damage.
func (s *Server) ReadFailure() error {
	w, ok := s.srv().Logger().(*storeWatch)
	if !ok {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.readFailure == nil {
		return nil
	}
	return fault.New(fault.NotReady, "NATS cannot read its store, which was left unchanged: %w", vfs.Scarce(w.readFailure))
}
