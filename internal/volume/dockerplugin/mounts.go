package dockerplugin

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/device"
	"tidemark/internal/volume"
)

const (
	// startTimeout is how long Docker may take from a Mount until a container has the volume.
	startTimeout = time.Minute
	// usersMax bounds the users of a volume that are counted.
	usersMax = 1 << 16
)

// users tracks the users of a volume, such as containers, for which Docker has sent a Mount but no Unmount since the
// plugin's start.
type users struct {
	turn    chan struct{} // holds a token while a request for the volume runs, and so guards the fields below waiting
	waiting int           // requests that have the turn or wait for it; guarded by Plugin.mu

	counts    map[string]int // by id
	lastMount time.Time
}

func (u *users) add(id string, now time.Time) {
	u.lastMount = now
	if len(u.counts) < usersMax {
		u.counts[id]++
	}
}

func (u *users) remove(id string) {
	u.counts[id]--
	if u.counts[id] <= 0 {
		delete(u.counts, id)
	}
}

// mayBeStarting reports whether a container may be about to use the volume, although the kernel does not show the
// container's mount yet. That is assumed for startTimeout after Docker's last Mount request, unless every Mount has had
// its Unmount.
func (u *users) mayBeStarting(now time.Time) bool {
	return len(u.counts) > 0 && now.Sub(u.lastMount) < startTimeout
}

// withUsers locks a volume, and calls f with the record of the volume's users, such as containers. So the requests for
// one volume run one at a time. It fails if ctx ends before it gets the lock.
func (p *Plugin) withUsers(ctx context.Context, id volume.ID, f func(*users) error) error {
	p.mu.Lock()
	u := p.users[id]
	if u == nil {
		u = &users{turn: make(chan struct{}, 1), counts: map[string]int{}}
		p.users[id] = u
	}
	u.waiting++
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		u.waiting--
		if u.waiting == 0 && len(u.counts) == 0 {
			delete(p.users, id)
		}
	}()

	select {
	case u.turn <- struct{}{}:
		defer func() { <-u.turn }()
		return f(u)
	case <-ctx.Done():
		return fault.New(fault.Timeout, "an earlier request for volume %s has not ended: is the gateway running?", id)
	}
}

func (p *Plugin) folderOf(id volume.ID) string { return filepath.Join(p.cfg.Folder, id.Name()) }
func (p *Plugin) targetOf(id volume.ID) string { return filepath.Join(p.folderOf(id), "fs") }
func (p *Plugin) dataOf(id volume.ID) string   { return filepath.Join(p.targetOf(id), "data") }

// mountpoint returns the path that containers get, or "" if the volume is not mounted.
func (p *Plugin) mountpoint(id volume.ID) string {
	if _, mounted, _ := volume.MountAt(p.targetOf(id)); !mounted { // an error is harmless: Docker only displays the path
		return ""
	}
	return p.dataOf(id)
}

// mount answers Docker's Mount request: it mounts the volume on this host, and records the new user. If an existing
// mount is stale, because its device or file system has failed or belongs to another image, mount first unmounts and
// detaches the volume, unless a container still uses it.
func (p *Plugin) mount(ctx context.Context, r request) (reply, error) {
	site, id, err := p.locate(r.Name)
	if err != nil {
		return reply{}, err
	}
	host := volume.Host{Site: site, Devices: p.cfg.Devices, Log: p.cfg.Log}
	return reply{Mountpoint: p.dataOf(id)}, p.withUsers(ctx, id, func(u *users) error {
		if err := host.Check(ctx, id); errors.Is(err, volume.ErrStale) {
			clear(u.counts) // forget the containers that may be starting, because none can start on a stale volume
			if err := p.releaseIfUnused(ctx, id, u, bindMounts); err != nil {
				return err
			}
		} else if err != nil && fault.CodeOf(err) != fault.NotFound {
			return err
		}

		// The folder marks the volume as attached by this plugin. It stays even if the mount fails, because a device may
		// still appear, which the periodic sweep must then detach.
		if err := os.MkdirAll(p.folderOf(id), 0o700); err != nil {
			return err
		}
		if err := host.Mount(ctx, id, p.targetOf(id), volume.MountOptions{}); err != nil {
			return err
		}
		if err := makeDataFolder(p.dataOf(id), r.conn); err != nil {
			return err
		}
		u.add(r.ID, time.Now())
		return nil
	})
}

func (p *Plugin) unmount(ctx context.Context, r request) (reply, error) {
	id, err := p.idOf(r.Name)
	if err != nil {
		return reply{}, err
	}
	return reply{}, p.withUsers(ctx, id, func(u *users) error {
		u.remove(r.ID)
		return p.releaseIfUnused(ctx, id, u, bindMounts)
	})
}

// releaseIfUnused unmounts and detaches a volume, unless a container uses it or may be about to. bound returns the
// numbers of the devices that containers have mounted. It is [bindMounts], or a cached form of it. releaseIfUnused
// works while the site is unreachable.
func (p *Plugin) releaseIfUnused(ctx context.Context, id volume.ID, u *users, bound func() (map[uint64]bool, error)) error {
	if _, err := os.Lstat(p.folderOf(id)); err != nil { // without its folder, the plugin has not attached the volume
		return vfs.IgnoreMissing(err)
	}
	if u.mayBeStarting(time.Now()) {
		return nil
	}
	target := p.targetOf(id)
	m, mounted, err := volume.MountAt(target)
	if err != nil {
		return err
	}
	if mounted {
		inUse, err := bound()
		if err != nil || inUse[m.Device] {
			return err
		}
	}

	clear(u.counts)
	host := volume.Host{Devices: p.cfg.Devices}
	if d, err := host.Device(ctx, id); err == nil { // Detach reports any error
		if err := host.EndRequests(ctx, d); err != nil {
			return err
		}
	}
	if err := volume.Unmount(target); err != nil {
		return err
	}
	// Each mount namespace that was created while the volume was mounted has a copy of the mount. Removing the mount point
	// unmounts those copies.
	if err := vfs.IgnoreMissing(os.Remove(target)); err != nil {
		return err
	}
	if err := host.Detach(ctx, id); err != nil {
		return err
	}
	return os.Remove(p.folderOf(id))
}

// bindMounts reports, by device number, whether any process has a subfolder of the device's file system mounted. A
// container mounts a subfolder of each of its volumes, so this shows which volumes are in use.
func bindMounts() (map[uint64]bool, error) {
	entries, err := os.ReadDir("/proc")
	devices := map[uint64]bool{}
	seen := map[string]bool{}
	for _, e := range entries {
		if _, err := strconv.Atoi(e.Name()); err != nil { // it is no process
			continue
		}
		// An error here or from ReadMounts means that the process has ended, so it is skipped.
		namespace, err := os.Readlink(filepath.Join("/proc", e.Name(), "ns/mnt"))
		if err != nil || seen[namespace] {
			continue
		}
		mounts, err := volume.ReadMounts(e.Name())
		seen[namespace] = err == nil
		for _, m := range mounts {
			devices[m.Device] = devices[m.Device] || m.Root != "/"
		}
	}
	return devices, err
}

// sweep unmounts and detaches the volumes that no container uses any more, but for which Docker has sent no Unmount
// request.
func (p *Plugin) sweep(ctx context.Context) {
	entries, err := os.ReadDir(p.cfg.Folder)
	if vfs.IgnoreMissing(err) != nil {
		p.cfg.Log.Warn("unused volumes cannot be found", "error", err)
	}
	// The mounts of all processes are read only once for all volumes. A container that starts after that is still safe,
	// because releaseIfUnused keeps a volume for startTimeout after a Mount request.
	bound := sync.OnceValues(bindMounts)
	ctx, cancel := context.WithTimeout(ctx, startTimeout/2)
	defer cancel()
	devices, _ := p.cfg.Devices.List(ctx) // if the devices cannot be reached, releaseIfUnused reports that below
	for _, e := range entries {
		id, ok := volume.OwnID(p.cfg.Pool, e.Name())
		if !ok || !e.IsDir() || ctx.Err() != nil {
			continue
		}
		// If the process that served the device has died, make its pending I/O fail. Until then, a container that waits for
		// that I/O cannot exit, and a request that waits for it keeps the volume's lock, which withUsers needs.
		if i := slices.IndexFunc(devices, func(d device.Device) bool { return d.Image == string(id) }); i >= 0 {
			_ = volume.Host{Devices: p.cfg.Devices}.EndRequests(ctx, devices[i]) // the next sweep tries again
		}
		err := p.withUsers(ctx, id, func(u *users) error { return p.releaseIfUnused(ctx, id, u, bound) })
		if err != nil && ctx.Err() == nil {
			p.cfg.Log.Warn("an unused volume is not released yet", "volume", id, "error", err)
		}
	}
}
