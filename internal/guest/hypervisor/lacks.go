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

// LacksSocket reports whether the host is known to have no server at a Unix socket. If the host may be another machine,
// it can only check whether the socket's file exists.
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
// Listing the parent folder as a storage pool would not work: a pool lists no sockets, and a pool on /dev would open
// every device. So Lacks asks libvirt to open the path itself as a folder, and looks at the error. libvirt translates
// its errors, so the message is compared with the host's message for a path that is known not to exist.
func (c *Conn) Lacks(ctx context.Context, file string) (bool, error) {
	why, err := c.whyNoFolder(ctx, path.Clean(file))
	if why == "" {
		return false, err
	}
	absent, err := c.whyNoFolder(ctx, absentFile)
	return why == absent, err
}

// whyNoFolder asks libvirt to open a path as a storage pool. It returns libvirt's error message with the path removed,
// so that the messages for two paths can be compared. It returns "" if the path is a folder.
func (c *Conn) whyNoFolder(ctx context.Context, file string) (string, error) {
	return call(ctx, c, func() (string, error) {
		c.pools.Lock()
		defer c.pools.Unlock()
		for attempt := 1; ; attempt++ {
			pool, err := c.openPool(file, 0)
			switch {
			case strings.HasPrefix(pool.Name, poolPrefix): // a temporary pool has opened, so the path is a folder
				return "", c.rpc.StoragePoolDestroy(pool)
			case hasCode(err, libvirt.ErrSystemError):
				return strings.ReplaceAll(err.Error(), file, ""), nil
			case err == nil, attempt == poolAttempts, !sleepBeforeRetry(ctx, attempt):
				return "", err
			}
		}
	})
}
