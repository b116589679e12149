package natsd

import (
	"context"
	"os"
	"time"
)

// Hang watches a server's disk, whose next pulse lasts until ctx ends.
func Hang(ctx context.Context, s *Server) {
	hanging := &Member{server: s, membership: &membership{cfg: s.cfg}}
	hanging.cfg.Fsync = func(*os.File) error { <-ctx.Done(); return nil }
	hanging.resignOnHang(ctx, time.Millisecond)
}
