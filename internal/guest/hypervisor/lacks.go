package hypervisor

import (
	"context"
	"errors"
	"net"
	"path"
	"strings"
	"syscall"

	"github.com/digitalocean/go-libvirt"
)

// absentFile exists at no host.
const absentFile = "/proc/tidemark-absent"

// LacksSocket reports whether the host is known to have no server at a Unix socket. Of another machine it can tell only
// whether the file exists.
func (c *Conn) LacksSocket(ctx context.Context, file string) bool {
	if !c.Local() || c.uri.Query().Has("socket") {
		lacks, _ := c.Lacks(ctx, file) // after an error, the socket is not known to be missing
		return lacks
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", file)
	if err == nil {
		_ = conn.Close() // nothing was written
	}
	return errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED)
}

// Lacks reports whether the host has no file of any kind at a path. It fails if libvirt does not say.
//
// A storage pool lists no sockets, and one on /dev would open every device. But libvirt says why it cannot open a path as
// a folder. It translates that reason, so the one for a missing file is learnt from the host.
func (c *Conn) Lacks(ctx context.Context, file string) (bool, error) {
	why, err := c.whyNoFolder(ctx, path.Clean(file))
	if why == "" {
		return false, err
	}
	absent, err := c.whyNoFolder(ctx, absentFile)
	return why == absent, err
}

// whyNoFolder returns libvirt's message without the path, or "" if it is a folder.
func (c *Conn) whyNoFolder(ctx context.Context, file string) (string, error) {
	return call(ctx, c, func() (string, error) {
		c.pools.Lock()
		defer c.pools.Unlock()
		for attempt := 1; ; attempt++ {
			pool, err := c.openPool(file, 0)
			switch {
			case strings.HasPrefix(pool.Name, poolPrefix):
				return "", c.rpc.StoragePoolDestroy(pool)
			case hasCode(err, libvirt.ErrSystemError):
				return strings.ReplaceAll(err.Error(), file, ""), nil
			case err == nil, attempt == poolAttempts, !sleepBeforeRetry(ctx, attempt):
				return "", err
			}
		}
	})
}
