package main

import (
	"cmp"
	"context"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// holderError says what an unanswered request about a directory means. Where no service takes
// it, the directory may be held all the same: one that has failed, or is being opened, still
// answers for its state, and that says more than that nobody is there.
func (s *client) holderError(ctx context.Context, d api.Directory, request string, err error) error {
	b, failed := s.connect()
	if !rpc.Nobody(err) || failed != nil {
		return heldError(ctx, d, request, err)
	}
	if request != api.DirectoryStatus {
		status, failed := rpc.Call[api.Status](ctx, b.Conn(), api.HostSubject(d.ID, api.DirectoryStatus), api.Nothing{})
		if failed == nil {
			return nobodyError{fault.New(fault.NotReady, "directory %s is not served now, its state is %s: %s",
				d.Name, status.State, cmp.Or(status.Error, "try again in a moment"))}
		}
	}
	if full := s.logInfo(ctx).FullDisk; full != "" && d.Error == "" {
		return nobodyError{fault.New(fault.Timeout, "nobody holds directory %s: %s", d.Name, full)}
	}
	return heldError(ctx, d, request, err)
}
