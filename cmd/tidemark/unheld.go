package main

import (
	"cmp"
	"context"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// hostError explains why a request about a directory got no answer. A directory that has failed or is opening serves
// only status requests, so hostError fetches its state, which is more useful than "no responder".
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
