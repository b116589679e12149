package device

import (
	"cmp"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"tidemark/internal/base/fault"
)

// The defaults of a [Host], and the socket on which the unit tidemark-devices.service listens.
const (
	GatewayDefault = "/run/tidemark-gateway/nbd"
	StateDefault   = "/run/tidemark-devices"
	LinksDefault   = "/dev/tidemark"
	SocketDefault  = StateDefault + "/control.sock"
)

// Host is the [Mapper] that starts helpers itself. They outlive the calling process, but not its container. It needs
// Linux, and root. Empty fields take their defaults.
type Host struct {
	Gateway string // the gateway's unix socket
	State   string // the folder of the devices' records
	Links   string // the folder of the devices' links
	Driver  Driver // empty: NBD if the kernel has it, else FUSE
	// Helper is the command line of a program that calls [RunHelper]. The default is this program's `map helper`.
	Helper []string
	Log    *slog.Logger // for warnings; nil discards them
}

// IsHelper reports whether a process with this command line was started as a helper, and must call [RunHelper].
func IsHelper(args []string) bool { return len(args) > 2 && args[1] == "map" && args[2] == "helper" }

// withDefaults fills in the defaults. It makes paths absolute, because helpers run in another folder.
func (h Host) withDefaults() (_ Host, err error) {
	if h.Driver != "" && h.Driver != NBD && h.Driver != FUSE {
		return h, fault.New(fault.Usage, "there is no driver %.20q: it is %s or %s", h.Driver, NBD, FUSE)
	}
	h.Gateway = cmp.Or(strings.TrimPrefix(h.Gateway, "unix:"), GatewayDefault)
	h.State = cmp.Or(h.State, StateDefault)
	h.Links = cmp.Or(h.Links, LinksDefault)
	h.Log = cmp.Or(h.Log, slog.New(slog.DiscardHandler))
	for _, path := range []*string{&h.Gateway, &h.State, &h.Links} {
		if *path, err = filepath.Abs(*path); err != nil {
			return h, err
		}
	}
	return h, nil
}

// reusable returns the record of an existing device that satisfies a request to map an image through gateway, or nil if
// a new device is needed. It fails if the image's name is mapped already, but in the other mode (read-only or
// writable), or to an image other than the one that the request means.
func reusable(all []*record, req Request, gateway string) (*record, error) {
	all = filter(all, func(r *record) bool { return r.Image == req.Image && r.Gateway == gateway })
	if req.Additional || len(all) == 0 {
		return nil, nil
	}

	sameMode := filter(all, func(r *record) bool { return r.ReadOnly == req.ReadOnly })
	switch r := best(sameMode); {
	case r == nil:
		return nil, fault.New(fault.Exists, "%s is mapped as %s in the other mode: unmap it first", req.Image, all[0].Path)
	case req.Wanted.UUID != "" && req.Wanted.UUID != r.UUID:
		return nil, fault.New(fault.Exists, "%s is image %s now, but was image %s when it was mapped as %s: unmap it first",
			req.Image, req.Wanted.UUID, r.UUID, r.Path)
	case req.Wanted.UUID == "" && r.NewName != "":
		return nil, fault.New(fault.Exists, "%s was mapped as %s, and has been renamed to %s since: unmap it first",
			req.Image, r.Path, r.NewName)
	default:
		return r, nil
	}
}

// best chooses among the devices of one image, and returns nil if there are none. It prefers a device that works to a
// failed or dead one, then a writable device to a read-only one, and then the newest device.
func best(all []*record) *record {
	if len(all) == 0 {
		return nil
	}
	rank := func(r *record) int {
		n := 0
		if r.State == Connected || r.State == Waiting {
			n += 2
		}
		if !r.ReadOnly {
			n++
		}
		return n
	}
	return slices.MaxFunc(all, func(a, b *record) int { return cmp.Or(rank(a)-rank(b), a.Created.Compare(b.Created)) })
}

// named returns the record of the device that name identifies. name is a device's path, its symbolic link, or the name
// of its image. If several devices match, named prefers the only one that uses the given gateway, and then the only one
// that still exists. It fails if no device matches, or if name stays ambiguous.
func named(all []*record, name, gateway string) (*record, error) {
	found := filter(all, func(r *record) bool { return name == r.Image || (name != "" && (name == r.Path || name == r.Link)) })
	if own := filter(found, func(r *record) bool { return r.Gateway == gateway }); len(own) == 1 {
		found = own
	}

	// Records whose device is gone do not make a name ambiguous.
	withPath := filter(found, func(r *record) bool { return r.Path != "" })
	if len(withPath) == 1 {
		found = withPath
	} else if len(withPath) == 0 && len(found) > 1 {
		found = found[:1]
	}

	switch len(found) {
	case 0:
		return nil, fault.New(fault.NotFound, "%.300q is not mapped: see `tidemark map list`", name)
	case 1:
		return found[0], nil
	}
	return nil, fault.New(fault.Usage, "%s has %d devices: name one, such as %s", found[0].Image, len(found), best(found).Path)
}

func filter(all []*record, keep func(*record) bool) []*record {
	return slices.DeleteFunc(slices.Clone(all), func(r *record) bool { return !keep(r) })
}
