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

// reservation keeps a hold for a guest whose connection has broken, and which may come back and go on writing.
type reservation struct {
	hold  *hold
	since time.Time
	at    events.Position // a clear after this position ends it
}

// hasGuest reports whether a guest relies on being the image's only writer.
func (h *hold) hasGuest() bool {
	return h != nil && !h.shared && (h.mode >= events.Writing || h.yielded != 0)
}

func (l *line) isReserved(h *hold) bool {
	r := l.reserved[h.Image]
	return r != nil && r.hold == h
}

// reserve begins or renews a reservation, if the hold needs one.
func (l *line) reserve(h *hold) {
	if l.losses == nil || h.dead != nil || !h.hasGuest() {
		return
	}
	h.images, l.users = h.images+1, l.users+1
	l.endReservation(h.Image)
	l.reserved[h.Image] = &reservation{h, time.Now(), l.standing.Seen}
}

// endReservation leaves the right to write with the sessions that are open: one of them may be the guest.
func (l *line) endReservation(image events.ImageID) {
	if r := l.reserved[image]; r != nil {
		delete(l.reserved, image)
		l.release(r.hold, events.Caching, nil)
	}
}

// expireReservations counts only time in which a guest could have opened its image.
func (l *line) expireReservations(now time.Time) {
	for image, r := range l.reserved {
		if l.stage != serving {
			r.since = now
		} else if now.Sub(r.since) > l.patience {
			l.endReservation(image)
			l.pump()
		}
	}
}

// restoreReservations reserves what the guests of an earlier process were writing to.
func (l *line) restoreReservations() {
	if l.losses == nil {
		return
	}
	for _, d := range l.standing.Writing {
		h := &hold{Description: d, mode: events.Writing, restored: true, seen: map[uint64]events.Position{}}
		l.holds[d.Subject] = h
		l.reserve(h)
	}
}

// noteWriting keeps in the standing whether a hold's image would be reserved after a restart.
func (l *line) noteWriting(h *hold) {
	if l.losses == nil || l.log == nil || h.Snapshot != 0 {
		return
	}
	s := &l.standing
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

// recordLoss makes a gateway's sessions of an image fail until a guest has been told.
func (l *line) recordLoss(image events.ImageID, at events.Position, why string) {
	if l.losses == nil {
		return
	}
	if err := l.losses.Record(loss.Image{History: l.standing.History, ID: image}, at, why); err != nil {
		l.logger.Error("a restart would forget a loss", "directory", l.standing.Directory.String(), "error", err)
	}
}

// dropLost takes the images out of written whose last change lies after the end of what a history has kept, and
// records their loss.
func (l *line) dropLost(now api.ClientStanding, written positions, kept events.Position) error {
	for image, last := range written {
		if last <= kept || l.losses == nil {
			continue
		}
		why := fmt.Sprintf("the primary of %s lacks writes up to position %v that were answered here", l.standing.Directory, last)
		// Only a later clear may end the loss. kept would not do: it is too early where the owner cannot tell it.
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

// writeOff stores what guests depend on in a log that no site takes: the directory may be served again without it.
func (l *line) writeOff() error {
	kept, _, logErr := readLog(l.fs, l.log.dir)
	for _, e := range kept.records {
		if image, _, _, changes := events.Range(e.Event); changes && e.Version == 0 {
			l.recordLoss(image, l.standing.Seen, "no site has taken its cached writes")
		}
	}
	served, err := l.served(l.standing.Directory)
	if err == nil && served[l.standing.History].Seen <= l.standing.Seen { // else a power cut has set the log back
		err = l.rememberEnd()
	}
	return errors.Join(logErr, err)
}
