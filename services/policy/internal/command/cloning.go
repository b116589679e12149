package command

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/policy/internal/state"
)

// directoryClone creates a directory from a point in time of another one. It does not wait for the build, which the
// journal service does when it acquires the clone.
func (c *Commands) directoryClone(ctx context.Context, r api.Clone) (api.Directory, error) {
	if r.Source == "" || r.At.Position == 0 {
		return api.Directory{}, fault.New(fault.Usage, "a clone needs a source and a position")
	}
	return c.createPrimary(ctx, r.DirectoryName, func(st *state.State) (*events.Source, error) { return st.CloneSource(r.Source, r.At) })
}

// isDisposableClone reports whether a directory is a clone that may be removed with its images. It queries the host
// even if the clone is not known to be built, because the host accepts writes before its acknowledgement is in the log.
func (c *Commands) isDisposableClone(ctx context.Context, d state.Directory, held, force bool) (bool, error) {
	agreed := force || d.IsDrill()
	switch {
	case d.ClonedFrom == nil && force:
		return false, fault.New(fault.Busy, "--force is for clones, and the directory %s is none: remove its images, and then it without --force", d.Name)
	case d.ClonedFrom == nil, held && !agreed:
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.Holder)
	defer cancel()
	sessions, err := rpc.Call[[]api.Session](ctx, c.bus.Conn(), api.HostSubject(d.ID, api.SessionList), api.Nothing{})
	switch {
	case err != nil && ctx.Err() != nil:
		return false, fault.New(fault.NotReady, "whether the directory %s is in use is unknown: its holder does not answer", d.Name)
	case len(sessions) > 0:
		return false, fault.New(fault.Busy, "the directory %s is open in %s, such as %s by %s: close them first",
			d.Name, state.Plural(len(sessions), "NBD session", "NBD sessions"), sessions[0].Image, sessions[0].Client)
	}
	return agreed || err != nil, nil
}
