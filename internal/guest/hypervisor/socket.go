package hypervisor

import (
	"context"
	"errors"
	"net"
	"strings"
	"syscall"
)

// LacksSocket reports whether the host is known to have no server at a Unix socket. Of another machine it can tell only
// whether the file exists.
func (c *Conn) LacksSocket(ctx context.Context, path string) bool {
	if c.Local() && !c.uri.Query().Has("socket") {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
		if err == nil {
			_ = conn.Close() // nothing was written
		}
		return errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED)
	}
	// A storage pool lists no sockets, but libvirt says why it cannot open one as a folder.
	err := c.do(ctx, func() error {
		pool, err := c.openPool(path, 0)
		if err == nil && strings.HasPrefix(pool.Name, poolPrefix) {
			return c.rpc.StoragePoolDestroy(pool)
		}
		return err
	})
	return err != nil && strings.Contains(err.Error(), path+"': No such file")
}
