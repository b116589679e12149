// Package imageio copies disks into and out of a site, for `image import` and `image export`. It needs only the site's
// NATS, and continues through a restart or a take-over.
//
// # Import
//
// An import is a client of the directory, like a gateway, so each write is executed once.
//
//	attach as "import of NAME" ──► create NAME.importing ──► write, flush ──► rename to NAME ──► leave
//
// The rename commits it. After a failure it removes the image, and then leaves. If it is killed, or cannot remove the
// image, both stay. An absent client of that name is what entitles the next import of NAME to remove NAME.importing.
// If only a snapshot prevents the rename, the complete image stays without the client.
//
// Before it writes a file through the journal, it tries to send it as a parcel, which a new directory accepts.
//
// # Export
//
// An export sends requests for which the host keeps no state. It reads a snapshot, which it takes if the image can be
// written. A replica can take none, so there it checks that the image has not changed. If it is killed, the primary
// removes its snapshot; see [api.SnapKeep].
package imageio

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
)

const (
	// firstAttemptTimeout bounds the first attempt at a request, which a host may have taken with it when it died. It
	// doubles with each attempt that it ends, for slow links.
	firstAttemptTimeout = 4 * time.Second
	// lostSiteTimeout bounds the cleanup after the site has stopped answering.
	lostSiteTimeout = 2 * time.Second
)

// Console shows messages to the user.
type Console interface {
	Infof(format string, args ...any)
	Warnf(format string, args ...any)
}

// Progress shows how far a transfer has come, in bytes.
type Progress interface {
	// Begin starts a stage of the work.
	Begin(stage string)
	// Update reports how much of the stage is done.
	Update(done, total uint64)
	// Count is Update for a stage whose total is unknown.
	Count(done uint64)
	// End finishes the display, so that a message can follow. It may be called repeatedly.
	End()
}

// Session is one command's access to a site and to its user.
type Session struct {
	Site     *admin.Client
	Console  Console
	Progress Progress
	// In and Out stand for the file "-".
	In  io.Reader
	Out io.Writer
	// Timeout is how long the site may leave a request unanswered.
	Timeout time.Duration
}

// host returns a target that repeats a request to the host of a directory, until it is answered or the session's timeout
// has passed.
func (s Session) host(d api.Directory) api.Target {
	return api.TargetFunc(func(ctx context.Context, call api.Call) error {
		if _, err := s.Site.Connect(); err != nil {
			return err
		}
		limited, cancel := context.WithTimeout(ctx, s.Timeout)
		defer cancel()

		sendOnce := api.TargetFunc(func(ctx context.Context, call api.Call) error {
			err := s.Site.HostOnce(d).Send(ctx, call)
			if errors.Is(err, nats.ErrReconnectBufExceeded) { // that is how a connection that is down refuses a request
				return fault.New(fault.Timeout, "the connection to NATS at %s is lost", redact.URL(s.Site.URL()))
			}
			return err
		})
		retry := s.Site.Retry()
		retry.For = s.Timeout
		retry.Attempt = wait.Backoff{First: firstAttemptTimeout, Max: s.Timeout}
		retry.Also = mayPass
		err := retry.To(sendOnce).Send(limited, call)
		if mayPass(err) && errors.Is(ctx.Err(), context.Canceled) {
			return ctx.Err()
		}
		return err
	})
}

// mayPass reports whether an error may be temporary, because the restart of a node or a take-over can cause it. That
// includes [fault.Internal], because a store that is being closed returns errors without a more specific code.
func mayPass(err error) bool {
	switch fault.CodeOf(err) {
	case fault.NotReady, fault.Timeout, fault.NoQuorum, fault.Fenced, fault.Internal:
		return true
	default:
		return false
	}
}

// cleanupContext returns a context for cleaning up after work that has ended with err, which may be nil. The context is
// not canceled with ctx, so the cleanup also runs after an interrupt. Its timeout is short if err shows that the site
// has stopped answering.
func (s Session) cleanupContext(ctx context.Context, err error) (context.Context, context.CancelFunc) {
	timeout := s.Timeout
	if fault.CodeOf(err) == fault.Timeout {
		timeout = min(timeout, lostSiteTimeout)
	}
	return context.WithTimeout(context.WithoutCancel(ctx), timeout)
}
