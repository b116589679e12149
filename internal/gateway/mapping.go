package gateway

import (
	"os"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/deviceproto"
)

// helperAwayTimeout is how long a mapping keeps another device of this gateway out while its helper is not connected. A
// helper that runs returns much sooner.
const helperAwayTimeout = 5 * time.Second

// mapping keeps an image open for a block device, across the connections of its helper and restarts of the gateway. It
// has one reference to the hold, which its sessions share. The exported fields are stored in the link's state.
//
// A device continues only while the gateway has its mapping, and the owner has confirmed the hold after every break. So
// a record that is lost makes a device fail, and never lets it continue on other content.
type mapping struct {
	ID       string                  `json:"id"`
	Boot     string                  `json:"boot"` // no device outlasts its machine's boot
	Image    clientproto.Description `json:"image"`
	ReadOnly bool                    `json:"read_only,omitempty"`
	Shared   bool                    `json:"shared,omitempty"`
	// Base is the newest version of the content that a read-only device has found. Reading a later one ends the mapping.
	Base       events.Position `json:"base,omitzero"`
	Ended      string          `json:"ended,omitempty"` // why it cannot continue
	HoldFailed bool            `json:"hold_failed,omitempty"`
	Process    int             `json:"process,omitempty"` // set in a tether; see tether.go
	// Destinations are the processes to which the guest of a tether may be migrating.
	Destinations []int `json:"destinations,omitempty"`

	hold    *hold
	session *deviceSession // nil while the helper is away
	since   time.Time      // when the helper left, or the mapping ended
	// unneeded is set once no helper will ask why the mapping has ended.
	unneeded bool
}

// thisBoot returns the id of this boot of the machine, or "" if it has none.
func thisBoot() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it, mappings of an earlier boot expire
	return strings.TrimSpace(string(id))
}

// err returns why the mapping has ended, or nil. m may be nil.
func (m *mapping) err() error {
	if m == nil || m.Ended == "" {
		return nil
	}
	return fault.New(deviceproto.Ended, "%s", m.Ended)
}

// watchesContent reports whether the gateway must watch the mapped image for writes of other clients. A read-only
// device has no right to write that would keep them out. A shared image is expected to change, and a snapshot cannot.
func (m *mapping) watchesContent() bool { return m.ReadOnly && !m.Shared && m.Image.Snapshot == 0 }

// findMapping returns the mapping of the device with an id, or nil. It may have ended.
func (l *link) findMapping(id string) *mapping {
	found, _ := lists.Find(l.state.Mapped, func(m *mapping) bool { return m.ID == id && !m.isTether() && !m.unneeded })
	return found
}

// mappedWriter returns a writable mapping of a hold, or nil.
func (l *link) mappedWriter(h *hold) *mapping {
	found, _ := lists.Find(l.state.Mapped, func(m *mapping) bool { return m.hold == h && !m.ReadOnly })
	return found
}

// attachMapping gives a mapping its reference to a hold.
func (l *link) attachMapping(m *mapping, h *hold) {
	m.hold = h
	m.since = time.Now()
	h.refs++
	h.mappings++
	l.users++
}

// restoreMappings recreates the holds on the images that the gateway's previous process kept open for block devices and
// tethered guests. When the link has reconnected, the owner's answer confirms or fails each of those holds.
func (l *link) restoreMappings() {
	// A mapping whose hold has failed is dropped. Another session may have opened its image since, and must not share
	// the new hold with the mapping.
	l.state.Mapped = slices.DeleteFunc(l.state.Mapped, func(m *mapping) bool { return m.HoldFailed })
	for _, m := range l.state.Mapped {
		h := l.holds[m.Image.Subject]
		if h == nil {
			h = &hold{Description: m.Image, mode: events.Reading, shared: m.Shared, seen: map[uint64]events.Position{}}
			l.holds[h.Subject] = h
		}
		if !m.ReadOnly {
			h.mode = events.Writing
			h.restored = true
		}
		// No device or guest outlasts a restart of the machine. If it was writing, its writer has vanished without a close.
		if m.Boot != l.boot {
			m.Ended = "the machine has restarted"
			m.unneeded = true
			if !m.ReadOnly {
				h.abandoned = true
			}
		}
		l.attachMapping(m, h)
	}
	l.expireTethers()
}

// endMapping ends a mapping, which keeps an image open for a block device or a tethered guest. The device's requests
// fail from now on, for the reason why. The image stays open until [link.releaseMappings].
func (l *link) endMapping(m *mapping, why string) {
	if m.Ended != "" {
		return
	}
	m.Ended = why
	m.since = time.Now()
	if s := m.session; s != nil {
		s.hangUp()
		l.cancelRequests(m.err(), func(w *waiter) bool { return w.session == &s.session })
	}
	if l.log != nil {
		l.save()
	}
}

// failMapping ends the mapping of a block device or a tethered guest that still uses its image, and logs the
// consequence: the device returns errors from now on, or the guest will not be resumed.
func (l *link) failMapping(m *mapping, why string) {
	switch image := l.state.Directory.Join(m.Image.Name); {
	case m.Ended != "":
	case m.isTether():
		l.logger.Error("a guest will not be resumed", "image", image, "why", why)
	default:
		l.logger.Error("a device returns errors until it is unmapped", "image", image, "why", why)
	}
	l.endMapping(m, why)
}

// failMappings ends the mappings that keep the image of h open for block devices and tethered guests, for the reason
// why. With onlyWritable, it ends only the mappings of writable block devices.
func (l *link) failMappings(h *hold, onlyWritable bool, why string) {
	for _, m := range l.state.Mapped {
		writableDevice := !m.ReadOnly && !m.isTether()
		if m.hold == h && (writableDevice || !onlyWritable) {
			m.HoldFailed = h.err != nil
			l.failMapping(m, why)
		}
	}
}

const reasonChanged = "another client has changed the image since it was mapped"

// followImage updates the mapping of a block device or tethered guest from now, the owner's current description of the
// image. The image may grow. The mapping fails if the image has shrunk, or if the mapping is read-only and the content
// of an unshared image no longer has the version m.Base, which the device relies on.
func (l *link) followImage(m *mapping, now clientproto.Opened) {
	m.Shared = now.Shared
	m.hold.shared = now.Shared
	if now.Size < m.Image.Size {
		l.failMapping(m, "the image has become smaller, because a fail-over has lost a resize")
	} else if now.Size > m.Image.Size {
		m.Image.Size = now.Size
		l.save()
	}

	if m.watchesContent() && now.Content != nil && *now.Content != m.Base {
		l.failMapping(m, reasonChanged)
	}
}

// adoptContent records the version of the content that a mapped device relies on. The version also counts as a
// position that the client has seen, so that the link notices if it reconnects to an owner whose history lacks that
// version.
func (l *link) adoptContent(m *mapping, version events.Position) {
	m.Base = version
	l.state.Seen = max(l.state.Seen, version)
}

// failLostBases is called after a reconnect. It fails the read-only block devices and tethers that rely on content
// which the new owner's history may lack. l.common is the last position that the owner certainly has, or zero if it has
// everything. The holds' records of what was read are not enough here, because a device may still cache data that it
// read through an earlier gateway process.
func (l *link) failLostBases() {
	for _, m := range l.state.Mapped {
		if m.watchesContent() && l.common != 0 && m.Base > l.common {
			l.failMapping(m, "the primary lacks changes that the image had when it was mapped")
		}
	}
}

// checkRead returns an error if a block device must not get the data of a read, whose objects have the given versions.
// m is the device's mapping, or nil for another session. If a read-only device reads a version that is newer than the
// content it relies on, another client has changed the image, and the mapping fails.
func (l *link) checkRead(m *mapping, versions []events.Position) error {
	watched := m != nil && m.watchesContent()
	if watched && len(versions) > 0 && slices.Max(versions) > m.Base {
		l.failMapping(m, reasonChanged)
	}
	return m.err()
}

// expireMappings ends the mappings of block devices whose helper process has been disconnected for longer than the
// link's timeout, and the tethers of guests that have died. A mapping that has ended is kept for helperAwayTimeout, so
// that its helper can still learn the reason, and is then released. While no owner serves the directory, a helper could
// not reconnect, so the timeouts start again.
func (l *link) expireMappings(now time.Time) {
	l.expireTethers()
	for _, m := range l.state.Mapped {
		switch away := now.Sub(m.since); {
		case l.stage != serving:
			m.since = now
		case away < helperAwayTimeout:
		case m.Ended != "":
			m.unneeded = true
		case m.session == nil && !m.isTether() && away > l.timeout:
			l.failMapping(m, "its helper was away for too long")
		}
	}
	l.releaseMappings(nil)
}

// releaseMappings deletes the ended mappings of block devices and tethers that are marked as unneeded, and releases
// their images at the owner. It does that only while the link is serving, because a link that was restored from its
// front log does not know its next request number before then. done, which may be nil, is called when the owner has
// executed the last release, or at once if nothing is released.
func (l *link) releaseMappings(done func(error)) {
	for l.stage == serving && l.err == nil {
		isUnneeded := func(m *mapping) bool { return m.unneeded }
		i := slices.IndexFunc(l.state.Mapped, isUnneeded)
		if i < 0 {
			break
		}
		m := l.state.Mapped[i]
		l.state.Mapped = slices.Delete(l.state.Mapped, i, i+1)
		l.save()
		var released func(error) // only the last release gets done
		if !slices.ContainsFunc(l.state.Mapped, isUnneeded) {
			released = done
			done = nil
		}
		m.hold.mappings--
		l.release(m.hold, l.modeToKeep(m.hold, !m.ReadOnly), released)
		l.pump()
	}
	l.answer(&waiter{done: done}, nil)
}
