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
func (s *Client) hostError(ctx context.Context, d api.Directory, request string, err error) error {
	b, failed := s.Connect()
	if !rpc.Nobody(err) || failed != nil {
		return unhostedError(ctx, d, request, err)
	}
	if request != api.DirectoryStatus {
		status, failed := rpc.Call[api.Status](ctx, b.Conn(), api.HostSubject(d.ID, api.DirectoryStatus), api.Nothing{})
		if failed == nil {
			return noResponderError{fault.New(fault.NotReady, "directory %s is not served now, its state is %s: %s",
				d.Name, status.State, cmp.Or(status.Error, "try again in a moment"))}
		}
	}
	if full := s.logInfo(ctx).FullDisk; full != "" && d.Error == "" {
		return noResponderError{fault.New(fault.Timeout, "nobody holds directory %s: %s", d.Name, full)}
	}
	return unhostedError(ctx, d, request, err)
}
