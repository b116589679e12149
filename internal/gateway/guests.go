package gateway

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store/loss"
)

// reservation preserves a hold for a guest whose connection has broken, and which may reconnect and continue to write.
type reservation struct {
	hold  *hold
	since time.Time
	at    events.Position // a clear after this position ends it
}

// hasGuest reports whether a guest relies on being the image's only writer.
func (h *hold) hasGuest() bool {
	return h != nil && !h.shared && (h.mode >= events.Writing || h.yielded != 0)
}

func (l *link) isReserved(h *hold) bool {
	r := l.reserved[h.Image]
	return r != nil && r.hold == h
}

// reserve begins or renews a reservation, if the hold needs one.
func (l *link) reserve(h *hold) {
	if l.losses == nil || h.dead != nil || !h.hasGuest() {
		return
	}
	h.images, l.users = h.images+1, l.users+1
	l.endReservation(h.Image)
	l.reserved[h.Image] = &reservation{h, time.Now(), l.state.Seen}
}

// endReservation ends a reservation. Open sessions keep the right to write, because one of them may be the guest.
func (l *link) endReservation(image events.ImageID) {
	if r := l.reserved[image]; r != nil {
		delete(l.reserved, image)
		l.release(r.hold, events.Caching, nil)
	}
}

// expireReservations ends the reservations that have timed out. It counts only time in which a guest could have opened
// its image.
func (l *link) expireReservations(now time.Time) {
	for image, r := range l.reserved {
		if l.stage != serving {
			r.since = now
		} else if now.Sub(r.since) > l.timeout {
			l.endReservation(image)
			l.pump()
		}
	}
}

// restoreReservations reserves the images that the guests of an earlier process were writing to.
func (l *link) restoreReservations() {
	if l.losses == nil {
		return
	}
	for _, d := range l.state.Writing {
		h := &hold{Description: d, mode: events.Writing, restored: true, seen: map[uint64]events.Position{}}
		l.holds[d.Subject] = h
		l.reserve(h)
	}
}

// recordWriting records in the link's state whether a hold's image must be reserved after a restart.
func (l *link) recordWriting(h *hold) {
	if l.losses == nil || l.log == nil || h.Snapshot != 0 {
		return
	}
	s := &l.state
	i := slices.IndexFunc(s.Writing, func(d clientproto.Description) bool { return d.Image == h.Image })
	switch writing := l.holds[h.Subject].hasGuest() || l.reserved[h.Image] != nil; {
	case writing && i < 0:
		if s.Written == nil {
			s.Written = positions{}
		}
		s.Writing = append(s.Writing, h.Description)
		if _, tracked := s.Written[h.Image]; !tracked {
			s.Written[h.Image] = 0
		}
		l.save()
	case !writing && i >= 0:
		s.Writing = slices.Delete(s.Writing, i, i+1)
		l.save()
	}
}

// recordLoss makes a gateway's sessions on an image fail until the loss has been reported to a guest.
func (l *link) recordLoss(image events.ImageID, at events.Position, why string) {
	if l.losses == nil {
		return
	}
	if err := l.losses.Record(loss.Image{History: l.state.History, ID: image}, at, why); err != nil {
		l.logger.Error("a restart would forget a loss", "directory", l.state.Directory.String(), "error", err)
	}
}

// dropLost records a loss for each image in written whose last change is after kept, the last position that the history
// still has. It removes those images from written.
func (l *link) dropLost(now api.ClientStanding, written positions, kept events.Position) error {
	for image, last := range written {
		if last <= kept || l.losses == nil {
			continue
		}
		why := fmt.Sprintf("the primary of %s lacks writes up to position %v that were answered here", l.state.Directory, last)
		// Only a later clear may end the loss. kept cannot serve as the bound: it is too early if the owner cannot determine
		// it.
		if err := l.losses.Record(loss.Image{History: now.History, ID: image}, min(last, now.Seen), why); err != nil {
			return err
		}
		if h := l.holds[clienttable.Subject{Image: image}]; h != nil {
			l.kill(h, why)
		}
		delete(written, image)
	}
	return nil
}

// abandonLog stores what guests depend on from a log that no site accepts, because the directory may be served again
// without that log.
func (l *link) abandonLog() error {
	kept, _, logErr := readLog(l.fs, l.log.dir)
	for _, e := range kept.records {
		if image, _, _, changes := events.Range(e.Event); changes && e.Version == 0 {
			l.recordLoss(image, l.state.Seen, "no site has taken its cached writes")
		}
	}
	served, err := l.served(l.state.Directory)
	if err == nil && served[l.state.History].Seen <= l.state.Seen { // otherwise a power cut has rolled the log back
		err = l.rememberEnd()
	}
	return errors.Join(logErr, err)
}
