package natsd

import (
	"context"
	"fmt"
	"strings"
	"time"
	"unsafe" // also for go:linkname

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/events"
	"tidemark/internal/stream/natsd/jsfile"
)

// subscribeInternal is the unexported method with which the NATS server subscribes for itself. It calls handle in the
// goroutine that reads the sender's connection, so the sender's next request waits for it. No client's subscription can
// do that.
//
//go:linkname subscribeInternal github.com/nats-io/nats-server/v2/server.(*Account).subscribeInternal
func subscribeInternal(a *server.Account, subject string,
	handle func(sub, client unsafe.Pointer, a *server.Account, subject, reply string, message []byte)) (unsafe.Pointer, error)

// deletionTimeout is how long a request to delete a stream may take the server.
const deletionTimeout = 10 * time.Second

// finishDeletions makes a single server that has not started yet remove the files that it would leave of a deleted stream:
// see [jsfile.OutlivesDeletion]. That happens before the client can create the stream again. After a crash in between, the
// client repeats its request, which then removes the files.
func finishDeletions(srv *server.Server, cfg Config) error {
	if cfg.Cluster != nil || cfg.noJetStream {
		return nil
	}
	account, err := srv.LookupAccount(jsfile.Account)
	if err != nil {
		return fmt.Errorf("set up NATS server: %w", err)
	}
	// JetStream's own subscription has a wildcard at an earlier token, so it has got the request before this one.
	finish := func(_, _ unsafe.Pointer, _ *server.Account, subject, _ string, _ []byte) {
		_, stream, _ := strings.CutLast(subject, ".")
		if !jsfile.OutlivesDeletion(stream) || events.CheckName(stream) != nil {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), deletionTimeout)
		defer cancel()
		if err := cfg.store().FinishDeletion(ctx, stream); err != nil {
			cfg.Log.Error("the files of a deleted stream were not removed", "stream", stream, "error", err)
		}
	}
	if _, err := subscribeInternal(account, server.JSApiStreamDelete, finish); err != nil {
		return fmt.Errorf("set up NATS server: %w", err)
	}
	return nil
}
