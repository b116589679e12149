package natsd

import (
	"context"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Handlers serve processes that use this server over the network and need its log synced. They also report siteKey, the
// public half of the site's key, which those processes must have.
func (s *Server) Handlers(siteKey string) []rpc.Handler {
	handlers := []rpc.Handler{
		rpc.On(api.LogSync, func(ctx context.Context, r api.LogSyncRequest) (api.Nothing, error) {
			if err := events.CheckName(r.Stream); err != nil {
				return api.Nothing{}, fault.New(fault.Usage, "stream: %w", err)
			}
			if r.CloseFront {
				return api.Nothing{}, s.CloseFront(ctx, r.Stream)
			}
			if r.Trimmed {
				return api.Nothing{}, s.Trimmed(ctx, r.Stream)
			}
			return api.Nothing{}, s.Sync(ctx, r.Stream)
		}),
		rpc.OnEach(api.LogDamaged, func(context.Context, api.Nothing) (api.DamagedBlocks, error) {
			return api.DamagedBlocks{Node: s.cfg.Name, Folders: damagedCopies(s.cfg.Dir)}, nil
		}),
		rpc.On(api.LogInfo, func(context.Context, api.Nothing) (api.LogInfoReply, error) {
			open, limit := s.Connections()
			free, total, _ := diskspace.Free(s.cfg.Dir) // zero means unknown
			return api.LogInfoReply{
				Sync: string(s.sync), Connections: open, ConnectionsMax: limit, SiteKey: siteKey, DiskBytes: total, DiskFree: free,
				Limits:   diskspace.Limits(s.cfg.Dir),
				FullDisk: diskspace.FullDisk(diskspace.Watch(s.cfg.Dir).CheckLog(diskspace.Recovery)), RefusedFrontLogs: s.cfg.rings.Refused(),
			}, nil
		}),
	}
	if m := s.Member(); m != nil {
		handlers = append(handlers, rpc.On(api.ServerRemove, m.Remove),
			rpc.On(api.ServerList, func(ctx context.Context, r api.ServerListRequest) (api.Servers, error) {
				if r.Troubles {
					return api.Servers{Troubles: m.Troubles()}, nil
				}
				return m.Servers(ctx)
			}))
	}
	return handlers
}
