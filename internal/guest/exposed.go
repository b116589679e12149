package guest

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"tidemark/internal/guest/hypervisor"
)

// alwaysPauses reports whether none of the disk's errors reaches the guest.
func (k domainDisk) alwaysPauses() bool {
	return k.Driver.ErrorPolicy == policyStop && k.readsMayPause()
}

// readsMayPause reports whether failed reads pause the guest if failed writes do.
func (k domainDisk) readsMayPause() bool {
	return cmp.Or(k.Driver.RErrorPolicy, policyStop) == policyStop
}

// failsAtRestart reports whether a restart of the gateway gives the guest errors on this disk. The requests of a mapped
// device wait, and so do those of a disk that reconnects.
func (k domainDisk) failsAtRestart() bool {
	waits := k.Source.Dev != "" || k.Source.Reconnect.Delay > 0
	return !waits && !k.alwaysPauses()
}

// failsAtRestart reports whether a restart of the gateway would give the guest I/O errors on one of its protected
// disks. Such a gateway must not run inside its site's process, or a restart of the site would cause the errors too.
// The result is false for the guest of a drill or on a backup.
func (d domain) failsAtRestart() bool {
	return d.label().resumable() && slices.ContainsFunc(d.ownDisks(), domainDisk.failsAtRestart)
}

// exposedDisks returns the disks of a running guest that lack the error policy which pauses it. A disk does not count if it cannot
// have one, or if the user has chosen one that passes errors on. A guest that a drill has started, or that runs from a backup, has none.
func (d domain) exposedDisks() []domainDisk {
	own := d.ownPolicies()
	return slices.DeleteFunc(d.ownDisks(), func(k domainDisk) bool {
		userChoseWritePolicy := k.Driver.ErrorPolicy != "" && !slices.Contains(own, k.policy())
		return !d.lasting() || k.alwaysPauses() || !k.takesPolicy() || userChoseWritePolicy || !k.readsMayPause()
	})
}

// exposed reports whether a long outage would give a running guest I/O errors. A disk that reconnects is no exception: qemu
// repeats only the requests whose connection broke, and passes the gateway's errors on.
func (d domain) exposed() bool { return len(d.exposedDisks()) > 0 }

// exposedAtRestart reports whether even a restart of its gateway would.
func (d domain) exposedAtRestart() bool {
	return slices.ContainsFunc(d.exposedDisks(), domainDisk.failsAtRestart)
}

// ExposedAtRestart returns the names of the host's running guests that a restart of their gateway would give I/O errors, in
// order. It needs no site.
func (h Host) ExposedAtRestart(ctx context.Context) ([]string, error) {
	return h.runningWith(ctx, domain.exposedAtRestart)
}

// runningWith returns the names of the host's running domains that have a trait, in order.
func (h Host) runningWith(ctx context.Context, trait func(domain) bool) (names []string, _ error) {
	handles, err := h.Conn.Domains(ctx)
	for _, handle := range handles {
		if handle.Run() < 0 { // it has no qemu process
			continue
		}
		switch d, err := describe(ctx, handle, hypervisor.Live); {
		case errors.Is(err, hypervisor.ErrNotFound):
		case err != nil:
			return nil, err
		case trait(d):
			names = append(names, d.Name)
		}
	}
	return names, err
}
