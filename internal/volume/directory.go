package volume

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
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

var errUnreachable = fault.New(fault.Timeout, "the site cannot be reached: the connection to its NATS servers is down")

// repeat repeats a request while the connection is down, no service takes it, or that is not ready.
func repeat[Reply any](ctx context.Context, request func() (Reply, error)) (Reply, error) {
	for deadline := time.Now().Add(settleTimeout); ; {
		reply, err := request()
		if errors.Is(err, nats.ErrReconnectBufExceeded) { // that is how a connection that is down refuses a request
			err = errUnreachable
		}
		settling := rpc.IsNoResponder(err) || errors.Is(err, errUnreachable) || fault.CodeOf(err) == fault.NotReady
		if !settling || time.Now().After(deadline) || !wait.Sleep(ctx, pollInterval) {
			return reply, err
		}
	}
}

// callPolicy sends a request to the policy service. Each operation begins with one, so this is where the connection
// leaves a node that has no quorum.
func callPolicy[Reply any](ctx context.Context, nc *nats.Conn, subject string, request any) (Reply, error) {
	detour.Settle(ctx, nc)
	reply, err := repeat(ctx, func() (Reply, error) {
		if subject == api.DirectoryList {
			return rpc.CallParts[Reply](ctx, nc, subject, request)
		}
		return rpc.CallTaken[Reply](ctx, nc, subject, request)
	})
	if api.IsStale(err) { // what this node does not know may exist
		err = fault.New(fault.NoQuorum, "%w", err)
	}
	return reply, err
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
	d, err := callPolicy[api.Directory](ctx, nc, api.DirectoryResolve, name)
	return newDirectory(nc, d), err
}

// call sends a request to the host of a directory.
func call[Reply any](ctx context.Context, d directory, request string, body any) (Reply, error) {
	return repeat(ctx, func() (reply Reply, err error) {
		switch subject := api.HostSubject(d.id, request); request {
		case api.ImageFeature, api.JobWait:
			reply, err = rpc.CallLong[Reply](ctx, d.nc, subject, body, settleTimeout, func(rpc.Progress) {})
		case api.ImageList, api.SnapList:
			reply, err = rpc.CallParts[Reply](ctx, d.nc, subject, body)
		default:
			reply, err = rpc.CallTaken[Reply](ctx, d.nc, subject, body)
		}
		if rpc.IsNoResponder(err) {
			err = d.whyUnserved(ctx)
		}
		return reply, err
	})
}

// whyUnserved returns the error for a request that no host has taken.
func (d directory) whyUnserved(ctx context.Context) error {
	now, err := rpc.CallTaken[api.Directory](ctx, d.nc, api.DirectoryResolve, d.name)
	switch {
	case api.IsStale(err), now.NoQuorum && now.ID != d.id: // that proves no removal
	case fault.CodeOf(err) == fault.NotFound, err == nil && now.ID != d.id:
		return fault.New(fault.NotFound, "directory %s %w", d.name, errRemoved)
	case now.Error != "":
		return fault.New(fault.NotReady, "no node serves directory %s: %s", d.name, now.Error)
	}
	return fault.New(fault.NotReady, "no node serves directory %s now: see `tidemark status`", d.name)
}

// do is [call] for a request whose reply is of no interest.
func (d directory) do(ctx context.Context, request string, body any) error {
	_, err := call[any](ctx, d, request, body)
	return err
}

// handle returns what names an image in requests, so that they meet no namesake: its UUID, if the site accepts that.
func handle(image api.Image) string {
	if image.UUID == "" || image.ConflictOf != "" {
		return image.Image
	}
	return image.UUID
}

func (d directory) images(ctx context.Context) ([]api.Image, error) {
	return call[[]api.Image](ctx, d, api.ImageList, api.Nothing{})
}

// snapshots lists the snapshots of an image, or of all if image is empty.
func (d directory) snapshots(ctx context.Context, image string) ([]api.Snapshot, error) {
	return call[[]api.Snapshot](ctx, d, api.SnapList, api.ImageRequest{Image: image})
}

func (d directory) takeSnapshot(ctx context.Context, image, name string) error {
	return unless(fault.Exists, d.do(ctx, api.SnapCreate, api.SnapRequest{Image: image, Snapshot: name}))
}

func (d directory) removeSnapshot(ctx context.Context, image, name string) error {
	return unless(fault.NotFound, d.do(ctx, api.SnapRemove, api.SnapRequest{Image: image, Snapshot: name}))
}

func (d directory) rename(ctx context.Context, image, to string) error {
	return d.do(ctx, api.ImageRename, api.ImageNameRequest{Image: image, NewName: to})
}

func (d directory) setMetadata(ctx context.Context, image, key, value string) error {
	return d.do(ctx, api.MetadataSet, api.MetadataRequest{Image: image, Key: key, Value: value})
}

func (d directory) metadata(ctx context.Context, image string) (map[string]string, error) {
	return call[map[string]string](ctx, d, api.MetadataList, api.ImageRequest{Image: image})
}

// read returns the first bytes of an image or a snapshot.
func (d directory) read(ctx context.Context, name api.ContentName, bytes uint64) ([]byte, error) {
	return repeat(ctx, func() ([]byte, error) {
		attempt, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		data, err := api.ReadContent(attempt, d.nc, d.id, api.ContentRequest{ContentName: name, ByteRange: api.ByteRange{Length: bytes}})
		switch {
		case err == nil:
		case rpc.IsNoResponder(err):
			err = d.whyUnserved(ctx)
		case attempt.Err() == nil:
		case errors.Is(d.nc.LastError(), nats.ErrPermissionViolation):
			err = fault.New(fault.Denied, "%w", d.nc.LastError())
		default:
			err = fault.New(fault.NotReady, "the host of %s does not answer: %w", d.name, err)
		}
		return data, err
	})
}

// requirePrimary refuses a replica. That one may lack a volume which its primary has.
func (d directory) requirePrimary() error {
	if !d.primary {
		return fault.New(fault.NotPrimary, "directory %s is not primary at this site: change it at its primary, or promote it first", d.name)
	}
	return nil
}

// unless returns err, or nil if it has the code, which says that an earlier attempt has done the step.
func unless(code fault.Code, err error) error {
	if fault.CodeOf(err) == code {
		return nil
	}
	return err
}

// status returns the status of the directory, once that is open.
func (d directory) status(ctx context.Context) (api.Status, error) {
	return repeat(ctx, func() (api.Status, error) {
		status, err := call[api.Status](ctx, d, api.DirectoryStatus, api.Nothing{})
		if err == nil && status.Contents == nil { // its silence about schedules proves nothing
			err = fault.New(fault.NotReady, "directory %s is not open, or its node runs a release without volumes; its state is %s", d.name, status.State)
		}
		return status, err
	})
}

// isOwnSchedule reports whether a schedule is the one that [Options] describe.
func isOwnSchedule(s api.Schedule) bool { return s.Name == scheduleName && s.Tree == "" }
