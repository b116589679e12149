package volume

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

const (
	// settleTimeout is how long a request is repeated while no service takes it. It outlasts a take-over.
	settleTimeout = 30 * time.Second
	// readTimeout bounds a read. A server does not answer one that it denies.
	readTimeout  = 5 * time.Second
	pollInterval = 100 * time.Millisecond
)

// errRemoved is the cause of the not_found of a request whose directory was removed meanwhile.
var errRemoved = errors.New("was removed")

var errUnreachable = rpc.NoResponder(fault.New(fault.Timeout, "the site cannot be reached: the connection to its NATS servers is down"))

// repeat calls step again, for up to settleTimeout, as long as step fails because the connection to NATS is down, no
// service takes its request, or the service is not ready.
func repeat[T any](ctx context.Context, step func() (T, error)) (result T, err error) {
	retry := api.Retry{For: settleTimeout, Pause: wait.Backoff{First: pollInterval, Max: pollInterval}}
	err = retry.Do(ctx, func(context.Context) (err error) {
		result, err = step()
		if errors.Is(err, nats.ErrReconnectBufExceeded) { // that is how a connection that is down refuses a request
			return errUnreachable
		}
		return err
	})
	return result, err
}

// policy returns a target that sends requests to the site's policy service, and repeats them while that service is
// unavailable. Before each request, it lets the connection move away from a NATS server that has no quorum. This is the
// place for that move, because every operation on a volume begins with a request to the policy service.
func policy(nc *nats.Conn) api.Target {
	return api.TargetFunc(func(ctx context.Context, call api.Call) error {
		detour.Settle(ctx, nc)
		_, err := repeat(ctx, func() (none api.Nothing, _ error) {
			return none, api.ToSite(nc).Taking().Send(ctx, call)
		})
		// A node without a quorum has answered. Its state may be outdated, so what it has not found may still exist.
		if api.IsStale(err) {
			return fault.New(fault.NoQuorum, "%w", err)
		}
		return err
	})
}

// directory is a directory to whose host requests are sent.
type directory struct {
	nc      *nats.Conn
	id      events.DirectoryID
	name    events.DirectoryName
	primary bool
	retains bool // it has a retention, which outlasts a promotion
	stale   bool // a node without a quorum has described it
}

func newDirectory(nc *nats.Conn, d api.Directory) directory {
	name := events.DirectoryName{Pool: d.Pool, Path: d.Path}
	return directory{nc: nc, id: d.ID, name: name, primary: d.Role == events.Master, retains: d.Retain > 0, stale: d.NoQuorum}
}

func resolve(ctx context.Context, nc *nats.Conn, name events.DirectoryName) (directory, error) {
	d, err := api.DirectoryResolve.Call(ctx, policy(nc), name)
	return newDirectory(nc, d), err
}

// Send sends a request to the directory's host, and repeats it for up to settleTimeout while no host takes it.
func (d directory) Send(ctx context.Context, call api.Call) error {
	call.Silence = settleTimeout
	_, err := repeat(ctx, func() (none api.Nothing, _ error) {
		if err := api.ToHost(d.nc, d.id).Taking().Send(ctx, call); !rpc.IsNoResponder(err) {
			return none, err
		}
		return none, d.whyUnserved(ctx)
	})
	return err
}

// whyUnserved returns the error for a request that no host of the directory has taken. It asks the policy service, and
// returns not_found if the directory was removed, and otherwise not_ready.
func (d directory) whyUnserved(ctx context.Context) error {
	now, err := api.DirectoryResolve.Call(ctx, api.ToSite(d.nc).Taking(), d.name)
	switch {
	case api.IsStale(err), now.NoQuorum && now.ID != d.id: // the answer of a node without a quorum proves no removal
	case fault.CodeOf(err) == fault.NotFound, err == nil && now.ID != d.id:
		return fault.New(fault.NotFound, "directory %s %w", d.name, errRemoved)
	case now.Error != "":
		return fault.New(fault.NotReady, "no node serves directory %s: %s", d.name, now.Error)
	}
	return fault.New(fault.NotReady, "no node serves directory %s now: see `%s`", d.name, hints.Command("status"))
}

// handle returns the string by which requests should name an image. That is the image's UUID, so that a request cannot
// reach another image that has taken the name meanwhile. It is the image's name if there is no UUID that the site
// accepts.
func handle(image api.Image) string {
	if image.UUID == "" || image.ConflictOf != "" {
		return image.Image
	}
	return image.UUID
}

func (d directory) images(ctx context.Context) ([]api.Image, error) {
	return api.ImageList.Call(ctx, d, api.Nothing{})
}

// snapshots lists the snapshots of an image, or of all if image is empty.
func (d directory) snapshots(ctx context.Context, image string) ([]api.Snapshot, error) {
	return api.SnapList.Call(ctx, d, api.ImageRequest{Image: image})
}

func (d directory) takeSnapshot(ctx context.Context, image, name string) error {
	req := api.SnapCreateRequest{Image: image, Snapshot: name}
	return fault.Ignore(fault.Exists, api.SnapCreate.Do(ctx, d, req))
}

func (d directory) removeSnapshot(ctx context.Context, image, name string) error {
	return fault.Ignore(fault.NotFound, api.SnapRemove.Do(ctx, d, api.SnapRequest{Image: image, Snapshot: name}))
}

func (d directory) rename(ctx context.Context, image, to string) error {
	return api.ImageRename.Do(ctx, d, api.ImageNameRequest{Image: image, NewName: to})
}

func (d directory) setMetadata(ctx context.Context, image, key, value string) error {
	return api.MetadataSet.Do(ctx, d, api.MetadataRequest{Image: image, Key: key, Value: value})
}

func (d directory) metadata(ctx context.Context, image string) (map[string]string, error) {
	return api.MetadataList.Call(ctx, d, api.ImageRequest{Image: image})
}

// read returns the first bytes of an image or a snapshot.
func (d directory) read(ctx context.Context, name api.ContentName, bytes uint64) ([]byte, error) {
	return repeat(ctx, func() ([]byte, error) {
		attempt, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		req := api.ContentRequest{ContentName: name, Length: bytes}
		data, err := api.ReadContent(attempt, api.ToHost(d.nc, d.id), req)
		switch {
		case err == nil:
		case rpc.IsNoResponder(err):
			err = d.whyUnserved(ctx)
		case attempt.Err() == nil: // the read has failed before its timeout, so its own error says why
		case deniesRead(d.nc.LastError()): // a server does not answer a read that it denies
			err = fault.New(fault.Denied, "%w", d.nc.LastError())
		default:
			err = fault.New(fault.NotReady, "the host of %s does not answer: %w", d.name, err)
		}
		return data, err
	})
}

// requirePrimary fails with not_primary if the directory is a replica. A replica may lack a volume that its primary
// has.
func (d directory) requirePrimary() error {
	if !d.primary {
		return fault.New(fault.NotPrimary, "directory %s is not primary at this site: change it at its primary, or promote it first", d.name)
	}
	return nil
}

// status returns the status of the directory. It waits up to settleTimeout until the host has opened the directory,
// because only then does the status list the schedules.
func (d directory) status(ctx context.Context) (api.Status, error) {
	return repeat(ctx, func() (api.Status, error) {
		status, err := api.DirectoryStatus.Call(ctx, d, api.Nothing{})
		if err == nil && status.Contents == nil { // such a status lists no schedules, even if the directory has some
			err = fault.New(fault.NotReady, "directory %s is not open; its state is %s", d.name, status.State)
		}
		return status, err
	})
}

// isOwnSchedule reports whether a schedule is the one that [Options] describe.
func isOwnSchedule(s api.Schedule) bool { return s.Name == scheduleName && s.Tree == "" }

// deniesRead reports whether the last error of a connection is the server's refusal of a read.
func deniesRead(last error) bool {
	return errors.Is(last, nats.ErrPermissionViolation) && strings.Contains(last.Error(), api.ContentRead.Name)
}
